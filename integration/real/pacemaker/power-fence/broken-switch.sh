# shellcheck shell=bash disable=SC2154
# A host dies together with its power switch. Nothing happens until the admin follows the verdict.
for role in standby active; do
    lost=${!role}
    survivor=$(printf '%s\n' "${hosts[@]}" | grep -vx "$lost")
    set_switch fails
    kill_host "$lost"
    wait_for 20 "the fence fails" has_failed "$lost"
    wait_for 10 "the verdict asks for a confirmation" gives "$survivor" 0 "replctl status --all" "^pbx is down" "stonith_admin --confirm $lost"
    ! serves || die "$survivor serves without a fence"
    run "$survivor" "echo $lost | $(grep -o "replctl confirm-stopped .*" "$T/said.log")"
    wait_for 30 "$survivor serves alone" serves_alone "$survivor"
    set_switch works
    repair_host "$lost"
    settle
    rm "$switch"/failed-*
done
