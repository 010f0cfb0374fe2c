# shellcheck shell=bash disable=SC2154
# The calls, commits and background work of phone-system.sh, on the site in $T.

# The latencies are measured at this rate of calls per second.
calm_rate=2
# A call fails if an answer takes longer.
patience_ms=2000

# calls RATE SECONDS: makes recorded calls with a second of audio each, and fails unless all succeed
calls() {
    sed -e 's/\[label\]/load-[call_number]/; s/tag=\[pid\]/tag=[pid]-[call_number]/' \
        -e '0,/<send retrans="500"/s//& start_rtd="1"/; s/<recv response="200" rrs="true"/& rtd="1"/' "$here/asterisk/call.xml" > "$T/load.xml"
    rm -f "$T"/load_*_rtt.csv
    (cd "$T" && outside timeout -s KILL $(($2 + 20)) sipp -sf load.xml -i 192.0.2.1 -p 5071 -mp 20000 -s 700 -d 1000 -r "$1" -m $(($1 * $2)) -l 10000 \
        -recv_timeout $patience_ms -nostdin -trace_rtt -rtt_freq 1 "$address" > sipp.log 2>&1)
}

# Hangs up the calls that a failed step has left behind.
end_calls() {
    wait_for 30 "all calls end" on pbx-a "asterisk -rx 'channel request hangup all' > /dev/null; asterisk -rx 'core show channels count' | grep -q '^0 active channels'"
}

# commits SECONDS: adds a call record every 10 ms, and prints the milliseconds of each commit
commits() {
    on pbx-a "mariadb -N --delimiter=// asteriskcdrdb" << END
begin not atomic
    declare began, ends datetime(6) default sysdate(6) + interval $1 second;
    declare times longtext default '';
    while sysdate(6) < ends do
        set began = sysdate(6);
        insert into cdr (start, userfield) values (began, 'commit');
        set times = concat(times, timestampdiff(microsecond, began, sysdate(6)) / 1000, ' ');
        do sleep(0.01);
    end while;
    select times;
end //
END
}

p99() { sort -n | awk 'NF { v[++n] = $1 } END { if (!n) exit 1; printf "%.1f", v[int(n * 0.99 + 0.99)] }'; }

# highest_rate FILE: prints the highest rate without a failed call, in steps of a tenth. The search
# starts at the last result in FILE.
highest_rate() {
    local rate passed=0 failed=1000 step
    rate=$(cat "$1" 2> /dev/null || echo $((is_native ? 150 : 12)))
    while step=$(((passed + 9) / 10)) && ((failed - passed > (step > 1 ? step : 1))); do
        if calls "$rate" "$seconds"; then passed=$rate; else failed=$rate && end_calls; fi
        if ((passed == 0)); then rate=$((failed * 3 / 4)); elif ((failed == 1000)); then rate=$((passed * 5 / 4 + 1)); else rate=$(((passed + failed) / 2)); fi
    done
    echo $((passed > calm_rate ? passed : calm_rate)) > "$1"
    echo $passed
}

# background SYSTEM SITUATION: prints one step of the work beside the calls. Each backup finds 40 MiB
# of new recordings.
background() {
    local record='dd if=/dev/urandom of=/var/spool/asterisk/old-recordings bs=1M count=40 conv=notrunc status=none'
    case $1:$2 in
        *:alone) echo 'sleep 1' ;;
        *:copy) echo 'dd if=/dev/zero of=/var/spool/asterisk/copy bs=1M count=160 status=none && echo 160 >> /run/copied' ;;
        # All systems back up with the priority of the shipped unit.
        repld:backup) echo "$record && setsid -w nice -n 19 replctl backup" ;;
        *:backup) echo "$record && . /etc/replicator/restic.env &&
            setsid -w nice -n 19 sh -c 'echo 19 > /proc/self/autogroup; exec restic backup --force /var/lib/replicator'" ;;
    esac
}

# pause SYSTEM, resume SYSTEM: only one site runs at a time, because even an idle guest uses the CPU
pause() {
    [ "$1" != repld ] || run pbx-a "replctl maintenance on"
    echo 1 > "$T/cgroup/cgroup.freeze"
}
resume() {
    echo 0 > "$T/cgroup/cgroup.freeze"
    [ "$1" != repld ] || wait_for 60 "the maintenance ends" on pbx-a "replctl maintenance off --timeout 10 > /dev/null 2>&1"
    wait_for 60 "$1 is healthy" is_healthy "$1"
    # The timers that have expired meanwhile must not count against the first calls.
    wait_for 60 "$1 takes calls" calls $calm_rate 1
}

# start_background SYSTEM SITUATION: sets $work
start_background() {
    run pbx-a "rm -f /run/enough && echo 0 > /run/copied"
    run pbx-a "until [ -e /run/enough ]; do $(background "$@") || exit; done" &
    work=$!
}
end_background() {
    run pbx-a "touch /run/enough"
    wait "$work" || exit
}
# tidy_up SYSTEM SITUATION
tidy_up() {
    is_healthy "$1" || die "$1 has lost its second copy beside $2"
    run pbx-a "find /var/spool/asterisk -name copy -delete -o -name 'load-*' -delete && sync -f /var/spool/asterisk"
}

# Prints the name and the ticks of each process, with those of its ended children.
ticks() {
    on pbx-a "cat /proc/[0-9]*/stat 2> /dev/null; :" |
        sed -E 's/^[0-9]+ \((kworker|jbd2|ksoftirqd|loop)[^ ]*\)/kernel/; s/^[0-9]+ \((.*)\)/\1/' | awk '{ n = NF - 50; print $1, $(n + 12) + $(n + 13) + $(n + 14) + $(n + 15) }'
}

# profile SYSTEM SITUATION: prints the percent of the processor that each program takes, at a rate of
# calls that all systems manage
profile() {
    local work rate=$((is_native ? 60 : 6)) began
    [ "$2" = alone ] || rate=$calm_rate
    start_background "$@"
    began=$EPOCHREALTIME
    ticks > "$T/ticks"
    calls $rate $((4 * seconds)) || end_calls
    ticks > "$T/ticks-after"
    awk -v began="$began" -v now="$EPOCHREALTIME" 'NR == FNR { used[$1] -= $2; next } { used[$1] += $2 }
        END { for (name in used) if ((percent = used[name] / (now - began)) >= 0.2) printf "%.1f %% %s\n", percent, name }' "$T"/ticks{,-after} |
        sort -rn | paste -sd , | sed "s/,/, /g; s/^/$2, $1, $rate calls per second: /"
    end_background
    tidy_up "$@"
}

# measure SYSTEM SITUATION: prints the p99 of a call's setup and of a commit, the highest rate of
# calls, and the copy's MiB per second
measure() {
    local began=$SECONDS work database setup_ms commit_ms rate copied_mib
    start_background "$@"
    commits $((3 * seconds)) > "$T/commits" &
    database=$!
    calls $calm_rate $((3 * seconds)) || end_calls
    wait $database && commit_ms=$(tr ' ' '\n' < "$T/commits" | p99) || die "$1: no commits"
    # A call without an answer counts with the time that the phone has waited.
    setup_ms=$(awk -F ';' -v all=$((calm_rate * 3 * seconds)) -v lost=$patience_ms \
        'NR > 1 { print $2; all-- } END { while (all-- > 0) print lost }' "$T"/load_*_rtt.csv | p99) || die "$1: no calls"
    rate=$(highest_rate "$top/rate.$1.$2") || exit
    end_background
    copied_mib=$(on pbx-a "cat /run/copied" | paste -sd +)
    echo "$setup_ms $commit_ms $rate $(((copied_mib) / (SECONDS - began)))"
    tidy_up "$@"
}
