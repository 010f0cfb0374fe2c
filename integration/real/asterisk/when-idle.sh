#!/bin/bash
# Checks that planned stops wait for the calls of a protected Asterisk, and which stops a call with
# direct_media survives.
#
#   when-idle.sh [--list | NAME...]   the situations in when-idle/, or only the named ones
# shellcheck disable=SC2154
. "$(dirname "$0")/../lib.sh"
. "$here/asterisk/protected-site.sh"

# start_phone LOG ARGUMENT...: replaces the phone that runs with one of callers.py
start_phone() {
    stop_phone
    : > "$T/$1"
    (outside setsid /usr/bin/python3 -B "$here/asterisk/callers.py" "${@:2}" >> "$T/$1" 2>&1 &)
}
is_calling() { on "$active" "/usr/sbin/asterisk -rx 'core show calls' | grep '^1 active'" > /dev/null; }

# stops_between_calls move|reboot...: makes each stop while calls come and go
stops_between_calls() {
    local step before n
    start_phone random.log random $address "${TEST_SEED:-1}"
    for step in "$@"; do
        wait_for 30 "a call begins" is_calling
        before=$active
        if [ "$step" = move ]; then run pbx-a "replctl move $standby --when-idle"; else reboot_machine "$active"; fi
        find_roles
        [ "$active" != "$before" ] || die "the service is still on $active"
    done
    stop_phone
    # A count that starts during the stop comes too late to matter.
    {
        sed 's/$/ count/' "$T"/pbx-[ab]/changes/counts
        for n in pbx-a pbx-b; do journal $n -o short-unix | awk '/stopping the service and demoting/ { print $1, "stop" }'; done
        awk '$1 == "ended" { print $2, "answer" } $1 == "ended" { print ($3 > $2 ? $3 : $2), "silence" }' "$T/random.log"
    } | sort -n | awk '$2 == "answer" { talks = 1; late = stops } $2 == "stop" { stops = late = 1 } $2 == "silence" { talks = 0 }
        $2 == "count" { stops = 0; if (talks && !late) wrong = 1 } END { exit wrong }' || die "a stop has ended a call that was counted"
    say "$# stops: $(grep -c kept "$T/random.log") calls kept;" \
        "$(grep -c ended "$T/random.log") ended, which had begun after the last count"
}

set_up() {
    local n
    start_protected_site
    # This script logs the start of each count, and can make it hang.
    cat > "$T/asterisk" << 'END'
#!/bin/sh
[ "$2" != 'core show channels' ] || { date +%s.%N >> /counts; [ ! -e /hang ] || sleep 600; }
exec /usr/sbin/asterisk "$@"
END
    for n in pbx-a pbx-b; do put $n /usr/local/sbin "$T/asterisk" && run $n "install -o asterisk /dev/null /counts"; done
}

run_situations "$@"
