#!/bin/bash
# Tests that stores on block devices are hidden, in a User-mode Linux guest with systemd, udev, LVM
# and mdadm. The guest boots twice, and two of its disks swap their names in between.
. "$(dirname "$0")/../lib.sh"
. "$here/guest.sh"
need_root
need nbd-client mkfs.ext4 modprobe ip udevadm lvm mdadm sfdisk
need_systemd
need_guest
scratch

share_hosts "$here/kernel/hiding-guest.sh"
cp "$here"/../../tools/packaging/{show-stores,debian/replicator.prerm} "$share/"
# The guest derives a disk's serial number from its size.
for disk in system:1G data:32M other:33M pool:34M parts:96M nameless:35M; do truncate -s "${disk#*:}" "$T/${disk%:*}"; done
for disk in system other; do mkfs.ext4 -q -F -b 4096 -L $disk "$T/$disk" || die "mkfs.ext4"; done
printf '%s\n' 'label: gpt' 'size=20M, name=part' 'size=32M' 'size=32M' | sfdisk -q "$T/parts" || die "sfdisk"

for order in data:other other:data; do
    rm -f "$share"/{up,passed,progress}
    boot hiding 1G "$share/guest" "ubdac=$T/system" "ubdbc=$T/${order%:*}" "ubdcc=$T/${order#*:}" "ubddc=$T/pool" \
        "ubdec=$T/parts" "ubdfc=$T/nameless" selinux=0 systemd.show_status=false
    until_halted 1200
done
