#!/bin/bash
# The guest of install.sh for two hosts. The witness runs on pbx-c.
. "$(dirname "$0")/guest-systemd.sh"

start_hosts
say "three machines have booted"
page pbx-c two-1
[ "$(on pbx-c "ps -o uid= -C repl-witness")" -gt 0 ] || fail "the witness runs as root"
for n in pbx-a pbx-b; do
    page $n two-2 1
    said=$(run $n "${again:-$(block two-2 2)}") || exit
    again=${again:-$(init_for_next <<< "$said")} || fail "$n does not print the command for the other host"
    say "$n: the package is installed, the node is started"
done
# A host without free memory would otherwise drop the code, and lose its lease.
run pbx-a "grep -m 1 '^VmFlags:.* ex ' /proc/\$(systemctl show -P MainPID repld@pbx)/smaps | grep -w lo"
allow_slow_disks pbx-a pbx-b
enrol=$(block two-3 1)
run pbx-b "${enrol%% | ssh *}" | run pbx-c "${enrol##* 10.0.0.3 }"
page pbx-b two-3 2 '$'
say "mounted on pbx-b"

# Debian enables this target, and these hosts boot without it.
run pbx-b "systemctl start remote-fs.target"
# No target wants this service, so only the guard's drop-in orders it.
run pbx-b "systemd-run --unit by-hand sleep 1000"
run pbx-a "systemctl stop repld@pbx"
within 30 is pbx-b 's["peers"][0]["membership"]' dropped
run pbx-b "systemctl poweroff --no-block"
within 30 on pbx-b "journalctl -b -u replicator-guard@pbx | grep -q 'waiting for up to 300 s.*pbx-a is down'"
run pbx-b "mountpoint /srv/pbx && dd if=/dev/urandom of=/srv/pbx/recording bs=1M count=4 conv=fsync status=none"
run pbx-b "systemctl is-active by-hand && ! journalctl -b | grep 'ordering cycle'"
sum=$(run pbx-b "sha256sum < /srv/pbx/recording")
say "pbx-b waits at its shutdown, and still serves"

run pbx-a "systemctl start repld@pbx"
within 60 [ ! -d "/proc/${holder[pbx-b]}" ]
run pbx-a "replctl promote"
# Use nbd1: the hosts share one kernel, in which the stopped host may still occupy nbd0.
run pbx-a "replctl attach --take-over data /dev/nbd1 && mount -o _netdev,X-mount.mkdir /dev/nbd1 /srv/pbx"
[ "$(run pbx-a "sha256sum < /srv/pbx/recording")" = "$sum" ] || fail "pbx-a has other contents"
say "pbx-b went off when pbx-a had caught up; pbx-a has what was written during the wait"
# Outside a shutdown the guard stops at once, although pbx-b is away.
run pbx-a "timeout 60 systemctl stop replicator-guard@pbx"
touch $share/passed
off
