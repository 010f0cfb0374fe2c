# shellcheck shell=bash disable=SC2154,SC2034
# Calls with random histories survive three faults each: power cuts and moves, in turn.
faults=(lose_power move_service) turn=0 at_once=${AT_ONCE:-50}
: > "$T/histories.log"
for ((batch = 0; batch * at_once < ${CALLS:-50}; batch++)); do
    coproc exec_outside nice -n -15 python3 -B "$here/freeswitch/histories.py" "$address" "${SEED:-1}.$batch" "$at_once" 3 2>> "$T/phones.log"
    at_end "kill $COPROC_PID"
    exec 3<&"${COPROC[0]}" 4>&"${COPROC[1]}"
    while read -r word rest <&3; do
        [ "$word" = ready ] || { echo "$word $rest" >> "$T/histories.log"; continue; }
        mend_site
        await_status "$standby" "and $rest of $rest would return"
        ${faults[turn++ % 2]}
        reports_returned "$rest of $rest"
        echo >&4
    done
done
mend_site
for kind in . hold: waiting: timer- transfer- proxy nat 'bypass|released'; do
    say "$kind: $(grep -cE "^kept.*($kind)" "$T/histories.log") of $(grep -cE "$kind" "$T/histories.log") calls are kept"
done
! grep ^LOST "$T/histories.log" && [ "$(wc -l < "$T/histories.log")" = $((batch * at_once)) ]
