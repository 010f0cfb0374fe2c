#!/bin/bash
# Hosts with real DRBD 9 follow docs/guides/from-drbd.md, and the steps that the commands print.
#
#   nine.sh [--list | NAME...]   all walks, or only the named ones; each has its own guests
#
#   three        three disks: the way back, with and without a host that has joined, and the whole move
#   lost         three disks: "If a host is lost", with either copy kept
#   tiebreaker   two disks and a diskless host: the way back, a lost host, and the whole move
#   five         five disks: the way back after a split brain, and the whole move
#   bitmap       metadata of another geometry; needs DRBD 9.3 and drbd-utils 9.33
#
# nine-site.sh explains DRBD9_MODULES and DRBD9_UTILS.
. "$(dirname "$0")/../lib.sh"
walks="three lost tiebreaker five bitmap"
check_names "$walks" "$@"
if [ -z "${WALK:-}" ]; then
    [ $# != 0 ] || mapfile -t all < <("$0" --list)
    for walk in "$@" "${all[@]}"; do WALK=$walk "$0" || exit; done
    exit 0
fi
. "$here/drbd/nine-site.sh"
back="replctl drbd switch-back r0"

# switch_over: step 3 of the guide. The old copies must not serve, even before their own step.
switch_over() {
    local n
    accepted pbx-a "replctl drbd switch r0 --service calls"
    cp "$T/said.log" "$T/switch.log"
    serves /dev/nbd0
    status_has pbx-a "" "DRBD still runs on pbx-b" || die "the status does not name the old copies"
    for n in $others; do
        ! on "$n" "mount /dev/drbd0 /srv/pbx || drbdadm primary r0" > /dev/null || die "$n can serve its old copy"
        status_has "$n" "" "drbdadm down r0" "systemctl disable $boot_unit" || die "the status on $n after the switch"
    done
    on_each "$others" "$(step "$T/switch.log" "Now on every other host (${others// /, })")"
    on_each "${names[*]}" "! systemctl is-enabled $boot_unit"
    ! status_has pbx-a "" "DRBD still runs" || die "the status names a DRBD that is down"
}
go_back() {
    accepted pbx-a "$back"
    cp "$T/said.log" "$T/back.log"
    serves /dev/drbd0
}
# check_as_before PRIMARY: checks that DRBD has all copies and starts at boot, and that an unmount lets
# each other disk host mount. Leaves the service running on pbx-a.
check_as_before() {
    local n
    await_copies
    on_each "${names[*]}" "systemctl is-enabled $boot_unit"
    status_has pbx-b "" "there are ${#with_disk[@]} copies" || die "the status after the way back"
    run "$1" "systemctl stop -- calls && umount /srv/pbx"
    for n in "${with_disk[@]:1}"; do
        # DRBD may read from a peer, so compare the disks themselves.
        cmp -n "$(on pbx-a "cat /sys/block/drbd0/size" | awk '{ print $1 * 512 }')" "$T/pbx-a/disk" "$T/$n/disk" || die "the disk of $n differs"
    done
    run pbx-b "mount /dev/drbd0 /srv/pbx && [ ! -e /srv/pbx/unwanted ]"
    has_all_calls pbx-b
    run pbx-b "umount /srv/pbx"
    run pbx-a "mount /dev/drbd0 /srv/pbx && systemctl start -- calls"
    serves /dev/drbd0
}
join_on() { on_each "$*" "echo r0 | replctl drbd join r0 --start"; }
# finish_move: finishes, and checks that the last disk host has all writes without pbx-a
finish_move() {
    wait_for 30 "all hosts are connected" on pbx-a "! replctl drbd finish r0 --dry-run 2>&1 | grep -q 'not connected'"
    run pbx-a "replctl drbd finish r0"
    wait_for 60 "the cluster is healthy" on pbx-a "replctl status --all | grep -q '^pbx is ok'"
    power_off pbx-a
    run "${with_disk[-1]}" "replctl promote --timeout 60 && modprobe nbd && replctl attach --take-over data /dev/nbd0 && mount /dev/nbd0 /srv/pbx"
    has_all_calls "${with_disk[-1]}"
    say "finished: ${with_disk[-1]} serves all $(acknowledged) records without pbx-a"
}
# serve_old_copy FILE: after the loss of pbx-a, pbx-b serves the data of the switch, with all hosts that are left.
serve_old_copy() {
    accepted pbx-b "echo r0 | $back --without-new-writes"
    cp "$T/said.log" "$T/lost.log"
    run pbx-b "mount /dev/drbd0 /srv/pbx && touch /srv/pbx/$1 && sync"
    ((${#with_disk[@]} == 2)) ||
        refused pbx-c "If any host has run switch-back or has mounted DRBD since the switch, leave DRBD running" "echo r0 | $back --without-new-writes"
    on_each "${names[*]:2}" "$(step "$T/lost.log" "On every other host")"
    wait_for 30 "the hosts that are left have the data" status_has pbx-b "" "not connected to pbx-a, so there (is one|are $((${#with_disk[@]} - 1))) cop"
    ((${#with_disk[@]} == 2)) || wait_for 30 "all copies are current" status_has pbx-b "" "there are $((${#with_disk[@]} - 1)) copies"
}
# keep_new_writes: pbx-a returns while pbx-b serves, and goes back to DRBD with its own writes
keep_new_writes() {
    local n
    power_on pbx-a
    wait_for 20 "the returned host names both cases" status_has pbx-a --all "both sides have writes" "drbd switch r0.*drbd discard r0 --discard-writes"
    ! grep -q 'replctl promote' "$T/status.log" || die "the status of the returned host advises a promotion"
    refused pbx-a "If a host is lost" "replctl drbd switch r0 --dry-run"
    refused pbx-a "DRBD runs on pbx-b" "drbdadm down r0 && replctl drbd switch r0 --dry-run"
    refused pbx-a "DRBD runs on pbx-b" "$back"
    ((${#with_disk[@]} == 2)) || refused pbx-c "same data as DRBD's Primary pbx-b" "echo r0 | replctl drbd discard r0 --discard-writes"
    run pbx-b "umount /srv/pbx"
    on_each "$others" "drbdadm down r0"
    for n in "${with_disk[@]:1}"; do
        status_has "$n" "" "both sides have writes" && ! grep -q 'drbd join' "$T/status.log" || die "the status on $n, whose copy has served"
    done
    go_back
    on_each "$others" "$(step "$T/back.log" "On every other host")"
    wait_for 30 "DRBD has refused the copies" status_has pbx-a "" "there is one copy" "drbd discard r0 --discard-writes"
    for n in "${with_disk[@]:1}"; do
        # The other standbys keep running, and offer the unwanted writes.
        refused "$n" "add --discard-writes" "echo r0 | replctl drbd discard r0"
        run "$n" "drbdadm down r0"
        run pbx-a "drbdadm adjust r0"
        run "$n" "echo r0 | replctl drbd discard r0 --discard-writes"
    done
    on_each "${names[*]}" "drbdadm adjust r0"
    check_as_before pbx-a
    say "pbx-a has returned, and no host has the discarded writes"
}
# keep_old_copy: pbx-a returns while pbx-b serves, and gives its writes up
keep_old_copy() {
    power_on pbx-a
    run pbx-a "echo r0 | $(step "$T/lost.log" "If the lost host returns")"
    run pbx-b "$(step "$T/lost.log" "Then on this host") && test -e /srv/pbx/wanted"
    # The service continues after the last record of the old copy.
    on pbx-b "cat /srv/pbx/calls" > "$T/pbx-a/share/acknowledged"
    check_as_before pbx-b
    run pbx-a "test -e /srv/pbx/wanted"
    say "pbx-b has served, and pbx-a has returned to DRBD"
}
way_back() {
    go_back
    on_each "$others" "$(step "$T/back.log" "On every other host")"
    run pbx-a "$(step "$T/back.log" "Then on this host")"
    check_as_before pbx-a
    say "back on DRBD as it was, with all writes"
}

walk_three() {
    start_site 3 0 drbd@r0.target
    refused pbx-a "DRBD is as it was before" "unshare -m sleep 600 & sleep 0.2; replctl drbd switch r0 --service calls; code=\$?; kill \$!; exit \$code"
    for point in "after drbdadm disconnect" "after drbdadm down"; do
        interrupt kill "$point" "replctl drbd switch r0 --service calls"
        run pbx-a "$back"
        check_as_before pbx-a
    done
    say "a failed or interrupted switch is undone"
    interrupt kill "before drbdadm primary" "replctl drbd switch r0 --service calls"
    status_has pbx-b "" "no Primary" && ! grep -q 'drbd switch' "$T/status.log" || die "the status offers a second switch"
    refused pbx-b "DRBD is not Primary on this host" "replctl drbd switch r0 --service calls"
    run pbx-b "replctl drbd switch r0"
    wait_for 10 "the first host follows the second switch" status_has pbx-a "" "on pbx-a.*drbd join r0"
    refused pbx-a "pbx-b has already adopted" "$back"
    run pbx-b "$back"
    on_each "${names[*]}" "drbdadm adjust r0"
    await_copies
    run pbx-a "$back"
    check_as_before pbx-a
    say "an interrupted switch gives way to that of another host"
    interrupt kill "after drbdadm disconnect" "replctl drbd switch r0 --service calls"
    switch_over
    way_back

    switch_over
    join_on pbx-b
    go_back
    wait_for 10 "the status names each host's step" status_has pbx-a "" "one copy" "on pbx-c.*drbdadm adjust r0.*on pbx-b.*drbd discard r0"
    run pbx-c "$(step "$T/back.log" "On every other host")"
    wait_for 30 "the status counts the second copy" status_has pbx-c "" "2 copies" "on pbx-b.*drbd discard r0"
    run pbx-b "echo r0 | $(step "$T/back.log" "Instead, on a host")"
    check_as_before pbx-a
    say "back on DRBD after one host had joined"

    switch_over
    join_on pbx-b
    wait_for 10 "the status of the host that has joined" status_has pbx-b "" "one copy" "on pbx-c.*drbd join r0.*drbd finish r0"
    refused pbx-a "there is a second copy, but pbx-c is not connected" "replctl drbd finish r0"
    for n in pbx-{a,b,c}; do
        [ $n = pbx-b ] || wait_for 10 "the status on $n has the third host" status_has $n "" "2 copies" "on pbx-c.*drbd join r0.*drbd finish r0"
    done
    join_on pbx-c
    wait_for 10 "the status of the last host" status_has pbx-c "" "2 copies" "drbd finish r0"
    finish_move
}

walk_lost() {
    start_site 3 0 drbd.service
    switch_over
    run pbx-c "drbdadm up r0"
    power_off pbx-a
    refused pbx-b "drbdadm down r0\` on pbx-c" "echo r0 | $back --without-new-writes"
    run pbx-c "drbdadm down r0"
    serve_old_copy unwanted
    keep_new_writes

    switch_over
    join_on pbx-b
    power_off pbx-a
    serve_old_copy wanted
    keep_old_copy

    # The writes of the switch are kept, and the hosts that have served join instead.
    switch_over
    power_off pbx-a
    serve_old_copy unwanted
    power_on pbx-a
    run pbx-b "umount /srv/pbx"
    on_each "$others" "drbdadm down r0"
    run pbx-a "replctl drbd switch r0"
    for n in pbx-b pbx-c; do
        refused $n "add --discard-writes" "echo r0 | replctl drbd join r0 --start"
        run $n "echo r0 | replctl drbd join r0 --start --discard-writes"
    done
    finish_move
    run pbx-c "[ ! -e /srv/pbx/unwanted ]"
}

walk_tiebreaker() {
    start_site 2 1 drbd.service
    switch_over
    run pbx-c "$(step "$steps" "On pbx-c:")"
    status_has pbx-c "" "drbd join r0.*drbd finish r0" && ! grep -q 'replctl replace' "$T/status.log" || die "the status of the early witness"
    way_back
    for n in pbx-a pbx-c; do
        status_has $n "" "DRBD has the disks" "on pbx-c.*systemctl disable --now repld@pbx" || die "the status on $n forgets the witness"
    done
    status_has pbx-c --all "DRBD has the disks" && ! grep -q 'nobody serves' "$T/status.log" || die "the witness reports an outage"
    run pbx-c "$(step "$T/back.log" "If the witness runs on pbx-c")"
    switch_over
    power_off pbx-a
    serve_old_copy unwanted
    keep_new_writes
    switch_over
    power_off pbx-a
    serve_old_copy wanted
    keep_old_copy
    switch_over
    join_on pbx-b
    refused pbx-a "there is a second copy, but pbx-c is not connected" "replctl drbd finish r0"
    wait_for 10 "the admitted host reports the move" status_has pbx-b "" "pbx-b is admitted, but another node is not"
    refused pbx-b "not all nodes are admitted" "replctl drbd finish r0"
    refused pbx-b "see recovery.md" "$back"
    run pbx-c "replctl create --wipe && systemctl enable --now repld@pbx"
    finish_move
}

walk_five() {
    start_site 5 0 drbd.service
    switch_over
    power_off pbx-a
    serve_old_copy unwanted
    keep_new_writes
    switch_over
    join_on pbx-b pbx-c
    refused pbx-a "there are 3 copies, but pbx-d is not connected" "replctl drbd finish r0"
    grep -q 'pbx-e is not connected' "$T/refused.log" || die "finish does not name each absent host"
    refused pbx-a "pbx-b, pbx-c have joined" "$back"
    join_on pbx-d pbx-e
    finish_move
}

geometry_of() { on "$1" "drbdmeta --force 0 v09 /dev/ubda internal dump-md 2> /dev/null | grep -E '^(max-peers|# .._offset|la-size|bm-byte|al-stripe)'"; }
walk_bitmap() {
    local before n
    if ! grep -qa bitmap-block-size "${DRBD9_UTILS:-/usr/sbin}/drbdmeta" || [[ $(modinfo -F version "$DRBD9_MODULES/drbd.ko") == 9.[012].* ]]; then
        skip_check "a larger bitmap block needs DRBD 9.3 and drbd-utils 9.33"
        return
    fi
    MIB=96 start_site 3 0 drbd.service --bitmap-block-size=64k --max-peers=7 --al-stripes=2
    before=$(geometry_of pbx-a)
    switch_over
    # An older drbdmeta does not know the option. The service must keep running.
    refused pbx-a "bitmap-block-size" "mkdir /run/old && printf '#!/bin/sh\ncase \$* in *bitmap-block*) echo \"unknown: \$*\"; exit 20 ;; esac; exec /run/bin/drbdmeta \"\$@\"' > /run/old/drbdmeta &&
        chmod 755 /run/old/drbdmeta && PATH=/run/old:\$PATH $back"
    grep -q 'nothing was changed' "$T/refused.log" || die "the refusal comes too late"
    join_on pbx-b
    go_back
    run pbx-c "$(step "$T/back.log" "On every other host")"
    run pbx-b "echo r0 | $(step "$T/back.log" "Instead, on a host")"
    check_as_before pbx-a
    for n in "${names[@]}"; do [ "$(geometry_of "$n")" = "$before" ] || die "$n has another geometry: $(geometry_of "$n")"; done
    say "back on DRBD with the same geometry on each host"
}

"walk_$WALK"
