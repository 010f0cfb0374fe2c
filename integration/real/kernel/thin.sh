#!/bin/bash
# Tests that stores on thin storage stay thin and exact, and that no command fills a pool. Uses LVM's
# thin pools and the kernel's imitation of a SAN volume in a User-mode Linux guest.
. "$(dirname "$0")/../lib.sh"
. "$here/guest.sh"
need_root
need nbd-client mkfs.ext4 ip lvm modprobe blkdiscard
need_guest
scratch

share_nodes
# A pool that does not clear its chunks shows this old data.
head -c 320M /dev/zero | tr '\0' U > "$T/pools"
boot thin 768M "$here/kernel/thin-guest.sh" "ubda=$T/disk" "ubdb=$T/pools"
until_halted 900
