#!/bin/bash
# Checks that planned stops wait for the calls of a protected Asterisk, and which stops a call with
# direct_media survives.
. "$(dirname "$0")/../lib.sh"
. "$here/asterisk/site.sh"

# start_phone LOG ARGUMENT...: replaces the phone that runs with one of callers.py
start_phone() {
    stop_phone
    : > "$T/$1"
    (outside setsid /usr/bin/python3 -B "$here/asterisk/callers.py" "${@:2}" >> "$T/$1" 2>&1 &)
}
stop_phone() {
    local pid
    while read -r pid; do
        ! grep -qaE 'held_call.py|callers.py' "/proc/$pid/cmdline" || kill "$pid"
    done < "$T/cgroup/switch/cgroup.procs" 2> /dev/null
    run "$active" "asterisk -rx 'channel request hangup all'"
}
settle() { wait_for 30 "the cluster is ok" site_is_ok; find_active; }
# fails HOST TEXT COMMAND: the command must fail, and print the text
fails() {
    ! on "$1" "$3" > "$T/fails.log" 2>&1 || die "accepted on $1: $3"
    grep -q -- "$2" "$T/fails.log" || die "no '$2' from: $3"
}
has_no_end() { [[ $(call_since "$mark") == '0 '* ]] || die "$1 has ended the call"; }

need_site
make_site when-idle pbx-a pbx-b pbx-w
start_site
# This script logs the start of each count, and can make it hang.
cat > "$T/asterisk" << 'END'
#!/bin/sh
[ "$2" != 'core show channels' ] || { date +%s.%N >> /counts; [ ! -e /hang ] || sleep 600; }
exec /usr/sbin/asterisk "$@"
END
for n in pbx-a pbx-b; do put $n /usr/local/sbin "$T/asterisk"; done

mark=$(call_mark)
wait_for 20 "the status has the call" on pbx-b "replctl status --all | grep '1 call on pbx-a'" > /dev/null
run pbx-a "(replctl check || :) > check; grep 'has 1 call' check && grep 'nbdfuse.*risky-host' check"
fails pbx-b "nothing was stopped.*1 call" "replctl move pbx-b --when-idle --timeout 2"
fails pbx-a "1 call" "replctl can-stop --when-idle"
fails pbx-a "1 call" "replctl drill --yes --timeout 1"
run pbx-b "replctl can-stop --when-idle"
on pbx-a "echo \$\$ > mover; exec env --default-signal replctl move pbx-b --when-idle" > "$T/mover.log" 2>&1 &
wait_for 20 "the move waits" grep -q 'waiting .* 1 call' "$T/mover.log"
takes_calls during-wait
run pbx-a "kill -INT \$(< mover)"
! wait $! || die "the interrupted move has succeeded"
settle_site
has_no_end "a wait"
run pbx-a "replctl move pbx-b 2>&1 | grep 'ends 1 call'"
settle_site
say "a wait refuses no call, and its limit and Ctrl-C change nothing; a plain move names the calls"

start_phone random.log random $address "${TEST_SEED:-1}"
is_calling() { on "$active" "/usr/sbin/asterisk -rx 'core show calls' | grep '^1 active'" > /dev/null; }
for step in move{,,,,,,,,,} reboot reboot; do
    wait_for 30 "a call begins" is_calling
    before=$active
    if [ "$step" = move ]; then run pbx-a "replctl move $standby --when-idle"; else reboot_machine "$active"; fi
    settle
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
say "ten moves and two reboots: $(grep -c kept "$T/random.log") calls kept;" \
    "$(grep -c ended "$T/random.log") ended, which had begun after the last count"

run "$active" "sed -i 's/^direct_media.*/direct_media = yes/' /etc/asterisk/pjsip.conf &&
    echo 'exten => 103,1,Dial(PJSIP/bob/sip:bob@192.0.2.1:5072)' >> /etc/asterisk/extensions.conf && sync && asterisk -rx 'core reload'"
is_direct() { awk '$1 != "audio" { last = $1 } END { exit last != "direct" }' "$T/call.log"; }
run "$active" "touch /hang"
fails "$active" "nothing was stopped" "replctl move $standby --when-idle --timeout 1"
start_phone call.log direct $address
wait_for 20 "the audio is direct" is_direct
run "$active" "replctl move $standby"
# A stopping Asterisk first takes the audio back, and may exit before it has sent the BYE.
wait_for 10 "the move ends the call" grep -q '^ended' "$T/call.log"
say "a hung count stops a waiting move, but no plain one, which ends a call with direct_media"

wait_for 20 "the audio is direct again" is_direct
settle_site
mark=$(call_mark)
power_off "$active"
wait_for 30 "$standby takes over" on "$standby" "(replctl status --json || :) | grep '\"phase\": *\"running'" > /dev/null
wait_for 10 "the call has audio" has_audio_since "$(call_mark)"
has_no_end "the power cut"
say "the audio of that call survives a power cut: longest gap $(call_since "$mark" | cut -d ' ' -f 2) s"

power_on "$active"
settle
run "$active" "rm /hang"
stop_phone
(outside setsid "$here/asterisk/held_call.py" $address >> "$T/call.log" 2>&1 &)
settle_site
mark=$(call_mark)
run "$standby" "replctl protect --undo --yes"
on "$active" "replctl protect --undo --yes" > "$T/undo.log" 2>&1 &
wait_for 30 "protect waits" grep -q 'waiting .* 1 call' "$T/undo.log"
wait_for 10 "the call has audio" has_audio_since "$(call_mark)"
has_no_end protect
stop_phone
wait $! || die "protect has failed after the call"
say "protect waits for the call too"
