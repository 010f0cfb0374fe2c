# shellcheck shell=bash disable=SC2154,SC2034
# Makes a network of namespaces.sh slow, lossy or damaging. These faults need no netem. The hosts
# must have "gso_max_segs 1", so that the switch sees the packets of a real wire.

# The words with which status names each fault.
declare -A sign_of=([slow]="is slow" [lossy]="loses packets" [damaging]="damages data")
slow_ports=()

# spoil_network slow|lossy|damaging NETWORK HOST...: spoils the traffic to those hosts
spoil_network() {
    local n port rule='meta l4proto tcp numgen random mod 5 0 drop'
    # A virtual cable has no checksums, so the damage passes TCP, as that of a faulty interface does.
    [ "$1" != damaging ] || rule='meta l4proto tcp meta length > 1000 numgen random mod 50 0 @th,1600,32 set 0x55aa55aa'
    outside nft 'add table bridge bad; add chain bridge bad spoil { type filter hook forward priority 0; }' || skip "no filter on bridges"
    for n in "${@:3}"; do
        port=$n-${cable_of[$2]}
        if [ "$1" = slow ]; then
            outside tc qdisc add dev "$port" root tbf rate 800kbit burst 16k latency 200ms || skip "no traffic shaping"
            slow_ports+=("$port")
        else
            outside nft "add rule bridge bad spoil oifname $port $rule" || die "no rule for a $1 network"
        fi
    done
}

mend_networks() {
    local port
    outside nft flush chain bridge bad spoil
    for port in "${slow_ports[@]}"; do outside tc qdisc del dev "$port" root; done
    slow_ports=()
}
