#!/bin/bash
# Runs the four commands of docs/guides/undo.md on ext4 and XFS under write load, with the kernel's
# NBD client in a User-mode Linux guest. udev runs there, and must never give a point a link.
. "$(dirname "$0")/../lib.sh"
. "$here/guest.sh"
need_root
need nbd-client nbdfuse mkfs.ext4 mkfs.xfs ip udevadm dmsetup blkid
need_systemd
need_guest
scratch

share_nodes
share=$T/share
blocks undo "Get a deleted directory back" undo
# The guest keeps the recordings in the root of each volume.
sed -i 's|/var/spool/asterisk||g' "$share/block-undo-1"
boot points 768M "$here/kernel/points-guest.sh" "ubda=$T/disk"
until_halted 1200
