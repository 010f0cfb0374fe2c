#!/bin/bash
# Runs the tests. integration/parts.txt is the table of their parts, which share one build with the
# profile "ci".
#
#   integration/test.sh                  the default run
#   integration/test.sh changed [BASE]   up to 60 minutes of the parts that the changes since BASE can
#                                        affect, the quickest first. It names those that it leaves out.
#                                        Uncommitted and new files count. BASE is the upstream branch by
#                                        default, or else HEAD. It can also be FROM..TO
#   integration/test.sh ci               every check that a change must pass
#   integration/test.sh all [--fresh]    before a release: every part, by default with SWEEP=all. It keeps
#                                        each pass whose row names no changed file, except with --fresh
#   integration/test.sh PART...          only these parts. PART/NAME is one situation; PART/ names them
#   integration/test.sh --dry-run ...    only prints the chosen parts, their packages and their estimate
#   integration/test.sh --help           this text, and the parts of each run
#
# Environment variables:
#
#   SWEEP=N        runs the Nth sixth of the long sweeps, or all of them with "all". The default is 1.
#   TEST_SEED=N    seeds the tests' random choices. The default follows from SWEEP.
#   DEBIAN=RELEASE chooses the test hosts' Debian: 12, 13 or sid. The default is 12, or 13 on a newer machine
#   LINUX=VERSION  chooses the guests' kernel: 6.1 (the default), 6.12 or newest
#   NO_INSTALL=1   installs nothing
#   REFRESH=1      makes the parts that follow a guide write their real output to it
#   AT_ONCE=N      runs N scripts with real clusters at a time
#   TEST_CACHE=DIR keeps Debian roots, kernels and released versions there, for a new target
#                  directory. The default is ~/.cache/replicator-tests
#   TMPDIR=DIR     keeps the clusters' files there. Without it, root with 16 GiB of free memory gets
#                  an ext4 in memory, except with KEEP
#
# As root, the script installs the Debian packages of the chosen parts, without starting or enabling any
# service. A test that lacks a package or a right is skipped, with the reason.
#
# Logs are in target/test-logs. The file "times" has each part's processor time, which limits the speed
# of a run. The last line is "N passed, N failed, N skipped". Each test of a suite counts as one, and so
# does each other part.

set -u
cd "$(dirname "$0")/.." || exit 1
# Debian leaves the sbin directories out of a normal user's PATH.
export PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin LC_ALL=C CARGO_TERM_COLOR=never
target=$(realpath -m "${CARGO_TARGET_DIR:-target}") logs=$target/test-logs
arguments=() only_prints='' fresh=
for word in "$@"; do
    case $word in
        --dry-run | --help | -h) only_prints+=$word ;;
        --fresh) fresh=yes ;;
        *) arguments+=("$word") ;;
    esac
done
export REPLICATOR_PROGRAMS=$target/ci
# Long sweeps are split into six parts. The default is always the first part, with fixed seeds, so
# that an unrelated commit cannot run into an old fault.
[ "${arguments[*]}" != all ] || : "${SWEEP:=all}"
export SWEEP=${SWEEP:-1}
[[ $SWEEP == [1-6] || $SWEEP == all ]] || { echo "SWEEP must be 1 to 6, or all" >&2; exit 2; }
[ "$SWEEP" != all ] || export NEXTEST_PROFILE=${NEXTEST_PROFILE:-whole-sweeps}
export TEST_SEED=${TEST_SEED:-${SWEEP/all/7}}
export PROPTEST_RNG_SEED=$TEST_SEED

. integration/runner/table.sh
. integration/runner/changed.sh
. integration/runner/report.sh
. integration/runner/results.sh
. integration/runner/machine.sh
. integration/runner/commands.sh
. integration/runner/schedule.sh

if [ "${PID_WITH_OWN_MOUNTS:-}" = $$ ]; then
    mount_disk_in_memory 2> /dev/null
elif [ -z "$only_prints" ] && wants_disk_in_memory; then
    PID_WITH_OWN_MOUNTS=$$ exec "${own_mounts[@]}" integration/test.sh "$@"
fi

read_table
if [[ $only_prints == *-h* ]]; then
    sed -n '2,/^$/s/^# \?//p' integration/test.sh
    print_runs
    exit 0
fi

set -- "${arguments[@]}"
order=stages
case $#:${1:-} in
    0:) want_run default ;;
    1:ci | 1:all) want_run "$1" ;;
    [12]:changed)
        find_changes "${2:-}"
        want_affected "${changed_paths[@]}"
        [ ${#wanted[@]} != 0 ] || say "nothing to test; for the last commit, run: integration/test.sh changed HEAD~1"
        order=quickest
        ;;
    *:changed) refuse "changed takes one commit at most" ;;
    *) for name in "$@"; do want_named "$name"; done ;;
esac
complete_choice
[[ -z $fresh || $* == all ]] || refuse "--fresh belongs to all"
# The results need git, which lists the files of the checkout.
if [ "$*" = all ] && git rev-parse --git-dir > /dev/null 2>&1; then
    keep_valid_results
    count_part=count_and_record
fi
sort_wanted $order
if [ -n "$only_prints" ] || [ $order = quickest ]; then
    for name in "${wanted[@]}"; do printf '%-20s %s\n' "$name" "${reason_of[$name]//[[:cntrl:]]/?}"; done
fi
if [ -n "$only_prints" ]; then
    print_left_out
    say "packages: $(packages_for "${wanted[@]}" | xargs)"
    say "${#wanted[@]} parts, estimated at $((($(cold_seconds "${wanted[@]}") + 59) / 60)) minutes on two cores"
    exit 0
fi

mkdir -p "$logs" && : > "$logs/times" || exit 1
link_cache
say "seed $TEST_SEED, sweep $SWEEP of 6"
mapfile -t missing < <(missing_for "${wanted[@]}")
if [ ${#missing[@]} != 0 ] && may_install; then
    say "installing ${missing[*]}"
    begin packages
fi
run_wanted
sort -rn -o "$logs/times" "$logs/times"
mapfile -t missing < <(missing_for "${wanted[@]}")
[ ${#missing[@]} = 0 ] || echo "missing packages: ${missing[*]} (apt-get install ${missing[*]})"

forget_failed_parts
count_kept_parts
print_left_out
repeat_failures
echo "$SECONDS s"
echo "$passed passed, $failed failed, $skipped skipped"
[ "$failed" = 0 ]
