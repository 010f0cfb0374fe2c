#!/bin/bash
# The guest of service-kernel.sh. Only pbx-a runs auto-failover.
. "$(dirname "$0")/guest-systemd.sh"

make_hosts
run pbx-a "cp target/release/* /usr/sbin/ && cp tools/packaging/systemd/{repld,replicator-{failover,attach}}@.service /etc/systemd/system/"
sed -f $share/resize $share/block-2 > /etc/replicator/pbx.toml
cat >> /etc/replicator/pbx.toml << 'END'
lease_ms = 15000
[tls]
insecure = true
[service]
address = "10.0.0.10/24"
mount = { data = "/srv/pbx" }
directories = ["/var/lib/state"]
units = ["writer"]
END
cat > /etc/systemd/system/writer.service << 'END'
[Service]
ExecStart=/bin/sh -ec 'while :; do echo line >> /var/lib/state/file; sync /var/lib/state/file; echo >> /run/synced; sleep 1; done'
END
for n in pbx-a pbx-b pbx-c; do run $n "replctl create"; done
for n in pbx-b pbx-c; do by_hand $n; done
run pbx-a "systemctl start repld@pbx && replctl promote --timeout 120 && mkdir -p /tmp/tree/var/lib/state"
run pbx-a "replctl attach data /dev/nbd0 && mkfs.ext4 -q -d /tmp/tree /dev/nbd0 && replctl detach /dev/nbd0"

: > /run/synced
has_address() { [ -n "$(ip address show to 10.0.0.10)" ]; }
# Waits for the address and for a new write, and checks that no synced line is lost.
serves() {
    local lines
    within 40 has_address
    lines=$(wc -l < /run/synced)
    within 40 eval "sleep 1; [ \$(wc -l < /run/synced) -gt $lines ]"
    [ "$(wc -l < /var/lib/state/file)" -gt "$lines" ] || fail "synced lines are lost"
}
writer() { systemctl show -P MainPID writer; }
is_clean() { ! has_address && ! grep -q /dev/nbd /proc/mounts && [ "$(writer)" = 0 ]; }

run pbx-a "systemctl start replicator-failover@pbx"
serves
must grep -q '^/dev/nbd15 /var/lib/state ' /proc/mounts
pid=$(writer)
run pbx-a "systemctl kill -s KILL replicator-failover@pbx"
within 30 eval "sleep 1; journalctl -u replicator-failover@pbx | grep -q 'continuing with the service'"
serves
ip -oneline monitor address > /run/addresses &
run pbx-a "replctl restart"
serves
[ "$(writer)" = "$pid" ] || fail "the unit was restarted"
! grep Deleted /run/addresses || fail "the restart has removed the address"
say "the unit outlives a killed auto-failover and a restart in place"

kill -STOP "${daemon[@]}"
within 30 eval "! has_address"
kill -CONT "${daemon[@]}"
serves
[ "$(writer)" = "$pid" ] || fail "the unit was restarted"
say "without a majority a unit waits for its write, and continues afterwards"

run pbx-a "systemctl stop replicator-failover@pbx"
must is_clean
say "a stop leaves nothing"
touch $share/passed
off
