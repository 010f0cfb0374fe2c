#!/bin/bash
# Measures a quiet Asterisk with MariaDB, as "replctl protect" leaves them: the bytes written to each
# host's disk, the processor time and the wake-ups of our programs, and the bytes on the replication
# link. The disk's count includes the journal of its own ext4. Processor time depends on the machine's
# load, so compare two builds only in runs at the same time, each with its REPLICATOR_PROGRAMS.
#
#   benches/real/wear.sh [--unprotected] [--idle] [--seconds N]
#
# The default is 180 seconds for each load. --idle measures only the first load.
. "$(dirname "$0")/../../integration/real/lib.sh"
. "$here/asterisk/site.sh"
seconds=180 only_idle=false machines=(pbx-a pbx-b pbx-w)
while [ $# -gt 0 ]; do
    case $1:${2:-} in
        --seconds:[1-9]*) seconds=$2 && shift ;;
        --idle:*) only_idle=true ;;
        --unprotected:*) machines=(pbx-a) ;;
        *) echo "usage: wear.sh [--unprotected] [--idle] [--seconds N]" >&2; exit 2 ;;
    esac
    shift
done
need_site
keep_in_memory
make_site wear "${machines[@]}"
make_disks
boot_site
! is_cluster || wait_for 30 "the cluster is ok" site_is_ok

# counters HOST: prints lines of "KIND SOURCE COUNT"
counters() {
    local group pid
    echo "time - $EPOCHREALTIME"
    awk '{ print "sectors -", $7 }' "/sys/dev/block/$(mountpoint -d "$T/$1/disk")/stat"
    awk '$1 == "eth0:" { print "link in", $2; print "link out", $10 }' "/proc/$(< "$T/$1/init")/net/dev"
    # The guard's scope has a random name. A group's time includes the children that have ended.
    find "$T/cgroup/$1/" -type d \( -name 'repl*.service' -o -name 'run-*.scope' \) | while read -r group; do
        awk '$1 == "usage_usec" { print "processor", FILENAME, $2 }' "$group/cpu.stat"
        while read -r pid; do
            grep -sH ^voluntary_ctxt "/proc/$pid"/task/*/status | sed 's/^/wake-ups /'
        done < "$group/cgroup.procs"
    done
}
# rows LOAD
rows() {
    local n
    for n in $(hosts); do counters "$n" > "$T/$n.counters"; done
    sleep "$seconds"
    for n in $(hosts); do
        counters "$n" | awk -v label="$1 | $n" '
            NR == FNR { before[$1, $2] = $3; next }
            { grown[$1] += $3 - before[$1, $2] }
            END {
                span = grown["time"]; daily = 86400 / span / 1e6
                printf "| %s | %.0f | %.3f | %.0f | %.0f |\n", label, grown["sectors"] * 512 * daily,
                    grown["processor"] / span / 1e4, grown["wake-ups"] / span, grown["link"] * daily
            }' "$T/$n.counters" -
    done
}

# The kernel keeps the writes of the start in its cache for 35 s, and so does the disk's file system.
sleep 75
echo "| load | host | disk, MB a day | % of a core | wake-ups a second | link, MB a day |"
echo "|---|---|--:|--:|--:|--:|"
rows idle
if ! $only_idle; then
    run pbx-a "systemd-run -q sh -c 'while sleep 1; do printf \"%0100d\n\" 0 >> /var/log/asterisk/scanner; done'"
    rows "one log line a second"
fi
! is_cluster || site_is_ok || die "the cluster is not ok"
