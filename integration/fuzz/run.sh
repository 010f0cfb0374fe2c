#!/bin/bash
# Fuzzes each parser of the project for some time, starting from the inputs in corpus/.
#
#   integration/fuzz/run.sh [--seconds N] [--seed N] [TARGET...]
#
# Without targets it runs all of them. A given seed always starts with the same inputs. It needs the
# project's Rust toolchain and a C++ compiler. The exit code is 0 only if nothing was found.
# README.md explains how to handle a finding.

set -u
cd "$(dirname "$0")" || exit 1
seconds=10 seed=0
while [ $# != 0 ]; do
    case $1 in
        --seconds) seconds=${2:?}; shift 2 ;;
        --seed) seed=${2:?}; shift 2 ;;
        -*) echo "unknown option $1" >&2; exit 2 ;;
        *) break ;;
    esac
done
if [ $# = 0 ]; then
    for target in fuzz_targets/*.rs; do set -- "$@" "$(basename "$target" .rs)"; done
fi

# Share the main target directory, to reuse its compiled dependencies.
dir=$(realpath -m "${CARGO_TARGET_DIR:-../../target}")
RUSTC_WRAPPER=$PWD/rustc.sh cargo build --release --target-dir "$dir" --bins || exit 1

mkdir -p "$dir/fuzz/found"
code=0
for target in "$@"; do
    log=$dir/fuzz/$target.log
    mkdir -p "$dir/fuzz/corpus/$target"
    if "$dir/release/$target" -max_total_time="$seconds" -seed="$seed" -timeout=10 -print_final_stats=1 \
        -artifact_prefix="$dir/fuzz/found/$target-" "$dir/fuzz/corpus/$target" "corpus/$target" > "$log" 2>&1; then
        echo "$target: $(sed -n 's/^stat::number_of_executed_units: *//p' "$log") inputs"
    else
        echo "$target: found something"
        grep -vE '^#[0-9]+|^stat::' "$log" | tail -n 30
        code=1
    fi
done
exit $code
