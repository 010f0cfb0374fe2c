#!/bin/bash
# The headline benchmark: Asterisk records calls and writes their records to MariaDB, on a local
# disk, on DRBD, and as "replctl protect" leaves them, with TLS and undo. Each system has its own
# User-mode Linux guests, and they take turns. docs/internals/performance.md explains the method.
#
#   benches/real/phone-system.sh [--native] [--profile] [--beside alone|copy|backup]... [--rounds N] [--seconds N]
#
# The default is 3 rounds, with 4 seconds of calls for each rate.
#
#   --native    Hosts without a kernel of their own, and so without DRBD. They run nothing beside the calls.
#   --profile   Prints where the active host's processor time goes, in place of rates and times.
. "$(dirname "$0")/../../integration/real/lib.sh"
benches=$(realpath "$(dirname "$0")")
. "$here/asterisk/site.sh"
. "$benches/phone-system-sites.sh"
. "$benches/phone-system-loads.sh"
rounds=3 seconds=4 is_native='' is_profile='' systems=(local drbd repld) situations=()
while [ $# -gt 0 ]; do
    case $1:${2:-} in
        --rounds:[1-9]*) rounds=$2 && shift ;;
        --seconds:[1-9]*) seconds=$2 && shift ;;
        --beside:alone | --beside:copy | --beside:backup) situations+=("$2") && shift ;;
        --native:*) is_native=1 ;;
        --profile:*) is_profile=1 ;;
        *) grep -m 1 '^#  ' "$0" | sed 's/^# */usage: /' >&2; exit 2 ;;
    esac
    shift
done
[ ${#situations[@]} -gt 0 ] || situations=(alone copy backup)
if [ -n "$is_native" ]; then systems=(local repld) situations=(alone); else need qemu-storage-daemon drbdadm; fi
need restic tc
need_site
top=$T columns=("${systems[@]}")
at_end "T='$top'"

for system in "${systems[@]}"; do make_system "$system"; done
for system in "${systems[@]}"; do
    T=$top/$system start_system "$system"
    at_end "echo 0 > $top/$system/cgroup/cgroup.freeze"
    T=$top/$system pause "$system"
    say "$system takes calls" >&2
done
[ "$(sort -u "$top"/*/priority | wc -l)" = 1 ] || die "Asterisk has different priorities: $(grep . "$top"/*/priority)"
say "Asterisk has $(< "$top/local/priority") on each disk" >&2

if [ -n "$is_profile" ]; then
    for system in "${systems[@]}"; do
        T=$top/$system resume "$system"
        for situation in "${situations[@]}"; do T=$top/$system profile "$system" "$situation"; done
        T=$top/$system pause "$system"
    done
    exit
fi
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
    for system in "${columns[@]}"; do
        printf '| %s | %s |' "$situation" $system
        for column in 1 2 3 4; do
            cut -d ' ' -f $column "$top/$situation.$system" | sort -n |
                awk '{ v[NR] = $1 } END { printf " %s (%s to %s) |", v[int((NR + 1) / 2)], v[1], v[NR] }'
        done
        echo
    done
done
