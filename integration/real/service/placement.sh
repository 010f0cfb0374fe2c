#!/bin/bash
# Tests where a declared service runs, on three hosts with systemd: the gateway over IPv4 and IPv6,
# the preferred host, maintenance, and a service that fails everywhere.
. "$(dirname "$0")/../lib.sh"
. "$here/machines.sh"
. "$here/asterisk/installed.sh"
need_root
scratch
fetch_debian
make_machines "$debian" "${names[@]}"
for n in "${names[@]}"; do without_phone_system "$n"; done
power_on "${names[@]}"

{
    echo 'resource = "pbx"'
    for n in "${names[@]}"; do
        printf '[[node]]\nname = "%s"\naddress = "10.0.0.%s:7789"\n' "$n" "${number_of[$n]}"
        printf 'data_dir = "/var/lib/replicator/pbx"\nrun_dir = "/run/replicator/pbx"\n'
    done
    volume_lines data 32MiB
    cat << 'END'
[journal]
size = "32MiB"
[policy]
memory = "64MiB"
lease_ms = 4500
[tls]
insecure = true
[service]
mount = { data = "/srv/pbx" }
units = ["phones"]
gateway = "192.0.2.1"
prefer = "pbx-c"
END
} > "$T/pbx.toml"
cat > "$T/phones.service" << 'END'
[Service]
ExecStartPre=/bin/sh -c 'echo %H >> /srv/pbx/starts; test ! -e /run/broken'
ExecStart=/bin/sleep infinity
END
printf '[Service]\nStandardError=append:/failover.log\n' > "$T/log.conf"
outside ip address add 2001:db8::fe/64 dev br1 nodad
for n in "${names[@]}"; do
    put "$n" /usr/sbin "$bin"/{repld,replctl}
    put "$n" /etc/systemd/system -m644 "$here"/../../tools/systemd/{repld,replicator-failover}@.service "$T/phones.service"
    put "$n" /etc/systemd/system/replicator-failover@.service.d -m644 "$T/log.conf"
    put "$n" /etc/replicator -m600 "$T/pbx.toml"
    ln -s "$T/$n/changes/failover.log" "$T/$n-failover.log"
    # pbx-b gets ping sockets, and the others need raw ones.
    [ "$n" = pbx-b ] && range="0 0" || range="1 0"
    nsenter -t "$(< "$T/$n/init")" -n sysctl -q net.ipv4.ping_group_range="$range" || die "sysctl"
    run "$n" "ip address add 2001:db8::${number_of[$n]}/64 dev eth1 nodad"
    run "$n" "replctl create && systemctl start repld@pbx"
done

everywhere() { for n in "${names[@]}"; do run "$n" "$1"; done; }
says() { [[ $(on pbx-a "replctl status --all" 2>&1 | tee "$T/status.log") == *$1* ]]; }
await() { wait_for 30 "status says: $1" says "$1"; }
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
