#!/bin/bash
# Runs three sections of the guides exactly as printed: "Three hosts" in install.md, moving the
# service in operate.md, and "Copy an existing disk in" in clients.md. Also tests repld's unit under
# systemd. Each host is a mount and host name namespace with its own disk, in one User-mode Linux
# guest.
. "$(dirname "$0")/../lib.sh"
. "$here/guest.sh"
need_root
need nbd-client mkfs.ext4 debugfs modprobe ip nsenter sha256sum nbdcopy qemu-img losetup awk
need_systemd
need_guest
scratch

share_hosts "$here/guides/hosts-guest.sh"
boot_hosts hosts
until_halted 600

# After the shutdown, the store of pbx-a must be a cleanly unmounted file system with the last
# write.
debugfs -R "dump pbx/data.img $T/data.img" "$T/pbx-a.disk" 2> /dev/null
debugfs -R "dump last $T/last" "$T/data.img" 2> /dev/null
[ "$(sha256sum < "$T/last")" = "$(sed -n 's, \./last$, -,p' "$share/sums")" ] || guest_failed "what was written last is not in the store"
e2fsck -fn "$T/data.img" > "$T/fsck" 2>&1 || guest_failed "the store is no clean ext4: $(cat "$T/fsck")"
say "it was unmounted before its disk went away: all is there, ext4 is clean"
