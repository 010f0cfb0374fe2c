#!/bin/bash
# A real DRBD 8.4 pair follows docs/guides/from-drbd.md. It switches to repld, back to DRBD with all
# writes, and again to repld with two hosts and repl-witness. The switch and the switch-back are
# killed after each step, and resumed. from-drbd-kills.sh adds a power cut at each step.
. "$(dirname "$0")/../lib.sh"
need udevadm
. "$here/drbd/drbd-guests.sh"

on pbx-a "mount /dev/drbd0 /srv/pbx && mkdir /srv/pbx/spool && mount --bind /srv/pbx/spool /srv/spool && systemctl start -- calls"
prepare
switch="$(step "$steps" "The switch") --service calls" back=$(step "$steps" "Only to go back")
say "DRBD $(try pbx-a "sed -n '1s/version: \([^ ]*\).*/\1/p' /proc/drbd") serves a busy XFS"

shows pbx-b "has not begun" "on pbx-a" "drbd switch r0 --dry-run" || die "the status before the switch"
refuses pbx-a "replctl drbd adopt r0" "Primary on this host"
refuses pbx-b "replctl drbd switch r0" "Primary on another host"
refuses pbx-b "echo r0 | replctl drbd join r0" "no other node answers as Primary"
refuses pbx-b "$back" "does not have adopted disks"
refuses pbx-a "echo r0 | replctl drbd discard r0" "DRBD is Primary"
refuses pbx-b "echo r0 | replctl drbd discard r0" "nothing to replace"
refuses pbx-a "cd /srv/pbx && $switch" "nothing was changed: the file system is in use by bash"
refuses pbx-a "echo 'LABEL=pbx /srv/pbx xfs defaults' > /etc/fstab; $switch" "noauto"
refuses pbx-a "echo UUID=\$(blkid -p -s UUID -o value /dev/drbd0) /mnt/other xfs defaults > /etc/fstab; $switch" "noauto"
refuses pbx-a "rm /etc/fstab; touch /var/lib/replicator/pbx/journal; $switch" "add --wipe"
on pbx-a "rm /var/lib/replicator/pbx/journal; $switch --dry-run | grep 'unmount /srv/pbx'"
# A mount in another namespace is detected only when DRBD is demoted. The service must then return
# to DRBD.
refuses pbx-a "unshare -m sleep 600 & sleep 0.2; $switch; code=\$?; kill \$!; exit \$code" "DRBD is as it was before"
serves /dev/drbd0
say "the checks refuse, and a failed step is undone"

for point in "${switch_points[@]}"; do
    interrupt kill "$point" "$switch"
    [ "$point" != "after drbdadm -- --force wipe-md" ] || shows pbx-a "taking the disks" "drbd switch r0" || die "the status during the switch"
    # A boot would start an enabled service on the empty directory.
    [ "$point" != "before mount -t" ] || on pbx-a "setsid flock /run/calls.lock sh -c 'until [ -e /run/stop ]; do sleep 0.2; done' > /dev/null 2>&1 &"
done
on pbx-a "replctl drbd switch r0 && ! systemctl is-enabled drbd.service && mountpoint /srv/spool"
serves /dev/nbd0
wait_for 10 "the status after the switch" shows pbx-a "one copy" "drbd join r0"
! grep -q 'replace pbx-w' "$T/output" || die "the status asks for the witness before the second copy"
refuses pbx-a "echo pbx-w | replctl replace pbx-w" "every write would need pbx-w"
refuses pbx-a "replctl drbd finish r0" "pbx-b is not connected"
shows pbx-b "one copy" "drbdadm down r0" "drbd join r0" || die "the status on the other host"
refuses pbx-b "replctl drbd switch r0" "pbx-a has already adopted"
refuses pbx-b "echo r0 | $back --without-new-writes" "pbx-a is not lost"
say "switched, with a kill after each step"

refuses pbx-a "cd /srv/pbx && $back" "nothing was changed: the file system is in use by bash"
refuses pbx-a "replctl drbd revert r0" "still attached and mounted"
serves /dev/nbd0
# DRBD stays up on pbx-b, and would overwrite the disk of pbx-a if a step allowed it.
for point in "${back_points[@]}"; do
    interrupt "$([ "$point" = "after drbdmeta*restore-md" ] && echo power || echo kill)" "$point" "$back"
done
on pbx-a "$back && systemctl is-enabled drbd.service && mountpoint /srv/spool && $back"
serves /dev/drbd0
refuses pbx-a "repld" "does not exist"
refuses pbx-a "replctl drbd revert r0" "does not have adopted disks"
wait_for 60 "DRBD has copied the disk" is_synced
on pbx-a "systemctl stop -- calls && umount /srv/spool /srv/pbx && drbdadm secondary r0 && drbdadm disconnect r0"
same_bytes "$T/pbx-a/disk" "$T/pbx-b/disk"
say "back on DRBD, with a kill or a power cut after each step, and the later writes on both disks"

# Test the individual steps, and a host that serves from DRBD after the switch.
refuses pbx-a "replctl drbd adopt r0" "not connected"
on pbx-a "drbdadm connect r0"
wait_for 60 "DRBD has reconnected" is_synced
on pbx-a "mkdir -p /etc/udev/rules.d && echo 'KERNEL==\"ubda\", ENV{ID_SERIAL}=\"disk\"' > /etc/udev/rules.d/59-serial.rules &&
    /lib/systemd/systemd-udevd --daemon > /dev/null 2>&1 && udevadm trigger --settle /dev/ubda"
on pbx-a "replctl drbd adopt r0 && test -e /dev/replicator-stores/ubda"
on pbx-a "replctl drbd revert r0 && test ! -e /dev/replicator-stores/ubda && ! ls /etc/udev/rules.d/*replicator*"
on pbx-a "udevadm control --exit && rm -r /run/udev && drbdadm secondary r0"
wait_for 60 "DRBD has copied the disk again" is_synced
say "an adopted disk is hidden from udev until it goes back"
on pbx-a "replctl drbd adopt r0 --start && replctl drbd adopt r0 --start && replctl attach --block-size 512 data /dev/nbd0 &&
    dd if=/dev/nbd0 of=/mnt/share/image bs=1M iflag=direct status=none && mount /dev/nbd0 /srv/pbx && systemctl start -- calls"
same_bytes "$T/pbx-a/share/image" "$T/pbx-b/disk"
serves /dev/nbd0
on pbx-b "drbdadm primary r0 && mount /dev/drbd0 /srv/pbx && touch /srv/pbx/elsewhere && umount /srv/pbx && drbdadm secondary r0"
join=$(step "$steps" "New writes have one copy")
refuses pbx-b "echo r0 | $join" "DRBD has served from /dev/ubdb since the switch"
refuses pbx-b "$join --discard-writes" "as one line on stdin"
on pbx-b "echo r0 | $join --discard-writes && $join && ! systemctl is-enabled drbd.service"
wait_for 10 "the status of the host that has joined" shows pbx-b "drbd finish r0"
kill -STOP "$witness_pid"
wait_for 60 "the witness is missed" try pbx-a "replctl drbd finish r0 --dry-run 2>&1 | grep -q 'pbx-w is not connected'"
refuses pbx-a "replctl drbd finish r0" "there is a second copy, but pbx-w is not connected"
kill -CONT "$witness_pid"
wait_for 60 "the witness is back" try pbx-a "replctl drbd finish r0 --dry-run | grep -q 'admit pbx-w'"
on pbx-a "$(step "$steps" "Finally") && $(step "$steps" "Finally")"
wait_for 60 "the cluster is healthy" try pbx-a "replctl status --all | grep -q '^pbx is ok'"
refuses pbx-a "$back" "pbx-b has joined"
on pbx-a "systemctl stop -- calls && umount /srv/pbx && replctl detach /dev/nbd0 && replctl suspend-io --timeout 60"
same_bytes "$T/pbx-a/disk" "$T/pbx-b/disk"
refuses pbx-a "systemctl disable --now repld@pbx && replctl drbd revert r0" "pbx-b has joined"
on pbx-a "replctl dump > /dev/null"
refuses pbx-a "echo pbx-a | replctl create --wipe && replctl drbd revert r0" "does not have adopted disks"
power_off pbx-a
on pbx-b "replctl promote --timeout 60 && modprobe nbd && replctl attach --take-over data /dev/nbd0 &&
    xfs_repair -n /dev/nbd0 && mount /dev/nbd0 /srv/pbx"
has_all_calls pbx-b
say "pbx-b has joined with equal bytes, and serves all $(acknowledged) records without pbx-a"
