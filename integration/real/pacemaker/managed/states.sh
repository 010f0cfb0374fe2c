# shellcheck shell=bash disable=SC2154
# Seeded states of standbys, bans and fail counts. Where can-stop says yes, the service must survive
# a real shutdown. Where it says no, it must end, and the verdict's commands must bring it back.
#
#   STATES=N TEST_SEED=S
seed=${TEST_SEED:-1} answers=''

# hinder HOST: adds a random state to $state. Several of them leave the host usable.
hinder() {
    local resources=(disk files address asterisk) command
    local one=${resources[RANDOM % 4]}
    local failed="attrd_updater -N $1 -n last-failure-$one#start_0 -U $EPOCHSECONDS && attrd_updater -N $1 -n fail-count-$one#start_0 -U"
    case $((RANDOM % 11)) in
        0) command="crm_standby -N $1 -v on" ;;
        1) command="crm_standby -N $1 -v on -l reboot" ;;
        2) command="crm_resource --ban -r g_pbx -N $1" ;;
        3) command="crm_resource --ban -r $one -N $1 --lifetime PT1H" ;;
        4) command="crm_resource --ban -r ms_repl --promoted -N $1" ;;
        5 | 6) command="$failed INFINITY" ;;
        7) command="crm_attribute -N $1 -n maintenance -v true" ;;
        8) command="$failed 2" ;;
        9) command="crm_resource --ban -r fence -N $1" ;;
        10) command=true ;;
    esac
    state+=("$command")
}
# Each monitor renews a score, and 1000 shows that it has seen the stop.
has_new_scores() { ! on "$1" "cibadmin -Q -o status" | grep -q 'name="master-repl" value="10000"'; }
# A verdict names no ban while the service moves, or while a returning host causes an election. But
# Pacemaker is never idle while a ban keeps it from unfencing that host.
is_mended() {
    local code
    on "$1" "crm_resource --wait --timeout 20s" > /dev/null 2>&1
    code=$?
    follow_status "$1" && [ $code = 0 ] && is_whole
}

# The simulation of a failure would succeed, although no other host may use the fence device.
for n in "${hosts[@]}"; do [ "$n" = "$active" ] || run "$active" "crm_resource --ban -r fence -N $n"; done
expect "$active" 0 "replctl check" "fence is banned from .*cannot fence $active"
wait_for 20 "the verdict names the ban" gives "$active" 0 "replctl status --all" "^pbx is degraded" "cannot fence $active"
wait_for 40 "the verdict's command ends the ban" is_mended "$active"
run "$active" "crm_resource --clear -r fence"
settle

for ((round = seed; round < seed + ${STATES:-10}; round++)); do
    RANDOM=$round state=()
    for n in "${others[@]}"; do hinder "$n"; done
    stopped=$active observer=$standby
    [ $((RANDOM % 6)) != 0 ] || stopped=$standby observer=$active
    run "$active" "set -e; $(printf '%s\n' "${state[@]}")"
    on "$stopped" "replctl can-stop" > "$T/can-stop.log" 2>&1
    code=$?
    answers+=" $code"
    say "seed $round: $active serves; $(printf '%s; ' "${state[@]##*&& }")can-stop on $stopped exits $code"
    shut_down "$stopped"
    if [ $code != 0 ]; then
        [[ ${state[*]} == *maintenance* ]] || wait_for 20 "the scores are new" has_new_scores "$observer"
        is_idle "$observer"
        ! serves || die "seed $round: the service has survived"
        expect "$observer" 0 "replctl status --all" '^pbx is down'
        follow_status "$observer"
    fi
    wait_for 20 "seed $round: the service runs" has_left "$stopped"
    power_on "$stopped"
    wait_for 40 "seed $round: the verdict's commands end all obstacles" is_mended "$observer"
    run "$observer" "crm_resource --clear -r fence && crm_resource --cleanup"
    settle
done
[ -n "${STATES:-}" ] || [[ $answers == *' 0'* && $answers == *' 10'* ]] || die "the states have only one answer:$answers"
