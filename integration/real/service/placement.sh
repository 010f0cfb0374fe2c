#!/bin/bash
# Tests where a declared service runs, on three hosts with systemd: the gateway over IPv4 and IPv6,
# the preferred host, maintenance, and a service that fails everywhere.
. "$(dirname "$0")/../lib.sh"
. "$here/service/service-site.sh"
boot_service_hosts "${names[@]}"

cat > "$T/units/phones.service" << 'END'
[Service]
ExecStartPre=/bin/sh -c 'echo %H >> /srv/pbx/starts; test ! -e /run/broken'
ExecStart=/bin/sleep infinity
END
create_nodes data=32MiB << 'END'
mount = { data = "/srv/pbx" }
units = ["phones"]
gateway = "192.0.2.1"
prefer = "pbx-c"
END
for n in "${names[@]}"; do
    # pbx-b gets ping sockets, and the others need raw ones.
    [ "$n" = pbx-b ] && range="0 0" || range="1 0"
    nsenter -t "$(< "$T/$n/init")" -n sysctl -q net.ipv4.ping_group_range="$range" || die "sysctl"
done

everywhere() { for n in "${names[@]}"; do run "$n" "$1"; done; }
# has_been_on HOST...: checks where the service was started since the last call. It runs on the last.
has_been_on() {
    local hosts
    await "pbx is ok: ${*: -1} serves"
    wait_for 30 "the unit runs" on "${*: -1}" "systemctl -q is-active phones"
    hosts=$(on "${*: -1}" "uniq /srv/pbx/starts | xargs && : > /srv/pbx/starts")
    [ "$hosts" = "$*" ] || die "the service was started on: $hosts; expected: $*"
}

run pbx-a "replctl promote --timeout 120 && replctl attach data /dev/data && mkfs.ext4 -q /dev/data"
everywhere "systemctl start replicator-failover@pbx"
run pbx-b "replctl service start"
outside sysctl -q net.ipv4.icmp_echo_ignore_all=1
await "not answer pbx-a*not answer pbx-b*not answer pbx-c"
outside sysctl -q net.ipv4.icmp_echo_ignore_all=0
has_been_on pbx-a
say "neither a preferred host nor a gateway that is dead for all moves the service"

cut_cable pbx-c phones
await "192.0.2.1 does not answer pbx-c"
run pbx-a "! replctl move pbx-c"
cut_cable pbx-a phones
await "pbx-b serves;"
for n in pbx-a pbx-c; do mend_cable $n phones; done
has_been_on pbx-b
say "a host without the gateway hands over to the one that has it"

run pbx-a "replctl maintenance on"
run pbx-b "systemctl stop replicator-failover@pbx"
everywhere "sed -i s/192.0.2.1/2001:db8::fe/ /etc/replicator/pbx.toml && systemctl restart repld@pbx replicator-failover@pbx"
cut_cable pbx-b phones
await "2001:db8::fe does not answer pbx-b"
await "no node is promoted during maintenance"
mend_cable pbx-b phones
run pbx-a "replctl maintenance off"
has_been_on pbx-c
say "maintenance survives restarts, a gateway may be IPv6, and the preferred host wins a free choice"

everywhere "touch /run/broken"
run pbx-c "systemctl kill --signal=KILL phones"
await "pbx is down: pbx-[ab] serves the disk*pbx-[ab] retries it after a pause of ?0 s"
# The longer log goes first, and either host may have missed the last records of pbx-c.
if grep -q "pbx-b retries it" "$T/status.log"; then order=(pbx-a pbx-b); else order=(pbx-b pbx-a); fi
run pbx-a "replctl service stop"
everywhere "rm /run/broken"
run pbx-a "replctl service start"
has_been_on pbx-c "${order[@]}"
say "a service that fails everywhere stays on the last host"
