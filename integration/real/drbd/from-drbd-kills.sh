#!/bin/bash
# Interrupts the switch and the switch-back of a real DRBD 8.4 pair at every step. Each step gets a
# kill, and a power cut followed by a boot that starts DRBD. Then follows the guide's "If a host is
# lost". INTERRUPTIONS selects among "kill power lost".
. "$(dirname "$0")/../lib.sh"
. "$here/drbd/eight-site.sh"

run pbx-a "mount /dev/drbd0 /srv/pbx && systemctl start -- calls"
prepare
switch="replctl drbd switch r0 --service calls" back="replctl drbd switch-back r0"
on_drbd() {
    serves /dev/drbd0
    wait_for 60 "DRBD has copied the disk" is_synced
}
wanted() { [[ " ${INTERRUPTIONS:-kill power lost} " == *" $1 "* ]]; }

for how in kill power; do
    wanted $how || continue
    for i in "${!switch_points[@]}"; do
        # This point stands for the attach. A fresh switch already asks blockdev before it changes anything.
        [ "${switch_points[i]}" != "before blockdev" ] || interrupt kill "after systemctl enable --now" "$switch"
        interrupt $how "${switch_points[i]}" "$switch"
        run pbx-a "$switch"
        serves /dev/nbd0
        [ -z "${back_points[i]:-}" ] || interrupt $how "${back_points[i]}" "$back"
        run pbx-a "$back"
        on_drbd
        say "$how ${switch_points[i]}, and on the way back ${back_points[i]:-nowhere}"
    done
done
wanted lost || exit 0

for point in "after drbdadm down" "after drbdadm -- --force wipe-md" "before mount -t"; do
    interrupt kill "$point" "$switch"
    run pbx-a "$back"
    on_drbd
done
say "switch-back undoes an interrupted switch"

run pbx-a "replctl drbd switch r0 | grep 'stop calls'"
run pbx-b "echo r0 | replctl drbd join r0 --start"
refused pbx-b "pbx-a has not gone back" "echo r0 | replctl drbd discard r0"
accepted pbx-a "$back"
discard=$(step "$T/said.log" "Instead, on a host")
wait_for 10 "the status after the way back" status_has pbx-a "" "on pbx-b" "drbd discard r0"
refused pbx-b "DRBD runs on pbx-a" "echo r0 | $back --without-new-writes"
run pbx-b "echo r0 | $discard"
on_drbd
say "the way back after a join"

# The host of the switch returns while the other one is on its way back to the old copy.
run pbx-a "$switch"
run pbx-b "echo r0 | replctl drbd join r0 --start"
power_off pbx-a
refused pbx-b "the only way back" "echo r0 | replctl drbd discard r0"
on pbx-b "echo r0 | CUT='before drbdadm primary' HOW=kill PATH=/run/cut:\$PATH sh -c 'echo \$\$ > /run/victim && exec $back --without-new-writes'" > /dev/null || :
power_on pbx-a
run pbx-a "$switch"
refused pbx-b "pbx-a is back" "$back"
run pbx-b "echo r0 | replctl drbd join r0 --start --wipe --discard-writes"
serves /dev/nbd0
run pbx-a "$back"
run pbx-b "echo r0 | replctl drbd discard r0"
on_drbd
say "an interrupted way back to the old copy is given up when the lost host returns"

# The host that ran the switch is lost after the join. The other host serves its old copy, and keeps
# it.
run pbx-a "$switch && systemctl stop -- calls && touch /srv/pbx/after-the-switch && sync"
run pbx-b "echo r0 | replctl drbd join r0 --start"
power_off pbx-a
refused pbx-b "add --without-new-writes" "$back"
run pbx-b "echo r0 | $back --without-new-writes && mount /dev/drbd0 /srv/pbx && [ ! -e /srv/pbx/after-the-switch ] && touch /srv/pbx/from-b"
power_on pbx-a
refused pbx-a "add --discard-writes" "echo r0 | replctl drbd discard r0"
run pbx-a "echo r0 | replctl drbd discard r0 --discard-writes"
run pbx-b "drbdadm adjust r0 && umount /srv/pbx && drbdadm secondary r0"
wait_for 60 "DRBD has copied the disk" is_synced
run pbx-a "drbdadm primary r0 && mount /dev/drbd0 /srv/pbx && [ -e /srv/pbx/from-b ] && systemctl start -- calls"
on_drbd
say "lost after the join: pbx-b has served, and pbx-a has returned to DRBD"

# The host that ran the switch is lost before the join, and its writes are kept. DRBD must refuse to
# mix the two copies.
run pbx-a "$switch"
serves /dev/nbd0
power_off pbx-a
run pbx-b "echo r0 | $back --without-new-writes && mount /dev/drbd0 /srv/pbx && touch /srv/pbx/given-up && umount /srv/pbx && drbdadm secondary r0"
power_on pbx-a
run pbx-a "$switch"
refused pbx-b "add --discard-writes" "echo r0 | replctl drbd join r0 --start"
run pbx-a "$back"
serves /dev/drbd0
! is_synced || die "DRBD has overwritten the writes of pbx-b"
refused pbx-b "add --discard-writes" "echo r0 | replctl drbd discard r0"
run pbx-b "echo r0 | replctl drbd discard r0 --discard-writes"
run pbx-a "drbdadm adjust r0"
on_drbd
say "lost before the join: pbx-a has returned with all its writes"
