#!/bin/bash
# Tests a protected service with two networks beside that of the phones: a trunk's, which has a
# router, and an office's, which has only a link. A file stands for the number of calls.
. "$(dirname "$0")/../lib.sh"
. "$here/service/service-site.sh"
cable_of[trunk]=3 cable_of[office]=4
boot_service_hosts pbx-a pbx-b pbx-w
outside ip address add 198.51.100.1/24 dev br3

file=/etc/replicator/pbx.toml
both() { run pbx-a "$1"; run pbx-b "$1"; }
# port HOST NETWORK up|down: switches the host's port, and with it the carrier
port() { outside ip link set "$1-${cable_of[$2]}" "$3" || die "$1 has no cable for $2"; }
configure_trunk() { run "$1" "ip address add 198.51.100.1${number_of[$1]}/24 dev eth3 && ip route add 198.18.5.0/24 via 198.51.100.1"; }

# The unit fails unless it can bind the trunk's address.
cat > "$T/phones.service" << 'END'
[Service]
ExecStart=/usr/bin/socat UDP4-RECVFROM:5060,bind=198.51.100.10,fork PIPE
END
put pbx-w /usr/bin "$bin/repl-witness"
put pbx-w /usr/lib/systemd/system -m644 "$here"/../../tools/packaging/witness/*.service
run pbx-w "systemctl enable --now repl-witness"
init="replctl init pbx --volume data=128MiB --start --node pbx-a=10.0.0.1 --node pbx-b=10.0.0.2 --repl-witness pbx-w=203.0.113.5"
for n in pbx-a pbx-b; do
    for cable in 3 4; do
        outside ip link add $n-$cable master br$cable up type veth peer name eth$cable netns "$(< "$T/$n/init")" || die "no cable"
        run $n "ip link set eth$cable up"
    done
    configure_trunk $n
    put $n /usr/sbin "$bin"/{repld,replctl}
    put $n /usr/lib/systemd/system -m644 "$here"/../../tools/packaging/systemd/* "$T/phones.service"
    run $n "ip address add 198.18.0.1${number_of[$n]}/24 dev eth4 && mkdir /var/lib/phones && echo 0 > /calls && : > /counts"
    run $n "$init"
    init=$(init_for_others < "$T/commands.log")
done
on pbx-a "replctl certs witness" | run pbx-w "repl-witness add"

plan_has() { run pbx-a "$protect --dry-run $1 > plan; cat plan; [ \"\$(grep -E '^(other_)?gateways? =' plan | tr -d '\"' | xargs)\" = '$2' ]"; }
server() { on "$1" "systemctl show -P InvocationID phones"; }
has_counts() { [ "$(on "$1" "wc -l < /counts")" -ge "$2" ]; }
# stays_on HOST: the same server must run through three pauses between counts, which outlast the patience
stays_on() {
    local before
    before=$(server "$1")
    wait_for 40 "$1 goes on counting its calls" has_counts "$1" $(($(on "$1" "wc -l < /counts") + 4))
    [ -n "$before" ] && [ "$(server "$1")" = "$before" ] || die "the service has not stayed on $1"
    # A move that has begun counts faster.
    run "$1" "! grep 'so the service moves' /failover.log"
}
answers_trunk() { [ "$(echo hello | outside chroot "$debian" socat - UDP4:198.51.100.10:5060 2> /dev/null)" = hello ]; }

protect="replctl protect --address 192.0.2.10/24 --address 198.51.100.10/24 --address 198.18.0.10/24 --unit phones --directory /var/lib/phones"
wait_for 30 "protect has a plan" on pbx-a "$protect --dry-run 2>&1 | grep ^other_gateways > /dev/null"
for option in "" "--gateway 192.0.2.1" "--gateway 198.51.100.1"; do
    plan_has "$option" "gateway = 192.0.2.1 other_gateways = [198.51.100.1]"
done
plan_has "--gateway none" ""
cut_cable pbx-a trunk
plan_has "" "gateway = 192.0.2.1"
mend_cable pbx-a trunk
run pbx-a "$protect --yes --gateway 192.0.2.1"
run pbx-b "replctl protect --yes"
both "sed -i '/^\[service\]/a calls = \"command:echo >> /counts; cat /calls\"' $file && replctl adjust"
await "pbx is ok: pbx-a serves"
say "protect adds each network's router that answers"

# A network manager removes the addresses of a link without a carrier.
for n in pbx-a pbx-b; do port $n trunk down; run $n "ip -4 address flush dev eth3"; done
await "pbx is degraded: pbx-a serves*pbx-a does not reach the network 198.51.100.0/24*pbx-b does not reach"
stays_on pbx-a
run pbx-a "replctl can-stop && replctl drill --yes 2>&1 | tee drill && grep 'no host reaches the network 198.51.100.0/24' drill"
before=$(server pbx-a)
is_replaced() { on pbx-a "systemctl -q is-active phones" && [ "$(server pbx-a)" != "$before" ]; }
run pbx-a "systemctl kill --signal=KILL phones"
wait_for 20 "the server is replaced" is_replaced
for n in pbx-a pbx-b; do port $n trunk up; configure_trunk $n; done
await "pbx is ok: pbx-a serves"
wait_for 10 "a server that has started without the trunk's network answers there" answers_trunk
say "a fault that all hosts share is reported, and blocks and moves nothing"

port pbx-b office down
cut_cable pbx-a trunk
await "pbx-a does not reach the network 198.51.100.0/24*pbx-b does not reach the network 198.18.0.0/24"
stays_on pbx-a
refused pbx-a "cut off from the network 198.18.0.0/24" "replctl move pbx-b"
refused pbx-a "cut off from the network 198.18.0.0/24" "replctl can-stop"
say "the service stays while each host lacks another network"

both "echo 1 > /calls"
port pbx-b office up
await "the service moves to pbx-b at a moment without calls"
stays_on pbx-a
refused pbx-a "could not move back" "replctl drill --yes"
both "echo 0 > /calls"
await "pbx is degraded: pbx-b serves"
wait_for 10 "the trunk reaches the service" answers_trunk
mend_cable pbx-a trunk
await "pbx is ok: pbx-b serves"
say "the service moves to a host that reaches more, but not during a call"

both "echo 1 > /calls && sed -i '/^\[service\]/a network_move_wait_ms = 5000' $file && replctl adjust"
port pbx-b office down
await "pbx is degraded: pbx-a serves"
run pbx-b "grep 'the move ends 1 call' /failover.log"
say "the limit ends the wait for the calls"

port pbx-a phones down
await "pbx-b serves"
say "a host without the phones' network hands over even to one that lacks another network"
