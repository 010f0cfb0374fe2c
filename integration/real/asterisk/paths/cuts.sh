# shellcheck shell=bash disable=SC2154,SC2034
# Random faults of one path lose no write, drop no host and end no call. Half of them happen while
# the host that dials is the active one. After the last one, the standby takes over. Each half ends
# with faults that last until the connection has left the path.
spoils_site
RANDOM=${TEST_SEED:-1}
kinds=(cut outward inward large large-outward large-inward flap)
: > "$T/pauses"

# inject KIND NETWORK
inject() {
    local large='meta length > 1000' n
    case $1 in
        cut) lose_both_ways "$2" ;;
        outward) lose "$2" "$active" "$standby" ;;
        inward) lose "$2" "$standby" "$active" ;;
        large) lose_both_ways "$2" "$large" ;;
        large-outward) lose "$2" "$active" "$standby" "$large" ;;
        large-inward) lose "$2" "$standby" "$active" "$large" ;;
        flap) for n in 1 2 3 4; do lose_both_ways "$2"; sleep "0.$((RANDOM % 9 + 1))"; repair; sleep "0.$((RANDOM % 3 + 1))"; done ;;
    esac
}

# A recovery takes up to minutes, so the looks are rare.
has_no_bad_path() { sleep 2; [ "$({ paths_of pbx-a; paths_of pbx-b; } | grep -cE ' (works|unstable)')" = 4 ]; }

# leaves_bad_path KIND: spoils the path in use until the connection has left it, and status names it
leaves_bad_path() {
    local network=phones other=replication count began
    wait_for 60 "both paths are sound" has_no_bad_path
    ! uses replication || network=replication other=phones
    count=$(count_writes) began=$SECONDS
    spoil_network "$1" $network pbx-a pbx-b
    wait_for 8 "the $1 path is left" uses $other
    say "a $1 path in the network for $network is left after $((SECONDS - began)) s"
    reports pbx-a "${prefix_of[$network]}2:7789 ${sign_of[$1]}"
    await_writes 10
    uses $other || die "the $1 path is in use again"
    mend_networks
    echo "$1 $(longest_write_since "$count")" >> "$T/pauses"
}

run_cuts() {
    local round kind network before count
    start_load
    for ((round = 0; round < $1; round++)); do
        before=phones network=replication kind=${kinds[(round + RANDOM % 2) % ${#kinds[@]}]}
        ! uses replication || before=replication network=phones
        # Most faults hit the path that is in use.
        [ $((RANDOM % 5)) = 0 ] || network=$before
        count=$(count_writes)
        echo "$active: $kind of $network, while $before is in use" >> "$T/commands.log"
        inject "$kind" "$network"
        await_writes 10
        repair
        [ "$network" != "$before" ] || echo "$kind $(longest_write_since "$count")" >> "$T/pauses"
    done
    for kind in ${BAD_PATHS-damaging slow lossy}; do leaves_bad_path "$kind"; done
    has_no_harm "a fault of one path"
    say "$1 faults with $active active; the call's ends and longest silence: $(call_since "$mark")"
    run "$active" "find /var/spool/asterisk/monitor -name held.ulaw -newermt '-30 seconds' | grep ."
}

half=$(((${CUTS:-42} + 1) / 2))
run_cuts $half
stop_writer
count=$(count_writes)
stop_phone
# A restart forgets the failures, after which a path would count as unstable for minutes.
run "$standby" "replctl restart"
run "$standby" "replctl move $standby"
run "$active" "replctl restart"
find_roles
check_writes "$active" "$count"
run_cuts $half
lose_both_ways replication
await_writes 10
sort -k 1,1 -k 2,2n "$T/pauses" | awk '{ all[$1, n[$1]++] = $2 } END {
    for (kind in n) printf "%-14s %3d faults, pause of the writes: median %.2f s, longest %.2f s\n", kind, n[kind], all[kind, int(n[kind] / 2)], all[kind, n[kind] - 1] }' | sort
fail_over
