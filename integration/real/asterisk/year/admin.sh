# shellcheck shell=bash disable=SC2154,SC2034
# The admin of year.sh, who knows only the verdict and the alerts, and the checks after the power cut.

# The hosts must notice a change within seconds, so a night is only that long.
night_s=6
# An alert needs a fault that lasts for the default after_ms.
alert_delay_s=10
advice_rounds=8

day=0
# The Unix time since which all days were harmless, or empty.
quiet_since=
# For each subject, the command that checks its last change, and the text that its cron job logs.
declare -A effects=() cron_jobs=()

# fault TEXT: fails the test at its end, so that one run shows all faults
fault() { echo "$*" >> "$T/faults"; say "FAULT: $*"; }

# effect SUBJECT COMMAND...: the admin tries the change now. It must also work after the power cut.
effect() {
    "${@:2}" || die "$1 does not work on the host where it was changed"
    effects[$1]=$(printf '%q ' "${@:2}")
}

night() { sleep $night_s; }
show_verdict() { sed -E '/^  (VOLUME|NODE|UNDO)/,$d; /^$/d; s/^/        /' "$T/status.log"; }

# live_a_day KIND
live_a_day() {
    if [ "${class[$1]}" = harmless ]; then : "${quiet_since:=$EPOCHSECONDS}"; else end_quiet_days; fi
    day=$((day + 1))
    say "day $day on $active: $1" | tee -a "$T/commands.log"
    "upkeep_${1//-/_}"
    night
    case ${class[$1]} in
        harmless | disruptive) needs_no_advice "$1" ;;
        reported) ! site_is_ok || fault "the verdict is ok after $1" ;;
    esac
    follow_advice
    find_active
}

# needs_no_advice CAUSE: the verdict must become ok by itself
needs_no_advice() { (wait_for 12 "the cluster is ok" site_is_ok) 2> /dev/null || fault "$1 leaves: $(head -n 1 "$T/status.log")"; }

verdict_has() { site_is_ok; tr -s '\n ' ' ' < "$T/status.log" | grep -qE -- "$1"; }
# must_name PATTERN: the verdict must come to name this
must_name() { (wait_for 6 "the verdict names it" verdict_has "$1") 2> /dev/null || fault "the verdict lacks '$1': $(head -n 1 "$T/status.log")"; }

# Checks that the harmless days have raised no alert. A message of "ok" ends an earlier fault.
end_quiet_days() {
    local n alerts
    [ -n "$quiet_since" ] || return 0
    sleep $alert_delay_s
    alerts=$(for n in pbx-a pbx-b; do logged $n alert "$quiet_since"; done | grep -vE '^(health|verdict|continued) ok')
    [ -z "$alerts" ] || fault "harmless days up to day $day have raised alerts: $alerts"
    quiet_since=
}

# Runs the printed commands until the verdict is ok.
follow_advice() {
    local round host command
    : > "$T/tried"
    for ((round = 0; round < advice_rounds; round++)); do
        ! site_is_ok || return 0
        show_verdict
        on pbx-b "replctl status --all --json" | "$here/asterisk/year/advice.py" "$T/tried" > "$T/advice"
        while read -r host command; do
            say "$host# $command" | tee -a "$T/commands.log"
            on "$host" "$command" < /dev/null > "$T/advice.log" 2>&1 || fault "the advice fails: $command: $(tail -n 3 "$T/advice.log")"
        done < "$T/advice"
        cat "$T/advice" >> "$T/tried"
        night
    done
    site_is_ok || die "the printed commands do not lead to ok"
}

# works SUBJECT COMMAND
works() { (eval "$2") > "$T/works" 2>&1 || fault "$1 fails on $active, although the verdict was ok: $(tail -n 1 "$T/works")"; }

check_service() {
    local subject
    wait_for_asterisk
    works "the call over TLS" takes_tls_call
    works "voicemail" takes_voicemail
    for subject in "${!effects[@]}"; do works "$subject" "${effects[$subject]}"; done
}

# Waits for cron's next minute. Each job must run on the active host, and none on the standby.
check_cron_jobs() {
    local n subject since=$EPOCHSECONDS
    [ ${#cron_jobs[@]} != 0 ] || return 0
    # The jobs of a minute that has just begun may have run already.
    for n in pbx-a pbx-b; do wait_for 30 "cron runs on $n" has_logged $n minute $((since + 3)) passed; done
    for subject in "${!cron_jobs[@]}"; do
        works "$subject" "wait_for 3 'the job runs' has_logged $active job $since ${cron_jobs[$subject]}"
    done
    sleep 2
    [ -z "$(logged "$standby" job "$since")" ] || fault "the standby runs jobs: $(logged "$standby" job "$since" | xargs)"
}

has_taken_over() { logged "$standby" alert "${cut_at%.*}" | grep -q '^moved'; }
# Waits for the alert of the failover, which also proves that the test receives alerts.
fail_over() {
    # The kernel writes a file back after up to 30 s, and a real night is longer.
    at_active "sync -f /srv/pbx"
    power_off "$active"
    wait_for 30 "$standby reports that it has taken over" has_taken_over
    find_active
}

lose_active_host() {
    end_quiet_days
    follow_advice
    say "the verdict is ok, and $active loses its power"
    fail_over
    check_service
    works "the next renewal" can_renew
    say "$standby returns"
    power_on "$standby"
    needs_no_advice "the return of $standby"
    check_cron_jobs
}
