#!/bin/bash
# A real DRBD 8.4 pair follows docs/guides/from-drbd.md. It switches to repld, back to DRBD with all
# writes, and again to repld with two hosts and repl-witness. The switch and the switch-back are
# killed after each step, and resumed. from-drbd-kills.sh adds a power cut at each step.
. "$(dirname "$0")/../lib.sh"
need udevadm
. "$here/drbd/eight-site.sh"

run pbx-a "mount /dev/drbd0 /srv/pbx && mkdir /srv/pbx/spool && mount --bind /srv/pbx/spool /srv/spool && systemctl start -- calls"
prepare
switch="$(step "$steps" "The switch") --service calls" back=$(step "$steps" "Only to go back")
say "DRBD $(on pbx-a "sed -n '1s/version: \([^ ]*\).*/\1/p' /proc/drbd") serves a busy XFS"

status_has pbx-b "" "has not begun" "on pbx-a" "drbd switch r0 --dry-run" || die "the status before the switch"
refused pbx-a "Primary on this host" "replctl drbd adopt r0"
refused pbx-b "Primary on another host" "replctl drbd switch r0"
refused pbx-b "no other node answers as Primary" "echo r0 | replctl drbd join r0"
refused pbx-b "does not have adopted disks" "$back"
refused pbx-a "DRBD is Primary" "echo r0 | replctl drbd discard r0"
refused pbx-b "nothing to replace" "echo r0 | replctl drbd discard r0"
refused pbx-a "nothing was changed: the file system is in use by bash" "cd /srv/pbx && $switch"
refused pbx-a "noauto" "echo 'LABEL=pbx /srv/pbx xfs defaults' > /etc/fstab; $switch"
refused pbx-a "noauto" "echo UUID=\$(blkid -p -s UUID -o value /dev/drbd0) /mnt/other xfs defaults > /etc/fstab; $switch"
refused pbx-a "add --wipe" "rm /etc/fstab; touch /var/lib/replicator/pbx/journal; $switch"
run pbx-a "rm /var/lib/replicator/pbx/journal; $switch --dry-run | grep 'unmount /srv/pbx'"
# A mount in another namespace is detected only when DRBD is demoted. The service must then return
# to DRBD.
refused pbx-a "DRBD is as it was before" "unshare -m sleep 600 & sleep 0.2; $switch; code=\$?; kill \$!; exit \$code"
serves /dev/drbd0
say "the checks refuse, and a failed step is undone"

for point in "${switch_points[@]}"; do
    interrupt kill "$point" "$switch"
    [ "$point" != "after drbdadm -- --force wipe-md" ] || status_has pbx-a "" "taking the disks" "drbd switch r0" || die "the status during the switch"
    # A boot would start an enabled service on the empty directory.
    [ "$point" != "before mount -t" ] || run pbx-a "setsid flock /run/calls.lock sh -c 'until [ -e /run/stop ]; do sleep 0.2; done' > /dev/null 2>&1 &"
done
run pbx-a "replctl drbd switch r0 && ! systemctl is-enabled drbd.service && mountpoint /srv/spool"
serves /dev/nbd0
wait_for 10 "the status after the switch" status_has pbx-a "" "one copy" "drbd join r0"
! grep -q 'replace pbx-w' "$T/status.log" || die "the status asks for the witness before the second copy"
refused pbx-a "every write would need pbx-w" "echo pbx-w | replctl replace pbx-w"
refused pbx-a "pbx-b is not connected" "replctl drbd finish r0"
status_has pbx-b "" "one copy" "drbdadm down r0" "drbd join r0" || die "the status on the other host"
refused pbx-b "pbx-a has already adopted" "replctl drbd switch r0"
refused pbx-b "pbx-a is not lost" "echo r0 | $back --without-new-writes"
say "switched, with a kill after each step"

refused pbx-a "nothing was changed: the file system is in use by bash" "cd /srv/pbx && $back"
refused pbx-a "still attached and mounted" "replctl drbd revert r0"
serves /dev/nbd0
# DRBD stays up on pbx-b, and would overwrite the disk of pbx-a if a step allowed it.
for point in "${back_points[@]}"; do
    interrupt "$([ "$point" = "after drbdmeta*restore-md" ] && echo power || echo kill)" "$point" "$back"
done
run pbx-a "$back && systemctl is-enabled drbd.service && mountpoint /srv/spool && $back"
serves /dev/drbd0
refused pbx-a "does not exist" "repld"
refused pbx-a "does not have adopted disks" "replctl drbd revert r0"
wait_for 60 "DRBD has copied the disk" is_synced
run pbx-a "systemctl stop -- calls && umount /srv/spool /srv/pbx && drbdadm secondary r0 && drbdadm disconnect r0"
same_bytes "$T/pbx-a/disk" "$T/pbx-b/disk"
say "back on DRBD, with a kill or a power cut after each step, and the later writes on both disks"

# Test the individual steps, and a host that serves from DRBD after the switch.
refused pbx-a "not connected" "replctl drbd adopt r0"
run pbx-a "drbdadm connect r0"
wait_for 60 "DRBD has reconnected" is_synced
run pbx-a "mkdir -p /etc/udev/rules.d && echo 'KERNEL==\"ubda\", ENV{ID_SERIAL}=\"disk\"' > /etc/udev/rules.d/59-serial.rules &&
    /lib/systemd/systemd-udevd --daemon > /dev/null 2>&1 && udevadm trigger --settle /dev/ubda"
run pbx-a "replctl drbd adopt r0 && test -e /dev/replicator-stores/ubda"
run pbx-a "replctl drbd revert r0 && test ! -e /dev/replicator-stores/ubda && ! ls /etc/udev/rules.d/*replicator*"
run pbx-a "udevadm control --exit && rm -r /run/udev && drbdadm secondary r0"
wait_for 60 "DRBD has copied the disk again" is_synced
say "an adopted disk is hidden from udev until it goes back"
run pbx-a "replctl drbd adopt r0 --start && replctl drbd adopt r0 --start && replctl attach --block-size 512 data /dev/nbd0 &&
    dd if=/dev/nbd0 of=/mnt/share/image bs=1M iflag=direct status=none && mount /dev/nbd0 /srv/pbx && systemctl start -- calls"
same_bytes "$T/pbx-a/share/image" "$T/pbx-b/disk"
serves /dev/nbd0
run pbx-b "drbdadm primary r0 && mount /dev/drbd0 /srv/pbx && touch /srv/pbx/elsewhere && umount /srv/pbx && drbdadm secondary r0"
join=$(step "$steps" "New writes have one copy")
refused pbx-b "DRBD has served from /dev/ubdb since the switch" "echo r0 | $join"
refused pbx-b "as one line on stdin" "$join --discard-writes"
run pbx-b "echo r0 | $join --discard-writes && $join && ! systemctl is-enabled drbd.service"
wait_for 10 "the status of the host that has joined" status_has pbx-b "" "drbd finish r0"
kill -STOP "$witness_pid"
wait_for 60 "the witness is missed" on pbx-a "replctl drbd finish r0 --dry-run 2>&1 | grep -q 'pbx-w is not connected'"
refused pbx-a "there is a second copy, but pbx-w is not connected" "replctl drbd finish r0"
kill -CONT "$witness_pid"
wait_for 60 "the witness is back" on pbx-a "replctl drbd finish r0 --dry-run | grep -q 'admit pbx-w'"
run pbx-a "$(step "$steps" "Finally") && $(step "$steps" "Finally")"
wait_for 60 "the cluster is healthy" on pbx-a "replctl status --all | grep -q '^pbx is ok'"
refused pbx-a "pbx-b has joined" "$back"
run pbx-a "systemctl stop -- calls && umount /srv/pbx && replctl detach /dev/nbd0 && replctl suspend-io --timeout 60"
same_bytes "$T/pbx-a/disk" "$T/pbx-b/disk"
refused pbx-a "pbx-b has joined" "systemctl disable --now repld@pbx && replctl drbd revert r0"
run pbx-a "replctl dump > /dev/null"
refused pbx-a "does not have adopted disks" "echo pbx-a | replctl create --wipe && replctl drbd revert r0"
power_off pbx-a
run pbx-b "replctl promote --timeout 60 && modprobe nbd && replctl attach --take-over data /dev/nbd0 &&
    xfs_repair -n /dev/nbd0 && mount /dev/nbd0 /srv/pbx"
has_all_calls pbx-b
say "pbx-b has joined with equal bytes, and serves all $(acknowledged) records without pbx-a"
