#!/bin/bash
# Measures the reading of a point beside the live export, and the time to attach the oldest point of
# a full undo file. Each has two sizes, a factor of ten apart. It needs root and 8 GiB of space.
#
#   benches/real/point-cost.sh [reads] [attach]     by default both
#
# ROUNDS sets the number of rounds (5). The tables have the median and the range. Deleting the
# last undo file takes minutes on a file system that is mounted with "discard".
. "$(dirname "$0")/../../integration/real/lib.sh"
need_root
need fio nbdcopy nbdfuse /usr/bin/python3
scratch
rounds=${ROUNDS:-5} names=(pbx-a)
at_end "ctl pbx-a detach '$T/old'"

# begin VOLUME UNDO: starts a new node with these sizes
begin() {
    rm -rf "$T/pbx-a"
    MORE_CONFIG=$(printf '[undo]\nsize = "%s"' "$2") cluster 256MiB "data=$1" > /dev/null
    promote pbx-a
    ctl pbx-a adjust > /dev/null 2>&1 || die "no undo file"
}
mark() { wait_for 30 "the mark $1" ctl pbx-a mark "$1" > /dev/null; }
ms() {
    local began=${EPOCHREALTIME/./}
    "$@" > /dev/null || die "$*"
    echo $(((${EPOCHREALTIME/./} - began) / 1000))
}
# rate URI FIO-ARGUMENT...: prints the reads per second
rate() {
    fio --name=job --ioengine=nbd --thread --randrepeat=0 --output-format=terse "--uri=$1" "${@:2}" > "$T/fio.log" || die "fio"
    awk -F ';' '$3 == "job" { print $8 }' "$T/fio.log"
}
# measure JOB URI MIB
measure() {
    local timed=("$2" "--size=$3M" --time_based --runtime=1)
    case $1 in
        random-*) rate "${timed[@]}" --rw=randread --bs=4k "--iodepth=${1#*-}" ;;
        sequential) rate "${timed[@]}" --rw=read --bs=128k --iodepth=8 ;;
        image-ms) ms nbdcopy "$2" null: ;;
    esac
}
# cell FILE: prints the median and the range of the file's numbers, and removes it
cell() {
    sort -n "$1" | awk '{ v[NR] = $1 } END { printf "%s (%s to %s)", v[int((NR + 1) / 2)], v[1], v[NR] }'
    rm "$1"
}

# Each volume is a hundred times as large as its data. A tenth of the data changes after the point.
measure_reads() {
    local mib job server live
    echo "| data, MiB | job | live | point |"
    for mib in 160 1600; do
        begin $((mib * 100))MiB 1GiB
        live=$(uri pbx-a data)
        rate "$live" --rw=write --bs=1M "--size=${mib}M" > /dev/null
        mark old
        rate "$live" --rw=randwrite --bs=64k --iodepth=8 "--size=${mib}M" "--io_size=$((mib / 10))M" > /dev/null
        mark new
        mkdir "$T/point"
        ctl pbx-a serve-point data old "$T/point" 2> "$T/point.log" &
        server=$!
        wait_for 30 "the point is served" test -S "$T/point/nbd.sock"
        for job in random-1 random-32 sequential image-ms; do
            for _ in $(seq "$rounds"); do
                measure $job "$live" $mib >> "$T/of-live"
                measure $job "nbd+unix:///data?socket=$T/point/nbd.sock" $mib >> "$T/of-point"
            done
            echo "| $mib | $job | $(cell "$T/of-live") | $(cell "$T/of-point") |"
        done
        # The server ends with its directory.
        rm -r "$T/point"
        wait $server
        kill9 pbx-a
    done
}

measure_attach() {
    local gib pattern chunks server
    echo "| undo file, GiB | pattern | chunks | attach, ms | processor time of the server, ms | its memory, MiB |"
    begin 100GiB 16MiB
    mark old
    kill9 pbx-a
    mv "$T/pbx-a/data/undo.rings" "$T/small"
    for gib in 10 100; do
        for pattern in bulk office; do
            chunks=$(/usr/bin/python3 "$(dirname "$0")/full_undo.py" "$T/small" "$T/pbx-a/data/undo.rings" $gib $pattern) || die "full_undo.py"
            for _ in $(seq "$rounds"); do
                ms ctl pbx-a attach data "$T/old" --at old >> "$T/times"
                server=$(pgrep -f "serve-point --config=$config") || die "the point has no server"
                awk '{ print 10 * ($14 + $15) }' "/proc/$server/stat" >> "$T/processor"
                awk '/^VmHWM/ { print int($2 / 1024) }' "/proc/$server/status" >> "$T/memory"
                ctl pbx-a detach "$T/old" || die "detach"
            done
            echo "| $gib | $pattern | $chunks | $(cell "$T/times") | $(cell "$T/processor") | $(cell "$T/memory") |"
        done
    done
}

[ $# -gt 0 ] || set -- reads attach
for part in "$@"; do "measure_$part" || exit; done
