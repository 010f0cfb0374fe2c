#!/bin/bash
# PID 1 of the guest of points.sh.
. "$(dirname "$0")/../guest-nodes.sh"

for module in loop fuse dm-mod; do
    find "/usr/lib/uml/modules/$(uname -r)" -name $module.ko -exec insmod {} \;
done
/lib/systemd/systemd-udevd > /run/udevd.log 2>&1 &
within 30 udevadm control --ping
udevadm monitor --udev --property --subsystem-match=block > /run/events.log &

MORE_CONFIG=$'[undo]\nsize = "256MiB"' cluster ext4=32MiB xfs=320MiB
replctl() { ctl pbx-a "$@"; }
# linked DEVICE: whether all links by UUID and label lead to the device. "" means that none exist.
linked() {
    must udevadm settle
    [ "$(find /dev/disk -type l \( -path '*/by-uuid/*' -o -path '*/by-label/*' \) -printf '%l\n' | sort -u)" = "${1:+../../$1}" ]
}
writes_exceed() { [ "$(wc -l < /run/synced)" -gt "$1" ]; }
is_after() { [ "$EPOCHSECONDS" -gt "$1" ]; }
# follow N VOLUME: runs a block of the guide, with the mount line that attach prints
follow() {
    local command
    sed -n "s/\bdata\b/$2/; s|/srv/pbx|/mnt/$2|; s/^pbx-a# //p" "$share/block-undo-$1" > /run/commands
    while read -r -u 3 command; do
        [[ $command != mount* ]] || command=$(grep '^ *mount ' /run/said.log) || fail "attach prints no mount line"
        eval "$command" > /run/said.log 2>&1 || fail "$command: $(cat /run/said.log)"
    done 3< /run/commands
}

mkdir /run/monitor
for n in 1 2 3; do head -c 100K /dev/urandom > /run/monitor/$n.wav; done
for kind in ext4 xfs; do
    does 0 pbx-a attach --timeout 120 $kind /dev/nbd0
    must mkfs.$kind -q -L pbx /dev/nbd0
    # udev misses a mkfs that ends while it still handles the attach.
    must udevadm trigger --action=change /dev/nbd0
    within 30 linked nbd0
    must mount /dev/nbd0 /mnt/$kind
    must cp -r /run/monitor /mnt/$kind/
    rm -f /run/stop
    : > /run/synced
    /usr/bin/python3 -S $share/mount-writer.py write /mnt/$kind /run/synced /run/stop &
    writing=$!
    within 60 writes_exceed 0
    does 0 pbx-a mark "with recordings on $kind"
    within 10 is_after "$EPOCHSECONDS"
    # In this zone, it is 10:15 now.
    zone=$(date -u -d "@$((EPOCHSECONDS - 36900))" +PBX%T)
    must rm -r /mnt/$kind/monitor
    does 0 pbx-a mark "without recordings on $kind"

    TZ=$zone follow 1 $kind
    must diff -r /run/monitor /mnt/$kind/monitor
    within 60 writes_exceed "$(wc -l < /run/synced)"
    touch /run/stop
    must wait $writing
    within 30 linked nbd0
    say "$kind: the directory is back, beside $(wc -l < /run/synced) synced writes"

    must umount /mnt/$kind
    does 0 pbx-a detach --timeout 120 /dev/nbd0
    must udevadm trigger --action=change /dev/nbd0 /dev/nbd1
    within 30 linked ""
    follow 3 $kind
done

does 0 pbx-b attach --timeout 120 ext4 /run/old --at "with recordings on ext4"
does 0 pbx-a attach ext4 /dev/nbd1 --at "with recordings on ext4"
must dmsetup create old --table "0 65536 linear /dev/nbd1 0"
must test -L /dev/mapper/old
must linked ""
must dmsetup remove --retry old
does 0 pbx-b detach --timeout 120 /run/old
# Without the first rule, this is an event that began before the device became a point.
must rm /run/udev/rules.d/12-replicator-point.rules
must udevadm control --reload
must udevadm trigger --action=change /dev/nbd1
must linked ""
named=$(awk -v RS= '/by-(uuid|label)/' /run/events.log | grep ^DEVNAME= | sort -u)
[ "$named" = DEVNAME=/dev/nbd0 ] || fail "udev has made links for: $named"
say "udev has never linked a point, its loop device or a mapping on it"

must mount /dev/nbd1 /mnt/old-ext4
must kill -KILL "$(pgrep -f 'replctl serve-point')"
must umount /mnt/old-ext4
does 0 pbx-a detach --timeout 120 /dev/nbd1
must rmdir /run/replicator-points

does 0 pbx-a attach ext4 /dev/nbd1 --at "without recordings on ext4"
must mount /dev/nbd1 /mnt/old-ext4
must test ! -e /mnt/old-ext4/monitor
does 0 pbx-a attach --timeout 120 --take-over ext4 /dev/nbd1
must mount /dev/nbd1 /mnt/ext4
must diff -r /run/monitor /mnt/ext4/monitor
within 30 linked nbd1
must rmdir /run/replicator-points
say "detach cleans up after a killed server, and a failover takes its device from a point"
touch $share/passed
off
