#!/bin/bash
# Tests the cases in which a device must not reconnect, and that it does reconnect under memory
# pressure. Uses the kernel's NBD client in a User-mode Linux guest.
. "$(dirname "$0")/../lib.sh"
. "$here/guest.sh"
need_root
need nbd-client nbdcopy mkfs.ext4 ip nsenter
need_guest
scratch

share_nodes
# The nodes and the holder take about 410 MiB, and the memory test needs 208 MiB more.
boot mount-rules 704M "$here/kernel/mount-rules-guest.sh" "ubda=$T/disk"
until_halted 1200
