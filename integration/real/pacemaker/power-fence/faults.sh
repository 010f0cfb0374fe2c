# shellcheck shell=bash disable=SC2154
# Seeded faults. After each one the cluster becomes whole by itself, with every acknowledged line,
# and two hosts have never written at once. The first ten faults have each kind once.

# Both hosts want to fence, and the delay lets the one that serves win.
cut_all() {
    local before
    before=$(fences)
    cut_links "$1"
    wait_for 20 "a host is fenced" has_fenced '' "$before"
    wait_for 30 "$active continues" serves "$active"
    mend_links "$1"
}
# The reset host boots behind the cut. It must neither fence nor serve.
returns_behind_cut() {
    local before
    before=$(fences "$standby")
    cut_links "$active"
    wait_for 20 "$standby is fenced" has_fenced "$standby" "$before"
    before=$(fences)
    wait_for 40 "$standby has probed the disk" gives "$standby" 0 "cibadmin -Q -o status" 'id="repl_last_0"'
    is_idle "$active"
    wait_for 20 "$active serves alone" serves_alone "$active"
    [ "$(fences)" = "$before" ] || die "the reset host has fenced"
    mend_links "$active"
}
failing_fence() {
    set_switch fails
    cut_links "$1"
    for n in "${hosts[@]}"; do wait_for 20 "the fence of $n fails" has_failed "$n"; done
    ! serves || die "a host serves without a fence"
    before=$(fences)
    set_switch works
    wait_for 40 "a host is fenced" has_fenced '' "$before"
    mend_links "$1"
    rm "$switch"/failed-*
}
# The fence answers after its target has booted and reconnected, and then replication is lost. That
# answer is about an earlier run, so the Primary needs another fence.
late_fence() {
    local before
    before=$(fences "$standby")
    set_switch late
    block_replication add "$standby"
    wait_for 20 "$standby is fenced" has_fenced "$standby" "$before"
    wait_for 20 "$standby has reconnected" serves "$active"
    block_replication add "$active"
    set_switch works
    wait_for 10 "writes wait" is_stalled
    wait_for 40 "$active continues" serves "$active"
    has_fenced "$standby" $((before + 1)) || die "the late answer has counted"
    block_replication del "$active"
}
is_stalled() { ! serves; }
dies() {
    kill_host "$1"
    wait_for 40 "the other host serves" has_left "$1"
    repair_host "$1"
}
hangs() {
    local before
    before=$(fences "$1")
    freeze_host "$1"
    wait_for 20 "$1 is fenced" has_fenced "$1" "$before"
}
loses_replication() {
    local before
    before=$(fences "$standby")
    block_replication add "$standby"
    wait_for 20 "$standby is fenced" has_fenced "$standby" "$before"
}
repld_is_killed() { run "$1" "systemctl kill -s KILL --kill-whom=main repld@pbx"; }
reboots() { with_power shut_down "$1" && repair_host "$1"; }
both_lose_power() {
    for n in "${hosts[@]}"; do kill_host "$n"; done
    for n in "$1" "${hosts[@]}"; do repair_host "$n"; done
}
# A host that was reset has new cables.
mend_links() { for network in replication phones; do (mend_cable "$1" $network) 2> /dev/null || :; done; }
# A host that learns of its own fence switches itself off.
is_whole_again() {
    for n in "${hosts[@]}"; do ! has_power "$n" || ! is_empty "$n" || repair_host "$n"; done
    is_whole
}

kinds=(cut_all failing_fence late_fence returns_behind_cut dies hangs loses_replication repld_is_killed reboots both_lose_power)
for ((round = 0; round < ${FAULTS:-30}; round++)); do
    RANDOM=$((${TEST_SEED:-1} * 1000 + round)) began=$SECONDS
    kind=${kinds[round < ${#kinds[@]} ? round : RANDOM % ${#kinds[@]}]} roles=(active standby)
    role=${roles[RANDOM % 2]}
    echo "--- fault $round: $kind, $role, at $(date +%T)" >> "$T/commands.log"
    $kind "${!role}"
    wait_for 60 "the cluster is whole after $kind" is_whole_again
    settle
    has_had_one_writer
    say "fault $round: $kind ($role) took $((SECONDS - began)) s; $active serves; $(fences) fences so far"
done
