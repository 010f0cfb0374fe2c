#!/bin/bash
# Tests the routes of the agent ocf:replicator:source in a network namespace, without Pacemaker.
# managed/networks.sh tests it under Pacemaker, beside the usual network managers.
. "$(dirname "$0")/../lib.sh"
need_root
need ip unshare
[ -e /usr/lib/ocf/lib/heartbeat/ocf-shellfuncs ] || skip "no resource agents (package resource-agents)"
if [ -z "${IN_NAMESPACE:-}" ]; then
    unshare --net true 2> /dev/null || skip "no namespaces"
    IN_NAMESPACE=1 exec unshare --net -- "$0"
fi
scratch
own=192.0.2.11 virtual=192.0.2.10

# agent ACTION CODE [VARIABLE=VALUE...]
agent() {
    env OCF_ROOT=/usr/lib/ocf HA_RSCTMP="$T" HA_LOGFILE="$T/agent.log" OCF_RESOURCE_INSTANCE=source OCF_RESKEY_ip=$virtual \
        OCF_RESKEY_CRM_meta_interval=10000 "${@:3}" "$here/../../tools/pacemaker/ocf/source" "$1" >> "$T/agent.log" 2>&1
    [ $? = "$2" ] || die "$1 does not exit $2"
}
# goes DESTINATION PATTERN: checks the kernel's choice
goes() { ip -oneline route get "$1" 2>&1 | grep -qE "$2" || die "$1 does not match '$2': $(ip route get "$1" 2>&1; ip route)"; }
host_routes() { ip -4 -oneline route show table main | grep -v 'proto 82'; }
# new_host ROUTE...: gives the host its addresses, and these routes
new_host() {
    ip -batch - << END || die "cannot set up the host"
address flush dev eth0
address flush dev eth1
address add 10.0.0.1/24 dev eth0
address add $own/24 dev eth1 ${flags:-}
$(printf 'route append %s\n' "$@")
address add $virtual/24 dev eth1
END
    host_routes > "$T/before"
}
is_unchanged() { host_routes | diff "$T/before" - || die "the host's routes have changed $1"; }
stops() {
    agent stop 0
    agent monitor 7
    ip -4 -oneline route show table main | diff "$T/before" - || die "the stop leaves other routes than before"
}
for n in 0 1; do ip link add eth$n up type veth peer name end$n && ip link set end$n up || skip "no veth"; done

say "the default routes of ifupdown, systemd-networkd, NetworkManager, DHCP, and two routers"
for default in "via 192.0.2.1 dev eth1 onlink" "via 192.0.2.1 proto static" "via 192.0.2.1 proto static metric 100" \
    "via 192.0.2.1 proto dhcp src $own metric 1024 mtu lock 1400" "nexthop via 192.0.2.1 nexthop via 192.0.2.2 weight 3"; do
    flags=noprefixroute new_host "192.0.2.0/24 dev eth1 proto kernel src $own metric 100" "default $default"
    agent monitor 7
    for action in start start monitor; do agent $action 0; done
    for to in 192.0.2.77 192.0.2.200 8.8.8.8 203.0.113.1; do goes $to "dev eth1 src $virtual "; done
    [[ $default != *mtu* ]] || goes 8.8.8.8 "mtu lock 1400"
    goes 10.0.0.2 "dev eth0 src 10.0.0.1 "
    is_unchanged "with default $default"
    stops
done

say "all traffic keeps its way, and only that through the address's network changes its source"
new_host "default via 10.0.0.254 metric 10" "default via 192.0.2.1 metric 20" "172.16.0.0/12 via 192.0.2.2" "172.17.0.0/16 dev eth0" \
    "blackhole 172.16.0.0/13" "unreachable 10.9.0.0/16" "10.9.0.0/16 via 192.0.2.1 metric 5" "198.51.100.7 via 192.0.2.3"
agent start 0
goes 8.8.8.8 "via 10.0.0.254 dev eth0 src 10.0.0.1 "
goes 172.30.0.1 "via 192.0.2.2 dev eth1 src $virtual "
goes 172.17.0.1 "dev eth0 src 10.0.0.1 "
goes 172.16.0.1 "Invalid argument"
goes 10.9.0.1 "No route to host"
goes 198.51.100.7 "via 192.0.2.3 dev eth1 src $own "
# IPaddr2 finds the network of another address in this way.
[ "$(ip route list match 192.0.2.20 scope link | cut -d ' ' -f 1)" = 192.0.2.0/24 ] || die "IPaddr2 would find another network"
stops

say "a monitor follows the host's routes, and a probe changes nothing"
new_host "default via 192.0.2.1"
agent start 0
ip route add 0.0.0.0/1 dev eth0 && goes 8.8.8.8 "dev eth0" && ip route del 0.0.0.0/1 dev eth0 || die "a VPN cannot add its route"
ip route replace default via 192.0.2.2 && agent monitor 0
goes 8.8.8.8 "via 192.0.2.2 dev eth1 src $virtual "
ip route flush proto 82 && agent monitor 0 OCF_RESKEY_CRM_meta_interval=0
goes 8.8.8.8 "src $own "
agent monitor 0
goes 8.8.8.8 "src $virtual "
ip route add default dev eth0 table 7 && ip rule add pref 101 lookup 7 && ip rule add pref 100 lookup main suppress_prefixlength 0 || die "no rules"
agent monitor 0
goes 8.8.8.8 "dev eth0 table 7"
goes 192.0.2.77 "src $virtual "
ip rule del pref 100 && ip rule del pref 101 && ip route replace default via 192.0.2.1 && agent monitor 0

say "a second address in the network takes nothing from the first"
ip address add 192.0.2.20/24 dev eth1
for action in start monitor stop; do
    agent $action 0 OCF_RESOURCE_INSTANCE=second OCF_RESKEY_ip=192.0.2.20
    goes 8.8.8.8 "src $virtual "
done

say "the host keeps its routes if the address disappears first"
ip address del $virtual/24 dev eth1
goes 8.8.8.8 "via 192.0.2.1 dev eth1 src $own "
agent monitor 7
stops
agent start 1
for ip in "" 192.0.2.10/24 192.0.2.256 fd00::1 "192.0.2.10 table 7"; do
    agent start 6 OCF_RESKEY_ip="$ip"
    agent stop 0 OCF_RESKEY_ip="$ip"
done
! grep -i warn "$T/agent.log" || die "the agent has warned"
say "source-routes done"
