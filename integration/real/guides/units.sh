#!/bin/bash
# Tests failover without a cluster manager, the reset of a fenced host, and the watchdog. Uses the
# units of docs/guides/failover.md under systemd, in a User-mode Linux guest of three hosts. The
# guest is reset twice.
. "$(dirname "$0")/../lib.sh"
. "$here/guest.sh"
. "$here/guides/units-page.sh"
need_root
need nbd-client mkfs.ext4 debugfs modprobe ip nsenter nbdkit awk
need_systemd
need_guest
ls /usr/lib/uml/modules/*/kernel/drivers/watchdog/softdog.ko > /dev/null 2>&1 || skip "no softdog.ko for User-mode Linux"
scratch

share_hosts "$here/guides/units-guest.sh"
share_units

boot_hosts units
until_halted 900
grep -q 'sysrq: Resetting' "$T/guest.log" || guest_failed "reset-when-fenced is not what reset the host"
grep -q 'softdog: Initiating system reboot' "$T/guest.log" || guest_failed "softdog is not what reset the host"

# After the shutdown, the store of pbx-a must be a clean file system with every acknowledged call.
debugfs -R "dump pbx/data.img $T/data.img" "$T/pbx-a.disk" 2> /dev/null
debugfs -R "dump calls $T/calls" "$T/data.img" 2> /dev/null
[ "$(tail -n 1 "$T/calls")" = stopped ] || guest_failed "the service was not stopped before its disk: $(tail -n 1 "$T/calls")"
last=$(grep -v stopped "$T/calls" | tail -n 1)
[ "$last" -ge "$(tail -n 1 "$share/acked")" ] || guest_failed "call $(tail -n 1 "$share/acked") is not in the store, only $last"
e2fsck -fn "$T/data.img" > "$T/fsck" 2>&1 || guest_failed "the store is no clean ext4: $(cat "$T/fsck")"
say "stopped and unmounted before its disk went away: all $last calls are there, ext4 is clean"
