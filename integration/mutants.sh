#!/bin/bash
# Mutation testing: changes the code in one place at a time, and checks that a unit test fails.
# Exits with 0 only if no mutant survives or times out.
#
#   integration/mutants.sh                         all parts
#   integration/mutants.sh supervisor              tools/manager/supervisor
#   integration/mutants.sh core                    the exemption (O1 to O3) and the drops (M6 to M8)
#   integration/mutants.sh plans                   the executor, and the planners of the commands
#   integration/mutants.sh supervisor --iterate    skips the mutants that earlier runs have caught
#   integration/mutants.sh supervisor -f lease.rs  all options go to cargo-mutants
#
# A survivor needs a test, or shows dead code. If it cannot change any behaviour, exclude it in
# .cargo/mutants.toml, with the reason. cargo-mutants swaps && and ||, but drops no operand, so give
# each operand of a new condition its own test case.
#
# Each mutant needs a build, so CI does not run this script. It works on a temporary copy of the
# sources. cargo-mutants is installed in target/cargo-mutants, and the results are in target/mutants.

set -eu -o pipefail
cd "$(dirname "$0")/.."
version=27.1.0
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
program=$target/cargo-mutants/bin/cargo-mutants
# Mutated builds must not replace the real ones.
unset CARGO_TARGET_DIR

case ${1-} in
supervisor | core | plans)
    parts=("$1")
    shift
    ;;
'' | -*) parts=(supervisor core plans) ;;
*)
    echo "usage: integration/mutants.sh [supervisor|core|plans] [cargo-mutants options]" >&2
    exit 2
    ;;
esac

if [ "$("$program" mutants --version 2> /dev/null)" != "cargo-mutants $version" ]; then
    cargo install cargo-mutants --version "=$version" --debug --locked --root "$target/cargo-mutants"
fi

# The rest of a line after `planted!(...) &&` never runs without the feature. The names of its
# mutants do not show that, so they are excluded by their position.
mapfile -t planted < <(grep -rn 'planted!' tools/manager/supervisor/src replicator/src/replica/consensus | awk -F: '{
    code = substr($0, length($1 $2) + 3)
    if (!match(code, /[^!]planted!\([A-Za-z]+\) &&/)) next
    columns = length(code)
    for (at = RSTART; at < length(code); at++) columns = columns "|" at
    print "--exclude-re=^" $1 ":" $2 ":(" columns "):"
}')

status=0
for part in "${parts[@]}"; do
    case $part in
    supervisor) scope=(--package supervisor) ;;
    plans)
        scope=(--package=repl-{base,service,protect} --file=tools/replctl/base/src/procedure/{executor,plan}.rs)
        scope+=(--file=tools/manager/{protect/src,operate/src/rollout}'/**/plan'{.rs,'/*.rs'})
        ;;
    core)
        scope=(
            --package replicator --file '**/consensus/exemption.rs' --file '**/membership/planner.rs'
            --re 'exemption\.rs|::(droppable|drop_confirmed|drop_missing|can_commit_under)\b'
            --cargo-test-arg replica::consensus::
        )
        ;;
    esac
    mkdir -p "$target/mutants/$part"
    "$program" mutants --output "$target/mutants/$part" "${scope[@]}" "${planted[@]}" "$@" || status=$?
done
exit "$status"
