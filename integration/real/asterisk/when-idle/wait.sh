# shellcheck shell=bash disable=SC2154,SC2034
# A wait refuses no call, and its limit and Ctrl-C change nothing. A plain move names the calls.
start_held_call
mark=$(call_mark)
wait_for 20 "the status has the call" on "$standby" "replctl status --all | grep '1 call on $active'" > /dev/null
run "$active" "(replctl check || :) > check; grep 'has 1 call' check && grep 'nbdfuse.*risky-host' check"
fails "$standby" "nothing was stopped.*1 call" "replctl move $standby --when-idle --timeout 2"
fails "$active" "1 call" "replctl can-stop --when-idle"
fails "$active" "1 call" "replctl drill --yes --timeout 1"
reports "$active" "last drill: none is recorded"
run "$standby" "replctl can-stop --when-idle"
on "$active" "echo \$\$ > mover; exec env --default-signal replctl move $standby --when-idle" > "$T/mover.log" 2>&1 &
wait_for 20 "the move waits" grep -q 'waiting .* 1 call' "$T/mover.log"
takes_calls during-wait
run "$active" "kill -INT \$(< mover)"
! wait $! || die "the interrupted move has succeeded"
settle_site
has_no_end "a wait"
run "$active" "replctl move $standby 2>&1 | grep 'ends 1 call'"
settle_site
