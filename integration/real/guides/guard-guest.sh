#!/bin/bash
# The guest of guard.sh. The kernel's NBD client works only on pbx-a, so the command mounts a volume
# only there.
. "$(dirname "$0")/guest-systemd.sh"

cat > $share/source/serve << 'END'
#!/bin/bash
set -e
if [ "$REPLICATOR_NODE" = pbx-a ]; then
    replctl attach data /dev/nbd0
    mount /dev/nbd0 /srv/pbx
    mount --bind /srv/pbx /srv/bound
    echo "not flushed" >> /srv/pbx/file
fi
echo started >> /run/starts
exec sleep 1000
END
start_hosts
for n in pbx-a pbx-b pbx-c; do
    run $n "cp target/release/* /usr/sbin/ && install serve /usr/sbin/ && cp tools/packaging/systemd/* /etc/systemd/system/ && systemctl daemon-reload"
    run $n "sed -f $share/resize $share/block-2 > /etc/replicator/pbx.toml"
    run $n "printf 'lease_ms = 5000\n[tls]\ninsecure = true\n[failover]\ncommand = \"/usr/sbin/serve\"\n' >> /etc/replicator/pbx.toml"
    run $n "replctl create && systemctl enable --now repld@pbx"
done
run pbx-a "modprobe nbd && mkdir -p /srv/pbx /srv/bound && replctl promote --timeout 60"
run pbx-a "replctl attach data /dev/nbd0 && mkfs.ext4 -q /dev/nbd0 && replctl detach /dev/nbd0"
has_started() { [ "$(wc -l < /run/starts)" -ge "$1" ] && [ "$(grep -c /dev/nbd0 /proc/mounts)" = 2 ]; }
run pbx-a "systemctl start replicator-failover@pbx"
within 30 has_started 1

for n in pbx-b pbx-c; do run $n "systemctl kill -s STOP repld@pbx"; done
within 30 eval '! grep -q /dev/nbd0 /proc/mounts'
for n in pbx-b pbx-c; do run $n "systemctl kill -s CONT repld@pbx"; done
within 30 has_started 2
say "without a majority the command's mounts are removed, and the service starts again afterwards"

lines=$(wc -l < /srv/pbx/file)
run pbx-a "systemctl kill -s KILL replicator-failover@pbx"
within 30 has_started 3
say "it also starts after auto-failover was killed; the file had $lines lines, and now has $(wc -l < /srv/pbx/file)"

is_healthy() { [[ $(replctl status --all) = "pbx is ok"* ]]; }
for n in pbx-b pbx-c; do run $n "systemctl start replicator-failover@pbx"; done
within 30 is_healthy
run pbx-a "replctl move pbx-b && ! grep /dev/nbd0 /proc/mounts"
within 30 is_healthy
on pbx-b "systemctl poweroff --no-block" &
on pbx-c "systemctl poweroff --no-block"
is_off() { [ ! -d "/proc/${holder[$1]}" ]; }
within 30 eval 'is_off pbx-b || is_off pbx-c'
if is_off pbx-b; then gone=pbx-b waits=pbx-c; else gone=pbx-c waits=pbx-b; fi
within 30 on $waits "journalctl -b -u replicator-guard@pbx | grep -q 'waiting for up to.*$gone is down'"
within 30 eval "replctl status --all | head -n 1 | grep -q 'pbx-[abc] serves'"
run $waits "! journalctl -b | grep 'ordering cycle'"
say "$gone is off; $waits waits, and the service runs"
run $waits "systemctl kill replicator-guard@pbx"
within 30 is_off $waits
say "the operator can end the wait"
touch $share/passed
off
