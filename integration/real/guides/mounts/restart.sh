# shellcheck shell=bash disable=SC2154
# The mounted host takes its role back after a crash or a restart of repld, and only then.
for fault in "kill -s KILL" restart; do
    run pbx-a "echo '$fault' > /srv/pbx/unsynced && systemctl $fault repld@pbx"
    wait_for 20 "the mount takes writes after: $fault" writes pbx-a
    run pbx-a "sync && echo 3 > /proc/sys/vm/drop_caches && grep -x '$fault' /srv/pbx/unsynced"
done

say "no other host takes the volume meanwhile"
run pbx-a "systemctl stop repld@pbx"
refused pbx-b "pbx-a may have data mounted" "mount /srv/pbx"
is_released pbx-b || die "the refused mount has left something behind"
run pbx-a "systemctl start repld@pbx"
wait_for 20 "the mount takes writes again" writes pbx-a

say "a demotion lasts, even through a restart"
run pbx-a "replctl demote --force && systemctl restart repld@pbx"
wait_for 20 "the device waits" status_has pbx-a --all "mount-waits"
refused pbx-b "pbx-a has data in use" "mount /srv/pbx"
status_has pbx-a --verbose "pbx-a: Secondary" || die "pbx-a has promoted itself after a demotion"
run pbx-a "replctl promote && umount /srv/pbx && replctl demote && mount /srv/pbx"

say "after another host has taken the volume, the verdict's steps restore the mount"
run pbx-a "systemctl stop repld@pbx && systemctl kill -s STOP 'replicator-attach@*'"
run pbx-b "replctl promote && mount /srv/pbx && umount /srv/pbx && replctl demote"
run pbx-a "systemctl start repld@pbx && systemctl kill -s CONT 'replicator-attach@*'"
wait_for 20 "the device waits" status_has pbx-a --all "mount-waits" "no node is Primary"
run pbx-a "replctl promote"
wait_for 20 "the verdict names the mount" status_has pbx-a --all "dead-mount" "mount -t replicator"
run pbx-a "set -e; $(sed -n 's/^    \(umount\|mkdir\)/\1/p' "$T/status.log")"
