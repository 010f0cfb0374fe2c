#!/bin/bash
# Tests the move of three hosts from real DRBD 9 under the real drbd-reactor and systemd. The cluster
# switches, reboots, goes back, switches again, and fails over with auto-failover. systemd escapes the
# hyphen in the resource's name.
#
#   DRBD_REACTOR   a folder with drbd-reactor, drbd-reactorctl and drbd-reactor.service
#
# nine-hosts.sh has the variables that name DRBD.
. "$(dirname "$0")/../lib.sh"
[ -x "${DRBD_REACTOR:-/nonexistent}/drbd-reactor" ] || skip "DRBD_REACTOR names no folder with drbd-reactor"
. "$here/drbd/nine-hosts.sh"

cp "$DRBD_REACTOR"/drbd-reactor{,ctl} "$files/usr/sbin/" && cp "$DRBD_REACTOR/drbd-reactor.service" "$files/usr/lib/systemd/system/" ||
    die "DRBD_REACTOR is incomplete"
mkdir "$files/etc/drbd-reactor.d"
printf 'snippets = "/etc/drbd-reactor.d"\n[[log]]\n' > "$files/etc/drbd-reactor.toml"
printf '[[promoter]]\n[promoter.resources.pbx-data]\nstart = ["srv-pbx.mount", "calls.service"]\n' > "$files/etc/drbd-reactor.d/pbx.toml"
printf '[Mount]\nWhat=/dev/drbd0\nWhere=/srv/pbx\nType=xfs\n' > "$files/etc/systemd/system/srv-pbx.mount"

active=pbx-a others=(pbx-b pbx-c)
# advised FILE START: prints the first command in backquotes that starts with this pattern
advised() { grep -oP -m 1 "\`\\K$2[^\`]*(?=\`)" "$1" | grep -m 1 . || die "${1##*/} does not advise $2"; }
# Prints the state that the way back must restore on each host.
reactor_state() {
    local n
    for n in "${names[@]}"; do
        on "$n" "drbdadm role pbx-data; drbdsetup show pbx-data; ls /etc/drbd-reactor.d /etc/systemd/system/*.wants; cat /run/systemd/system/*/reactor*.conf
            systemctl is-active 'drbd-services@pbx\\x2ddata.target' 'drbd-promote@pbx\\x2ddata' calls repld@pbx"
    done
}

start_drbd pbx-data "auto-promote no; on-no-quorum io-error; on-no-data-accessible io-error; on-suspended-primary-outdated force-secondary;"
run pbx-a "systemctl enable --now drbd-reactor"
writes_on pbx-a /dev/drbd0
for n in "${others[@]}"; do run "$n" "systemctl enable --now drbd-reactor"; done
reactor_state > "$T/before"
prepare_move pbx-a
say "drbd-reactor serves from DRBD $(drbd_version)"

switch="$(step "$steps" "The switch") --service calls"
# leave_reactor HOST...: follows the refusal of the dry run on those hosts
leave_reactor() {
    local n disable remove before
    before=$(on "$active" "systemctl show --property=InvocationID calls")
    refused "$active" "drbd-reactor runs the service of pbx-data" "$switch --dry-run"
    disable=$(advised "$T/refused.log" drbd-reactorctl) && remove=$(advised "$T/refused.log" '\(cd') || exit
    for n in "$@"; do run "$n" "$disable"; done
    refused "$active" "drop-ins" "$switch"
    for n in "$@"; do run "$n" "$remove"; done
    writes_on "$active" /dev/drbd0
    [ "$(on "$active" "systemctl show --property=InvocationID calls")" = "$before" ] || die "the advice has restarted the service"
}

# On the other hosts, the admin only stops the daemon. So it starts DRBD at the next boot, with a quorum.
for n in "${others[@]}"; do run "$n" "systemctl stop drbd-reactor"; done
leave_reactor pbx-a
run pbx-a "$switch"
writes_on pbx-a /dev/nbd0
old_copies "${others[@]}" > "$T/old"
say "switched"

shut_down "${others[@]}"
boot_up "${others[@]}"
wait_for 30 "the old copies have met" shows pbx-b "drbdsetup status pbx-data" 'pbx-c role:Secondary' 'peer-disk:'
for n in "${others[@]}"; do
    run "$n" "drbdsetup events2 --now pbx-data | grep 'resource.*role:Secondary.*may_promote:no'"
    refused "$n" "dependency job" "systemctl start 'drbd-services@pbx\\x2ddata.target'"
    shows "$n" "replctl status" drbd-reactor || die "the status on $n does not name drbd-reactor"
    refused "$n" "drbd-reactor runs the service" "echo pbx-data | $(step "$steps" "New writes have one copy")"
    disable=$(advised "$T/refused.log" drbd-reactorctl) && remove=$(advised "$T/refused.log" '\(cd') || exit
    run "$n" "$disable && $remove && $(step "$steps" "Then on every other host")"
done
writes_on pbx-a /dev/nbd0
old_copies "${others[@]}" | cmp - "$T/old" || die "an old copy has changed"
say "the promoters of the rebooted hosts do not serve their old copies"

accepted pbx-a "$(step "$steps" "Only to go back")"
cp "$T/said.log" "$T/back.log"
writes_on pbx-a /dev/drbd0
for n in "${others[@]}"; do run "$n" "$(step "$T/back.log" "On every other host")"; done
run pbx-a "$(step "$T/back.log" "Then on this host")"
await_drbd
run pbx-a "systemctl stop calls && umount /srv/pbx && $(advised "$T/back.log" "drbdadm secondary")"
run pbx-a "$(step "$T/back.log" "To hand the service to drbd-reactor")"
writes_on pbx-a /dev/drbd0
for n in "${others[@]}"; do run "$n" "$(step "$T/back.log" "To hand the service to drbd-reactor")"; done
is_as_before() { reactor_state | diff "$T/before" - > "$T/difference.log"; }
wait_for 12 "the cluster is as before" is_as_before
say "back under drbd-reactor"

run pbx-a "drbd-reactorctl evict pbx"
wait_for 60 "another host serves" has_other_writer pbx-a
active=$(writer)
writes_on "$active" /dev/drbd0
say "drbd-reactor has moved the service to $active, with every record"

mapfile -t others < <(printf '%s\n' "${names[@]}" | grep -vx "$active")
leave_reactor "${others[@]}" "$active"
run "$active" "$switch"
writes_on "$active" /dev/nbd0
for n in "${others[@]}"; do
    run "$n" "$(step "$steps" "Then on every other host")"
    run "$n" "echo pbx-data | $(step "$steps" "New writes have one copy")"
done
wait_for 30 "the joined hosts are connected" has_both_peers "$active"
run "$active" "$(step "$steps" "Finally")"
writes_on "$active" /dev/nbd0
say "switched again and finished"

# The target of failover.md takes the place of the promoter. Its mount unit replaces DRBD's.
share=$T/package
blocks units "The service as a systemd target" failover
blocks config "Set up automatic failover" failover
run "$active" "systemctl stop calls && umount /srv/pbx && replctl detach /dev/nbd0"
for n in "${names[@]}"; do
    sed s/asterisk/calls/ "$share/block-units-1" > "$T/$n/share/units"
    cp "$share/block-config-1" "$T/$n/share/failover.toml"
    run "$n" 'rm /etc/drbd.d/pbx-data.res && cat /mnt/share/failover.toml >> /etc/replicator/pbx.toml && cd /etc/systemd/system &&
        mkdir -p repld@pbx.service.d calls.service.d && awk "/^# / { file = \$2; next } { print > file }" /mnt/share/units && systemctl daemon-reload'
done
# The guests have no ssh for "adjust --all".
for n in "${names[@]}"; do run "$n" "replctl adjust"; done
for n in "${names[@]}"; do run "$n" "systemctl restart repld@pbx"; done
wait_for 30 "$active is promoted" try "$active" "replctl promote"
for n in "$active" "${others[@]}"; do run "$n" "systemctl enable --now replicator-failover@pbx"; done
writes_on "$active" /dev/nbd0
await_status "$active" "pbx is ok"
power_off "$active"
wait_for 60 "another host serves" has_other_writer "$active"
writes_on "$(writer)" /dev/nbd0
say "$(writer) serves every record after a power cut of $active"
