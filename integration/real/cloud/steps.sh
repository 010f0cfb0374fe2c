# shellcheck shell=bash disable=SC2154,SC2034
# The steps of cloud.sh. Each begins and ends with a healthy site.

# guide NAME: prints the guide's block with that name
guide() { sed -n "/^\`\`\`[a-z]* $1\$/,/^\`\`\`\$/{/^\`\`\`/!p}" "$here/../../docs/guides/cloud.md"; }

# refuses HOST WORDS COMMAND: checks that the command fails with those words
refuses() {
    ! on "$1" "$3" > "$T/refusal.log" 2>&1 && grep -q "$2" "$T/refusal.log" || die "$3 did not fail with: $2"
}

# verdict_is HOST HEALTH [CODE NODE]
verdict_is() {
    on "$1" "replctl status --all --json" | /usr/bin/python3 -c '
import json, sys
verdict = json.load(sys.stdin)["verdict"]
print(verdict["text"])
causes = [[]] + [[cause["code"], cause["node"]] for cause in verdict["causes"]]
sys.exit(verdict["health"] != sys.argv[1] or sys.argv[2:] not in causes)' "${@:2}" > "$T/verdict.log" 2>&1
}

# The phone hears only the echo of its own audio, so this shows both directions.
has_call() {
    wait_for 30 "the address is routed to $active" is_routed elastic "$active"
    wait_for 30 "the call has audio" has_audio_since "$(call_mark)"
}
may_stop() { on "$active" "replctl can-stop" > "$T/can-stop.log" 2>&1; }
settle() {
    wait_for 30 "the cluster is ok" verdict_is "$active" ok
    wait_for 30 "the standby could take over" may_stop
    has_call
}
swap() { read -r active standby <<< "$standby $active"; }
fail_over() {
    mark=$(call_mark)
    power_off "$active"
    swap
}
recover() {
    has_call
    say "audio is back after $(call_since "$mark" | cut -d ' ' -f 2) s"
    wait_for 30 "$active confirms the address" verdict_is "$active" degraded
    [ $# = 0 ] || mend "$1"
    power_on "$standby"
    settle
}

follow_guide() {
    active=pbx-a standby=pbx-b
    run pbx-w "systemctl enable --now repl-witness"
    run pbx-a "$(guide init | sed 's/32GiB/512MiB/; s/10.1.3.10/203.0.113.5/')"
    run pbx-b "$(init_for_others < "$T/commands.log")"
    on pbx-a "replctl certs witness" | run pbx-w "repl-witness add" || exit
    fault read-only-pbx-a
    refuses pbx-a UnauthorizedOperation "$(guide protect) --yes"
    mend read-only-pbx-a
    run pbx-a "$(guide protect) --dry-run 2>&1 | grep external_media_address"
    guide transport | run pbx-a "sed -i '1,/^\$/d' /etc/asterisk/pjsip.conf && cat >> /etc/asterisk/pjsip.conf" || exit
    run pbx-a "$(guide protect) --yes"
    run pbx-b "replctl protect --yes"
    start_phone
    settle
}

# tries_program PROGRAM ADDRESS KIND
tries_program() {
    local n ask="$providers/$1 owner $2" before=nobody
    for n in pbx-a pbx-b; do
        run $n "REPLICATOR_STANDBY=yes $ask | grep -x $before && $providers/$1 take $2"
        wait_for 10 "$1 routes to $n" is_routed "$3" $n
        run $n "$ask | grep -x here"
        before=other
    done
    fault expired-pbx-a
    refuses pbx-a 'test refuses' "$ask"
    refuses pbx-a 'test refuses' "$providers/$1 take $2"
    mend expired-pbx-a
}

# The other two programs, with a settings file from Windows, and with an id that no longer exists.
step_programs() {
    local ask="$providers/hetzner-floating-ip owner 198.51.100.20"
    run pbx-a "sed -i 's/=\(.*\)/ = \"\1\"\r/; 1s/^/\xef\xbb\xbf/' /etc/replicator/provider.env"
    tries_program aws-private-ip 10.1.1.100 private
    tries_program hetzner-floating-ip 198.51.100.20 floating
    fault read-only-pbx-a
    refuses pbx-a token_readonly "REPLICATOR_STANDBY=yes $ask"
    mend read-only-pbx-a
    refuses pbx-a 'not found' "echo 8 | tee /run/replicator-provider/hetzner*/floating && $ask"
    run pbx-a "$ask | grep -x other"
    refuses pbx-a 'does not list' "${ask}1"
    settle
}

step_move() {
    swap
    run "$standby" "replctl move $active"
    is_routed elastic "$active" || die "the move ended before the address came"
    settle
}

step_power() { fail_over; recover; }
step_slow() { fault slow; fail_over; recover slow; }
step_throttle() { fault throttle; fail_over; recover throttle; }

step_expired() {
    fault "expired-$standby"
    wait_for 20 "the verdict names the standby" verdict_is "$active" degraded no-provider-access "$standby"
    refuses "$active" provider "replctl can-stop"
    mend "expired-$standby"
    settle
}

step_down() {
    mark=$(call_mark)
    fault down
    # No regular test has noticed the outage yet.
    refuses "$active" 'nothing was stopped.*provider' "replctl move $standby"
    wait_for 20 "the verdict names the Primary" verdict_is "$active" degraded no-provider-access "$active"
    run "$active" "replctl restart --only auto-failover"
    has_call
    [[ $(call_since "$mark") = 0\ * ]] || die "the provider's outage has ended the call"
    fail_over
    wait_for 30 "Asterisk starts without the address" on "$active" "systemctl -q is-active asterisk"
    wait_for 10 "the verdict is down" verdict_is "$active" down address-not-routed "$active"
    mend down
    recover
}

# provider_logged LINE WORDS: whether the provider has logged the words after that line
provider_logged() { awk -v from="$1" -v words="$2" 'NR > from && $0 ~ words { found = 1 } END { exit !found }' "$T/provider.log"; }

step_late() {
    local line
    line=$(wc -l < "$T/provider.log")
    fault "hold-$active"
    : > "$T/cloud/elastic"
    wait_for 20 "$active asks for the released address" provider_logged "$line" "accepted elastic for $active"
    verdict_is "$active" down address-not-routed "$active" || die "the verdict hides the released address"
    fail_over
    has_call
    wait_for 30 "$active confirms the address" verdict_is "$active" degraded
    # The repair waits until the test has seen the verdict.
    fault "hold-$active"
    mark=$(call_mark)
    mend "hold-$standby"
    wait_for 10 "the dead host gets the address" is_routed elastic "$standby"
    wait_for 20 "the verdict is down" verdict_is "$active" down address-not-routed "$active"
    mend "hold-$active"
    recover
    [[ $(call_since "$mark") = 0\ * ]] || die "the late request has ended the call"
}
