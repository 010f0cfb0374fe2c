#!/bin/bash
# The headline benchmark: Asterisk records calls and writes their records to MariaDB, on a local
# disk, on DRBD, and as "replctl protect" leaves them, with TLS and undo. Each system has its own
# User-mode Linux guests, and they take turns. docs/internals/performance.md explains the method.
#
#   benches/real/phone-system.sh [--rounds N] [--seconds N]
#
# The default is 3 rounds, with 4 seconds of calls for each rate.
. "$(dirname "$0")/../../integration/real/lib.sh"
benches=$(realpath "$(dirname "$0")")
. "$here/asterisk/site.sh"
. "$benches/phone-system-sites.sh"
. "$benches/phone-system-loads.sh"
rounds=3 seconds=4
while [ $# -gt 0 ]; do
    case $1 in
        --rounds) rounds=$2 ;;
        --seconds) seconds=$2 ;;
        *) echo "usage: phone-system.sh [--rounds N] [--seconds N]" >&2; exit 2 ;;
    esac
    shift 2
done
need qemu-storage-daemon drbdadm restic tc
need_site
top=$T systems=(local drbd repld) situations=(alone copy backup)
at_end "T='$top'"

for system in "${systems[@]}"; do make_system "$system"; done
for system in "${systems[@]}"; do
    T=$top/$system start_system "$system"
    at_end "echo 0 > $top/$system/cgroup/cgroup.freeze"
    T=$top/$system pause "$system"
    say "$system takes calls" >&2
done
for ((round = 1; round <= rounds; round++)); do
    for system in "${systems[@]}"; do
        T=$top/$system resume "$system"
        for situation in "${situations[@]}"; do
            T=$top/$system measure "$system" "$situation" >> "$top/$situation.$system"
            say "round $round, $situation, $system: $(tail -n 1 "$top/$situation.$system")" >&2
        done
        T=$top/$system pause "$system"
    done
    systems=("${systems[@]:1}" "${systems[0]}")
done

echo "| beside | system | call setup, p99 ms | commit, p99 ms | most calls per second | copied MiB/s |"
echo "|---|---|--:|--:|--:|--:|"
for situation in "${situations[@]}"; do
    for system in local drbd repld; do
        printf '| %s | %s |' "$situation" $system
        for column in 1 2 3 4; do
            cut -d ' ' -f $column "$top/$situation.$system" | sort -n |
                awk '{ v[NR] = $1 } END { printf " %s (%s to %s) |", v[int((NR + 1) / 2)], v[1], v[NR] }'
        done
        echo
    done
done
