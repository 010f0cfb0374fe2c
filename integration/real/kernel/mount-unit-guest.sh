#!/bin/bash
# The guest of mount-unit.sh.
. "$(dirname "$0")/guest-systemd.sh"

unit=replicator-attach@nbd0
main_pid() { systemctl show -P MainPID "$1"; }
writes() { dd if=/dev/zero of=/srv/pbx/file bs=4k count=1 conv=fsync status=none; }
is_inactive() { [ "$(systemctl show -P ActiveState $unit)" = inactive ]; }
# holds FORMER: whether the unit runs with another pid than FORMER, and the device is connected
holds() { [ "$(systemctl is-active $unit)" = active ] && [ "$(main_pid $unit)" != "$1" ] && replctl attach --check data /dev/nbd0; }
mounted() {
    within 60 replctl promote
    must replctl attach --timeout 120 data /dev/nbd0
    must mount -o _netdev /dev/nbd0 /srv/pbx
    must writes
    within 30 settled pbx-a
}
# broken WHAT: checks that the device has failed, and that its unit has ended
broken() {
    ! writes || fail "$1: the device takes writes"
    within 10 is_inactive
    must umount /srv/pbx
    must replctl detach --timeout 60 /dev/nbd0
}
# next_repld CONDITION: the installed repld exits at once if the condition holds
next_repld() {
    printf '#!/bin/bash\n! %s || exit 1\nexec /usr/sbin/real/repld "$@"\n' "$1" > /usr/sbin/repld.new
    chmod 755 /usr/sbin/repld.new
    mv /usr/sbin/repld.new /usr/sbin/repld
}

make_hosts
page pbx-a 1
must sed -f $share/resize $share/block-2 > /etc/replicator/pbx.toml
must replctl certs new
must systemd-analyze verify $unit.service
for n in pbx-b pbx-c; do
    page $n 3 1
    by_hand $n
done
page pbx-a 3
for n in pbx-b pbx-c; do within 30 is $n 's["node"]' $n; done
page pbx-a 4
holds none || fail "attach has not started $unit"
! journalctl -b -u $unit | grep 'the holder cannot' >&2 || fail "the unit lacks a capability"

held=$(main_pid $unit)
must systemctl reload $unit
must writes
within 10 holds none
[ "$(main_pid $unit)" = "$held" ] || fail "the reload has ended the process"
for how in "kill -s KILL" "kill -s TERM" restart; do
    held=$(main_pid $unit)
    # shellcheck disable=SC2086
    must systemctl $how $unit
    must writes
    within 30 holds "$held"
done
say "the device survives a reload, a kill and a restart of its unit"

must systemctl restart repld@pbx
within 60 replctl promote
must writes
within 30 settled pbx-a
within 30 replctl restart
must writes
say "the mount survives systemctl restart with a promotion, and replctl restart"

must umount /srv/pbx
must replctl detach /dev/nbd0
within 10 is_inactive
say "detach ends the unit"

mkdir -p /etc/systemd/system/repld@pbx.service.d /usr/sbin/real
printf '[Service]\nExecStopPost=+-/usr/sbin/replctl detach --force --timeout 1 /dev/nbd0\n' > /etc/systemd/system/repld@pbx.service.d/pbx.conf
must systemctl daemon-reload
mounted
must systemctl kill -s KILL repld@pbx
broken "after a crash"
say "ExecStopPost= fails the device after a crash"

# The new program dies in the process of the old one, and works when systemd starts it again.
mounted
cp /usr/sbin/repld /usr/sbin/real/
next_repld "[ \$\$ = $(main_pid repld@pbx) ]"
replctl restart --only repld --reservation 120
must writes
journalctl -b -u repld@pbx | grep -q 'stays attached' || within 10 eval 'journalctl -b | grep -q "stays attached"'
say "ExecStopPost= leaves the device alone while a restart goes on"

# Repeat that with a new program that also fails when systemd starts it.
install /usr/sbin/real/repld /usr/sbin/repld
must umount /srv/pbx
must systemctl restart repld@pbx
mounted
# shellcheck disable=SC2016
next_repld '[ $PPID = 1 ]'
replctl restart --only repld --reservation 10 && fail "the restart has succeeded"
broken "after a failed restart"
say "the device fails when that restart's reservation has run out"

# A program hangs on a device without a Primary, and the host shuts down.
install /usr/sbin/real/repld /usr/sbin/repld
rm -r /etc/systemd/system/repld@pbx.service.d
must systemctl daemon-reload
must systemctl restart repld@pbx
mounted
must replctl demote --force
must systemd-run -q -u caller -p RequiresMountsFor=/srv/pbx -p TimeoutStopSec=infinity \
    dd if=/dev/zero of=/srv/pbx/file bs=4k count=1 conv=fsync
within 10 eval 'ps -o stat= -p "$(main_pid caller)" | grep -q D'
# systemd stops this script last, and the hanging program has no stop timeout. So SIGTERM arrives
# only if the holder has failed the device.
passed() {
    journalctl -b -u $unit | grep -q 'the host is shutting down' || fail "the holder has not failed the device"
    say "a shutdown fails the device that it waits for"
    touch $share/passed
    off
}
trap passed TERM
systemctl poweroff --no-block
within 60 false
