# shellcheck shell=bash disable=SC2034,SC2154
# Hosts of namespaces.sh that run repld, and Pacemaker or auto-failover, without systemd: see
# cluster-node.sh. Source this file after lib.sh.
. "$here/namespaces.sh"

# The networks of docs/guides/pacemaker.md: one for replication, and one for the phones and the
# virtual address. Corosync has a link on each.
net=10.0.0 phones=192.168.1

network() {
    make_switch
    outside ip address flush dev br1
    outside ip address add $phones.254/24 dev br1
    # Retry ARP quickly, so that clients find a moved address at once.
    outside sh -c 'echo 100 > /proc/sys/net/ipv4/neigh/br1/retrans_time_ms'
}

# installed NODE: gives the host its own copy of repld. The old file is replaced by a rename, as a
# package does.
installed() {
    mkdir -p "$T/$1/sbin"
    cp "$bin/repld" "$T/$1/sbin/repld.new" && mv "$T/$1/sbin/repld.new" "$T/$1/sbin/repld"
}

# enter NODE PROGRAM...: like `on`, but without a shell
enter() { nsenter -t "$(cat "$T/$1/init")" -m -u -i -n -p -- "${@:2}"; }
host_kind=cluster_host
on_cluster_host() { enter "$1" bash -c "$2"; }

power_on() {
    rm -f "$T/$1/host/ready" "$T/$1/host"/disk* "$T/$1/init"
    start_host "$1" unshare --pid --fork "$here/cluster-node.sh" "$1" "${number_of[$1]}" "$T" "$T/$1/sbin" "$bin"
    wait_for 20 "$1 boots" test -e "$T/$1/host/ready"
    pgrep -P "$(< "$T/$1/parent")" > "$T/$1/init"
}

# Cuts a host's power: its processes, addresses and loop devices disappear at once.
power_off() {
    local disk loops=()
    for disk in "$T/$1/host"/disk*; do [ ! -L "$disk" ] || loops+=("$(readlink "$disk")"); done
    end_host "$1"
    [ ${#loops[@]} = 0 ] || losetup -d "${loops[@]}" 2> /dev/null
}
all_off() { local n; for n in "${names[@]}"; do ! has_power "$n" || power_off "$n"; done; sleep 0.5; }

has_reset() { has_power "$1" && is_empty "$1"; }
# `revive` boots every host that has reset itself, and counts them in $resets.
resets=0
revive() {
    local n
    for n in "${names[@]}"; do
        has_reset "$n" || continue
        power_off "$n"
        power_on "$n"
        resets=$((resets + 1))
    done
}

# cables cut|mend HOST NETWORK...: also accepts a host that has reset itself, and so has no cables
cables() {
    local network
    for network in "${@:3}"; do
        ("$1_cable" "$2" "$network") 2> /dev/null ||
            wait_for 5 "the link of $2 is there, or it has reset itself" has_reset "$2"
    done
}

# Prints a host that is up.
observer() {
    local n
    for n in "${names[@]}"; do
        has_power "$n" && ! has_reset "$n" && { echo "$n"; return; }
    done
    echo "${names[0]}"
}
