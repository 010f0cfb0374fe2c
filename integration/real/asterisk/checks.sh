# shellcheck shell=bash disable=SC2154,SC2034
# The checks of asterisk.sh. $active is the host that serves, and $standby is the other one.

mailbox=/var/spool/asterisk/voicemail/default/102/INBOX
rounds=0

# keep_logs [NAME]: copies the logs to target/test-logs/NAME
keep_logs() {
    local n to=${CARGO_TARGET_DIR:-$here/../../target}/test-logs/${1:-asterisk${DEBIAN:+-$DEBIAN}}
    rm -rf "$to" && mkdir -p "$to" && cp "$T"/*.log "$T/addresses" "$to/"
    for n in pbx-a pbx-b pbx-w; do journal $n > "$to/journal-$n.log"; done
}

# Waits until Asterisk answers a phone, and sets $answered_at.
await_answer() { answered_at=$(outside "$here/asterisk/answer.py" "$address") || die "Asterisk does not answer"; }

holder() { address_history "$address" | awk 'END { print $2 }'; }
is_held_by() { [ "$(holder)" = "$1" ]; }
never_on_two_hosts() {
    wait_for 10 "the watcher of addresses is alive" watcher_is_current
    ! grep 'netlink receive error' "$T/addresses.log" || die "the watcher of addresses has lost events"
    ! address_history "$address" | grep 'pbx-a pbx-b' || die "the address was on two hosts"
}

is_ok() { on pbx-a "replctl status --all" > "$T/status.log" 2>&1 && grep -q '^pbx is ok' "$T/status.log"; }
# Waits until the cluster can survive the next fault.
settle() {
    wait_for 90 "the cluster is ok" is_ok
    await_answer
    active=$(holder)
    case $active in
        pbx-a) standby=pbx-b ;;
        pbx-b) standby=pbx-a ;;
        *) die "Asterisk answers, but the watcher sees the address on no host" ;;
    esac
}

records() { on "$active" "mariadb -Ne 'select userfield, dst, disposition, start from asteriskcdrdb.cdr order by 1, 2'"; }
is_stored() { [ "$(records | grep -c "^$1\s.*ANSWERED")" = 2 ] && on "$active" "grep -qw $1 $mailbox/*.txt"; }
contents() { records && on "$active" "sha256sum $mailbox/*"; }

# Calls Bob and leaves a voicemail. Then saves all records and the checksums of all messages.
make_calls() {
    local label=round$((++rounds))
    call_bob "$label"
    leave_voicemail "$label"
    wait_for 20 "$label has its records and its voicemail" is_stored "$label"
    [ "$(on "$active" "find $mailbox -name '*.wav' -size +2k | wc -l")" = $rounds ] || die "$label: the voicemail has no audio"
    contents > "$T/contents" || die "cannot read the records and messages"
}

# serves_on HOST: waits until that host answers, then checks the old data and makes new calls
serves_on() {
    active=$1
    wait_for 60 "the address is on $1" is_held_by "$1"
    has_all_data
    never_on_two_hosts
}
has_old_data() {
    await_answer
    contents | diff "$T/contents" - || die "$active lacks call records or voicemail"
}
has_all_data() {
    has_old_data
    make_calls
}

capture() {
    (outside "$here/asterisk/wire.py" > "$T/wire.log" 2>&1 < /dev/null &)
    wait_for 10 "the capture runs" grep -qsx listening "$T/wire.log"
}
all_came_from_the_address() {
    printf '%s\n' listening pbx-{a,b}" "{audio,names,sip}" $address" | diff - <(sort "$T/wire.log") ||
        die "the capture differs"
    say "on both hosts, SIP and audio came only from $address"
}

# Asterisk does not sync its voicemail, and neither may this test. So wait until three new files in
# a row are written back, which spans one whole sync by auto-failover. The kernel alone would take
# 30 s for each, which is beyond the limit.
await_write_back() {
    local file
    for _ in 1 2 3; do
        file=$(on "$active" "mktemp -p /var/spool/asterisk")
        run "$active" "echo marker >> $file"
        wait_for 4 "auto-failover writes the cache back" on "$active" "! filefrag -v $file | grep delalloc > /dev/null"
    done
}

# logged_at TEXT: prints the time of auto-failover's first such message since the power cut
logged_at() {
    journal "$active" -u replicator-failover@pbx -o short-unix |
        awk -v since="$cut_at" -v text="$1" '$1 > since && index($0, text) { print $1; exit }'
}

print_outage() {
    local outage
    outage=$(echo "$cut_at $(logged_at attaching) $(logged_at 'starting mariadb') $(logged_at 'starting asterisk') $answered_at" |
        awk 'NF == 5 { printf "%.2f s: lease and promotion %.2f, mount and address %.2f, MariaDB %.2f, Asterisk %.2f", $5 - $1, $2 - $1, $3 - $2, $4 - $3, $5 - $4 }')
    [ -n "$outage" ] || die "the journal of $active lacks a step of the start"
    say "outage $outage; load average $(cut -d ' ' -f 1 /proc/loadavg) on $(nproc) CPUs"
}
