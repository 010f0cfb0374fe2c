# shellcheck shell=bash disable=SC2154,SC2016
# A move is an umount and a mount. A refused or failed mount changes nothing.
run pbx-a '[ "$(readlink -f /dev/replicator/pbx/data)" = "$(findmnt -no SOURCE /srv/pbx)" ] && echo moved > /srv/pbx/file && mount /srv/pbx'
refused pbx-b "pbx-a has data in use" "mount /srv/pbx"
run pbx-a "replctl can-stop 2>&1 | grep 'the mount of /srv/pbx ends with this host, and nobody takes over'"
run pbx-a "mount -o remount,ro /srv/pbx && ! touch /srv/pbx/file && mount -o remount,rw /srv/pbx && touch /srv/pbx/file"
refused pbx-a "busy" "cd /srv/pbx && umount /srv/pbx"
run pbx-a "$(set_up_lines 2 3)"
is_released pbx-a || die "umount has left something behind"
wait_for 30 "the verdict advises the mount" on pbx-a "replctl status --all | grep -q 'mount /srv/pbx$'"

say "a failed and an interrupted mount"
refused pbx-b "mount.replicator:" "mount -o no-such-option /srv/pbx"
is_released pbx-b || die "a failed mount has left something behind"
for seconds in 0.05 0.1 0.2 0.4 0.8; do
    on pbx-b "timeout -s INT $seconds mount /srv/pbx; while pgrep -f '^[/a-z]*mount.replicator'; do sleep 0.1; done; umount /srv/pbx" >> "$T/commands.log" 2>&1 || :
    is_released pbx-b || die "a mount that was interrupted after $seconds s has left something behind"
done

say "options reach the file system, and a second mount shares the device"
run pbx-b "mount -o noatime /srv/pbx && findmnt -no OPTIONS /srv/pbx | grep noatime && grep moved /srv/pbx/file"
run pbx-b "mount -t replicator pbx/data /mnt && umount /srv/pbx && grep moved /mnt/file && umount /mnt"
is_released pbx-b || die "the last umount has left something behind"

say "a role that the admin has taken stays"
run pbx-c "replctl promote && mount /srv/pbx && umount /srv/pbx && replctl status --verbose | head -n 1 | grep Primary && replctl demote"

say "a device of nbd-client outlasts a mount of the helper"
run pbx-a "set -e; $(nbd_client_lines 1,2)"
run pbx-a "systemctl start nbd@nbd0 && until [ -e /dev/replicator/pbx/data ]; do sleep 0.1; done"
run pbx-a "mount /srv/pbx && umount /srv/pbx && nbd-client -c /dev/nbd0 && replctl detach /dev/nbd0 2>&1 | grep 'systemctl stop nbd@nbd0'"
run pbx-a "systemctl stop nbd@nbd0 && replctl demote && rm /etc/nbdtab"
is_released pbx-a || die "nbd-client has left something behind"

say "a unit pulls the mount in"
run pbx-a "printf '[Unit]\nRequiresMountsFor=/srv/pbx\n[Service]\nExecStart=/bin/sh -c \"exec sleep infinity >> /srv/pbx/open\"\n' > /etc/systemd/system/user.service &&
    systemctl daemon-reload && systemctl start user && systemctl stop srv-pbx.mount && ! systemctl is-active user"
is_released pbx-a || die "the mount unit has left something behind"
run pbx-a "systemctl start user && systemctl stop user"
