#!/bin/bash
# Measures the cost of undo on volumes that are full of data. Clusters of three nodes with and
# without [undo] take turns at each job. The table has the median and the range of the rounds.
#
# All nodes share one disk. In the cluster "one", only the Primary has undo, so that disk carries the
# saves of one node, as on a real host. In the cluster "undo" it carries those of all three.
#
#   benches/real/undo-cost.sh [--rounds N] [--only "JOB..."] [--older DIR]
#
# --older adds a cluster without undo that runs the programs in DIR. The default is 5 rounds.
. "$(dirname "$0")/../../integration/real/lib.sh"
. "$(dirname "$0")/day-jobs.sh"
rounds=5 jobs="calls copy-10 copy-50 write-1 write-32 flush-1 flush-32 sequential read-32" systems=(plain one undo)
declare -A programs=([plain]=$bin [one]=$bin [undo]=$bin)
while [ $# -gt 0 ]; do
    case $1 in
        --rounds) rounds=$2 ;;
        --only) jobs=$2 ;;
        --older) systems=(older "${systems[@]}") programs[older]=$2 ;;
        *) echo 'usage: undo-cost.sh [--rounds N] [--only "JOB..."] [--older DIR]' >&2; exit 2 ;;
    esac
    shift 2
done
need fio /usr/bin/python3
scratch
top=$T
at_end "T='$top'"

use() { T=$top/$1 config=$top/$1/pbx.toml bin=${programs[$1]} primary=$1-a names=("$1"-{a,b,c}); }
on() { echo "--uri=$(uri "$primary" "$1")"; }
has_applied_all() {
    ctl "$primary" status --all --json 2> /dev/null | /usr/bin/python3 -Sc '
import json, sys
nodes = [node.get("status") for node in json.load(sys.stdin)["nodes"]]
sys.exit(not all(nodes) or len({node["seq"][end] for node in nodes for end in ("committed", "applied")}) != 1)'
}
# run FIO-ARGUMENT...: also waits for the deferred work, which would slow down the next job
run() {
    fio --ioengine=nbd --thread --randrepeat=0 --output-format=terse "$@" > "$T/fio.log" || die "fio"
    wait_for 30 "all nodes have applied their journals" has_applied_all
}
# rate SECONDS FIO-ARGUMENT...: prints the requests per second. The ramp fills the small journal, so
# that the write-back limits the rate.
rate() {
    run --name=job "$(on copy)" --bs=4k --time_based "--runtime=$1" "--ramp_time=$(($1 * 300))ms" "${@:2}"
    awk -F ';' '$3 == "job" { print $8 + $49 }' "$T/fio.log"
}
# commit_time FIO-ARGUMENT...: prints a commit's mean and p99 in microseconds, over several write-backs
commit_time() {
    run --time_based --runtime=6 --ramp_time=1 "${commits[@]}" "$(on db)" "${calls[@]}" "$(on calls)" "$@"
    awk -F ';' '$3 == "commits" { sub(/.*=/, "", $71); printf "%.0f %d\n", $81, $71 }' "$T/fio.log"
}
measure() {
    case $1 in
        calls) commit_time ;;
        copy-*) commit_time "${copy[@]}" "$(on copy)" --iodepth=128 "--rate=${1#*-}M" ;;
        write-1) rate 2 --rw=randwrite ;;
        write-32) rate 4 --rw=randwrite --iodepth=32 ;;
        flush-1) rate 2 --rw=randwrite --fsync=1 ;;
        flush-32) rate 2 --rw=randwrite --fsync=1 --iodepth=32 ;;
        sequential) rate 2 --rw=write --bs=128k --iodepth=8 ;;
        read-32) rate 1 --rw=randread --iodepth=32 ;;
        *) die "no job $1" ;;
    esac
}

for system in "${systems[@]}"; do
    use "$system"
    mkdir "$T"
    MORE_CONFIG=$([ "$system" != undo ] || printf '[undo]\nsize = "1GiB"') \
        cluster 256MiB db=16MiB calls=32MiB copy=512MiB > /dev/null
    if [ "$system" = one ]; then
        sed -i "/^name = \"$primary\"/a undo_size = \"1GiB\"" "$config"
        for name in "${names[@]}"; do ctl "$name" adjust >&2 || die "adjust"; done
    fi
    promote "$primary"
    for volume in db calls copy; do run --name=fill "$(on $volume)" --rw=write --bs=1M; done
done
for ((round = 1; round <= rounds; round++)); do
    for job in $jobs; do
        for i in "${!systems[@]}"; do
            system=${systems[(i + round) % ${#systems[@]}]}
            use "$system"
            # After a mark, the hourly ring saves each block again, as in a new hour.
            [[ $system == @(older|plain) ]] || ctl "$primary" mark "$job $round" > /dev/null || die "mark"
            measure "$job" >> "$top/$job.$system"
        done
    done
    say "round $round of $rounds" >&2
done
echo "| job |$(printf ' %s |' "${systems[@]}")"
# row TITLE JOB COLUMN
row() {
    printf '| %s |' "$1"
    for system in "${systems[@]}"; do
        cut -d ' ' -f "$3" "$top/$2.$system" | sort -n |
            awk '{ v[NR] = $1 } END { printf " %s (%s to %s) |", v[int((NR + 1) / 2)], v[1], v[NR] }'
    done
    echo
}
for job in $jobs; do
    row "$job" "$job" 1
    [[ $job != @(calls|copy-*) ]] || row "$job, p99" "$job" 2
done
