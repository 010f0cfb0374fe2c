# shellcheck shell=bash disable=SC2154
# Starts the wanted parts, each when its kind allows:
#
#   lint     two at a time, beside everything else
#   cargo    one at a time, because they use all cores and share the target directory
#   alone    no other cluster beside it. Under load, a failover takes longer than a phone waits, and
#            the two guests of from-drbd would take both cores from other clusters
#   guest    keeps one core busy, and gets one that no other guest has
#   site     has the time-outs that "replctl protect" sets, which must hold on a busy machine
#   script   mostly waits for leases, disks and packages
#   suite    no other cluster beside it, because it runs many, whose heartbeats would be late
#
# AT_ONCE guests, sites and scripts run together.

declare -A begun=() running=() guest_on=()
declare -A stage_of=([cargo]=0 [lint]=0 [alone]=1 [guest]=2 [site]=3 [script]=4 [suite]=5)
at_once=${AT_ONCE:-3}
[[ $at_once =~ ^[1-9][0-9]*$ ]] || refuse "AT_ONCE must be 1 or more"
read -ra cores < <(/usr/bin/python3 -Sc 'import os; print(*sorted(os.sched_getaffinity(0))[:2])' 2> /dev/null || echo 0)
export PORTS=12000
# The function that counts a part at its end.
count_part=ended

# sort_wanted quickest|stages: the builds come first. The quickest parts give an early answer. Stages,
# each with its longest part first, end sooner.
sort_wanted() {
    local name
    mapfile -t wanted < <(for name in "${wanted[@]}"; do
        case $name:$1 in
            build:* | compile:*) echo "-1 0 $name" ;;
            *:quickest) echo "0 ${seconds_of[$name]} $name" ;;
            *) echo "${stage_of[${kind_of[$name]}]} -${seconds_of[$name]} $name" ;;
        esac
    done | sort -k 1,1n -k 2,2n | cut -d ' ' -f 3)
}

begin() { # PART
    [ "$1" = packages ] || say "$1"
    begun[$1]=$SECONDS
    # Start the part in its own process group, so that all its processes can be stopped.
    set -m
    {
        # Real clusters have timeouts, so they get the processor first.
        ! is_in "$1" core core-short lint scripts || renice -n 19 "$BASHPID" > /dev/null
        # A guest runs a whole machine on one core, and needs priority to meet its timeouts.
        [[ ${kind_of[$1]:-} != guest && $1 != from-drbd ]] || renice -n -10 "$BASHPID" > /dev/null 2>&1 || :
        export TEST_SKIPS_FILE=$logs/$1.skips TEST_TIME_FILE=$logs/$1.time
        : > "$TEST_SKIPS_FILE"
        : > "$TEST_TIME_FILE"
        TIMEFORMAT=$'user %U\nsystem %S'
        time run "$1" > "$logs/$1.log" 2>&1 < /dev/null
    } 2>> "$logs/$1.time" &
    running[$1]=$!
    set +m
    # The demo and the Rust tests take their ports from 20000 on.
    PORTS=$((PORTS < 19900 ? PORTS + 100 : 12000))
}

# fewer_than COUNT KIND...: whether fewer parts of these kinds are running
fewer_than() {
    local name count=0
    for name in "${!running[@]}"; do ! is_in "${kind_of[$name]:-none}" "${@:2}" || count=$((count + 1)); done
    [ $count -lt "$1" ]
}

# is_done PART: whether the part has ended, or is not wanted
is_done() { [ -z "${running[$1]:-}" ] && { [ -n "${begun[$1]:-}" ] || ! is_in "$1" "${wanted[@]}"; }; }

# Guests have priority, so they leave one core to the sites and scripts until all those have ended.
begin_guest() {
    local name core free=("${cores[@]}")
    for name in "${wanted[@]}"; do
        [[ ${kind_of[$name]} != @(site|script) ]] || is_done "$name" || free=("${cores[-1]}")
    done
    for core in "${free[@]}"; do
        [ -z "${running[${guest_on[$core]:-none}]:-}" ] || continue
        PROCESSOR=$core begin "$1"
        guest_on[$core]=$1
        return
    done
}

begin_what_fits() {
    local name is_blocked=
    is_done packages && is_done build && is_done compile && fewer_than 1 alone suite || is_blocked=yes
    for name in "${wanted[@]}"; do
        [ -z "${begun[$name]:-}" ] || continue
        case ${kind_of[$name]}:$is_blocked in
            lint:*) if is_done packages && fewer_than 2 lint; then begin "$name"; fi ;;
            cargo:*) if fewer_than 1 cargo && { [ -z "${packages_of[$name]:-}" ] || is_done packages; }; then begin "$name"; fi ;;
            alone: | suite:)
                # The clusters of "verdicts" lose their leases beside the simulator.
                if fewer_than 1 guest site script && [[ $name != verdicts || -z ${running[core]:-} ]]; then begin "$name"; fi
                is_blocked=yes
                ;;
            guest:) if fewer_than "$at_once" guest site script; then begin_guest "$name"; fi ;;
            site: | script:) if fewer_than "$at_once" guest site script; then begin "$name"; fi ;;
        esac
    done
}

# give_up KIND...: drops those parts, after the build that they need has failed
give_up() {
    local name kept=()
    for name in "${wanted[@]}"; do
        # The lints may explain the failure.
        [ "$name" != lint ] && is_in "${kind_of[$name]}" "$@" || kept+=("$name")
    done
    wanted=("${kept[@]}")
}

# Ctrl-C stops all parts, and each script cleans up.
stop_all() {
    trap '' INT TERM
    local pid
    for pid in "${running[@]}"; do kill -TERM -- "-$pid"; done
    wait
    [ $count_part = ended ] || say "stopped; for the remaining parts, run: integration/test.sh all"
    exit 130
}

# Waits for the end of a part, and sets $name and $code. "wait -n" can miss a part that has ended
# before the call. The loop starts no process, so it can wait for no other child than an ended part.
await_part() {
    while :; do
        for name in "${!running[@]}"; do
            ! kill -0 "${running[$name]}" 2> /dev/null || continue
            wait "${running[$name]}"
            code=$?
            unset "running[$name]"
            return
        done
        read -rt 0.2 <> "$logs/.pause"
    done
}

run_wanted() {
    local name code
    trap stop_all INT TERM
    [ -p "$logs/.pause" ] || mkfifo "$logs/.pause" || exit
    while begin_what_fits; [ ${#running[@]} != 0 ]; do
        await_part
        $count_part "$name" $((SECONDS - begun[$name])) "$code"
        case $name:$code in
            *:0) ;;
            build:*) give_up cargo alone guest site script suite ;;
            compile:*) give_up suite ;;
        esac
    done
}
