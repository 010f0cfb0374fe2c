# shellcheck shell=bash disable=SC2154
# Version 0.6.0 printed the agent IPsrcaddr, which fails on a default route with onlink. check names
# that on each such host, and its commands replace the agent and restore the routes that it has lost.
on "$active" "! grep -q 'ROUTE_WO_SRC dev ' /usr/lib/ocf/resource.d/heartbeat/IPsrcaddr" || skip "this IPsrcaddr accepts onlink"
set_default() { run "$1" "ip route replace default via 192.0.2.1 dev eth1 ${2:-}"; }
load_released_agent() {
    run "$active" "crm -F configure load update -" <<< "primitive source ocf:heartbeat:IPsrcaddr params ipaddress=192.0.2.10 cidr_netmask=24 \
        op start timeout=20s op stop timeout=20s op monitor interval=10s timeout=20s"
    is_idle "$active"
}
has_own_routes() {
    sends_from "$active" 192.0.2.10 || die "$active does not send from the virtual address"
    for n in "${others[@]}"; do sends_from "$n" "192.0.2.1${number_of[$n]}" || die "$n has lost a route"; done
    ! host_routes "$active" | grep -w 192.0.2.10 || die "a route of $active would disappear with the address"
}

say "only a standby has such a route, and the service runs"
load_released_agent
settle
set_default "$standby" onlink
expect "$active" 0 "replctl check" '^ok  *pacemaker'
expect "$standby" 0 "replctl check" "source cannot start on this host"
undisturbed follow_check "$standby"
has_own_routes
expect "$active" 1 "cibadmin --query | grep -e is-managed -e ordered"

say "all hosts have such a route, and the service starts nowhere"
for n in "${data_hosts[@]}"; do set_default "$n" onlink; done
load_released_agent
wait_for 30 "the agent has failed on all hosts" gives "$active" 0 "replctl status --all" "${data_hosts[@]/#/source has a fail count of .* on }"
! grep '&apos;' "$T/said.log" || die "the verdict prints XML"
expect "$active" 0 "replctl check" "has lost the route to its network 192.0.2.0/24"
for n in "${data_hosts[@]}"; do follow_check "$n"; done
follow_status "$active"
settle
has_own_routes
for n in "${data_hosts[@]}"; do set_default "$n"; done
