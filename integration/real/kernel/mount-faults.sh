#!/bin/bash
# Tests the mount faults that depend on the kernel's version or can hang a host. Uses the kernel's
# NBD client in a User-mode Linux guest. LINUX chooses the kernel: see guest-kernel.sh. Arguments
# name the parts of mount-faults-guest.sh to run; the default is all.
. "$(dirname "$0")/../lib.sh"
. "$here/guest.sh"
need_root
need nbd-client ip losetup mkfs.ext4 e2fsck mkfs.xfs xfs_io
need_guest
scratch

share_nodes
echo "$*" > "$T/share/parts"
boot mount-faults 640M "$here/kernel/mount-faults-guest.sh" "ubda=$T/disk"
until_halted 900
