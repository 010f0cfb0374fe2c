#!/bin/bash
# Runs a protected Asterisk at a load average above 10, with no fault and no time-out changed. One
# call lasts throughout, and two lines make calls of 10 s. All are recorded, on this machine's real
# disk. No call may end early, or lack its record.
#
#   busy-hour.sh [--seconds 3600] [--nice 0]
#
# Workers with that niceness add only the load that other programs leave missing.
. "$(dirname "$0")/../lib.sh"
. "$here/asterisk/site.sh"

seconds=3600 niceness=0
while [ $# != 0 ]; do
    case $1:${2:-} in
        --seconds:[1-9]*) seconds=$2 ;;
        --nice:[0-9]*) niceness=$2 ;;
        *) echo "usage: $0 [--seconds N] [--nice N]" >&2; exit 2 ;;
    esac
    shift 2
done
least_load=10 aimed_load=13 most_workers=24

load() { cut -d ' ' -f 1 /proc/loadavg; }
is_loaded() { awk -v least=$least_load '{ exit $1 < least + 1 }' /proc/loadavg; }

# Keeps the load average near its aim. That average lags by a minute, so the number of workers
# follows the runnable tasks, and the average only corrects it.
top_up_load() {
    local workers=() wanted
    echo "$BASHPID" > "$T/cgroup/switch/cgroup.procs"
    while sleep 2; do
        wanted=$(awk -v aim=$aimed_load -v now=${#workers[@]} '{ print int(now + (aim - $4 + 3 * (aim - $1)) / 2 + 0.5) }' /proc/loadavg)
        while ((${#workers[@]} < wanted && ${#workers[@]} < most_workers)); do
            # The kernel may share the processors among sessions, so each worker needs its own.
            setsid nice -n "$niceness" sh -c 'nice > /proc/self/autogroup; while :; do :; done' &
            workers+=($!)
        done
        while ((${#workers[@]} > wanted && ${#workers[@]} > 0)); do
            kill "${workers[-1]}"
            unset 'workers[-1]'
        done
    done
}

# keep_calling PORT: a call counts as kept if Asterisk accepts its BYE
keep_calling() {
    while [ $SECONDS -lt "$end" ]; do
        if phone asterisk/call.xml "$1" -s 700 -d 10000 -key label "line$1" $address; then echo kept; else echo "ended at $(date +%T)"; sleep 1; fi
    done >> "$T/lines.log"
}

report() {
    read -r ended silence < <(call_since "$mark")
    made=$((1 + ended + $(wc -l < "$T/lines.log"))) ended=$((ended + $(grep -c ended "$T/lines.log")))
    say "$made calls made, $ended ended; longest silence $silence s; load average on $(nproc) CPUs:" \
        "$(sort -n "$T/load.log" | awk 'NR == 1 { least = $1 } { sum += $1 } END { printf "minimum %.1f, mean %.1f, maximum %.1f", least, sum / NR, $1 }')"
}

need_site
make_site busy-hour pbx-a pbx-b pbx-w
start_site
takes_calls first
mark=$(call_mark)
(top_up_load > /dev/null 2>&1 &)
wait_for 60 "the load average is above $least_load" is_loaded
say "calling for $seconds s, with workers at niceness $niceness"

end=$((SECONDS + seconds)) lines=() samples=0
for port in 5074 5076; do
    keep_calling $port &
    lines+=($!)
    at_end "kill $!"
done
while [ $SECONDS -lt $end ]; do
    load >> "$T/load.log"
    sleep 5
    ((++samples % 60)) || report
done
wait "${lines[@]}"
settle_site
report
[ "$ended" = 0 ] || die "$ended calls have ended"
wait_for 10 "each call has its record" has_records line% $((made - 1))
awk -v least=$least_load '$1 <= least { exit 1 }' "$T/load.log" || die "the load average did not stay above $least_load"
