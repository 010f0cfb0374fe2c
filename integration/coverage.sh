#!/bin/bash
# Reports which lines of the core are covered by the unit tests, the scenarios and some random runs.
# Prints the coverage of each file, and the uncovered lines of each function.
#
#   integration/coverage.sh [SEEDS]     the default is 300 seeds
#   integration/coverage.sh --report    runs nothing, and prints the last report again
#
# An uncovered coincidence deserves a scenario: memory or the journal fills up during an operation,
# a log changes while it is fetched, or one particular disk operation fails. Other lines are
# expected to be uncovered:
#
# - planted bugs (`planted!`), which are off here, and code that runs at compile time
# - refusals that only produce a message for an operator
# - frames that no version sends; the decoders' unit tests and the fuzzers cover them
# - guards (`let ... else { return }`) that repeat a check of their caller
#
# The script takes minutes, so CI does not run it. All its files are in target/coverage. The
# toolchain has no llvm-tools, so `cov` from the crate llvm_profparser reads the profiles. That tool
# is built for rustc's LLVM version, which determines their format. A line counts as covered if any
# part of it ran. Test files are left out.

set -eu -o pipefail
cd "$(dirname "$0")/.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
dir=$target/coverage
profiles=$dir/profiles

measure() { # measure SEEDS
    local seeds=$1
    mkdir -p "$dir"
    rm -rf "$profiles"
    mkdir "$profiles"

    cov=$dir/tools/bin/cov
    if [ ! -x "$cov" ]; then
        llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
        cargo install -q llvm_profparser --version =0.15.0 --locked --features "__llvm_$llvm" \
            --root "$dir/tools" --target-dir "$dir/tools/build"
    fi

    # Instrument only the core, and the simulator, into which the core's generic code is compiled.
    wrapper=$dir/rustc
    cat > "$wrapper" << 'END'
#!/bin/sh
for word; do
    case $word in replicator | simulator | sim) exec "$@" -C instrument-coverage ;; esac
done
exec "$@"
END
    chmod +x "$wrapper"
    export RUSTC_WORKSPACE_WRAPPER=$wrapper CARGO_TARGET_DIR=$dir

    build() { # build PACKAGE CARGO-ARGUMENT...: prints the program
        local package=$1
        shift
        LLVM_PROFILE_FILE=/dev/null cargo "$@" -q --locked --profile ci -p "$package" --message-format json-render-diagnostics |
            sed -n 's/.*"executable":"\([^"]*\)".*/\1/p'
    }

    run() { # run NAME PROGRAM ARGUMENT...: writes its line counts to NAME.lines
        local name=$1 program=$2 start=$SECONDS
        shift 2
        LLVM_PROFILE_FILE=$profiles/$name.profraw "$program" "$@" > "$profiles/$name.log" 2>&1 || {
            echo "$name failed:"
            tail -n 20 "$profiles/$name.log"
            exit 1
        }
        "$cov" show --instr-profile "$profiles/$name.profraw" --object "$program" > "$profiles/$name.lines"
        echo "ran $name ($((SECONDS - start)) s)"
    }

    units=$(build replicator test --lib --no-run)
    scenarios=$(build simulator test --lib --no-run)
    simulator=$(build simulator build --bin sim)
    run units "$units" -q
    SWEEP=all run scenarios "$scenarios" -q
    run random "$simulator" --seeds "$seeds" --from 1
}

[ "${1-}" = --report ] || measure "${1:-300}"

awk '
    function is_test(file) { return file ~ /(^|\/)(tests|testing)(\.rs|\/)/ }

    # A line without a number starts the next file of the report.
    !/^ *[0-9]+\|/ {
        file = ""
        at = index($0, "replicator/src/")
        if (at) {
            file = substr($0, at + length("replicator/src/"))
            sub(/:$/, "", file)
            if (is_test(file)) file = ""
        }
        within = ""
        next
    }
    file == "" { next }
    {
        split($0, part, "|")
        line = part[1] + 0
        source = substr($0, index($0, "|") + 1)
        source = substr(source, index(source, "|") + 1)
        if (match(source, /(^|[ (])fn [a-z_0-9]+/)) {
            within = substr(source, RSTART, RLENGTH)
            sub(/.*fn /, "", within)
        }
        if (part[2] !~ /[0-9]/) next
        if (!((file, line) in hits)) {
            hits[file, line] = 0
            place[file, line] = within
            text[file, line] = source
            files[file] = 1
            if (line > last[file]) last[file] = line
        }
        hits[file, line] += part[2]
    }

    END {
        sorted = "sort"
        for (file in files) {
            total = reached = 0
            for (line = 1; line <= last[file]; line++) if ((file, line) in hits) {
                total++
                if (hits[file, line] > 0) reached++
            }
            all += total
            all_reached += reached
            printf "%-32s %5d of %5d lines  %5.1f %%\n", file, reached, total, 100 * reached / total | sorted
        }
        close(sorted)
        printf "%-32s %5d of %5d lines  %5.1f %%\n\n", "all", all_reached, all, 100 * all_reached / all
        sorted = "sort -t: -k1,1 -k2,2n"
        for (file in files) for (line = 1; line <= last[file]; line++)
            if ((file, line) in hits && !hits[file, line]) printf "%s:%d: %s: %s\n", file, line, place[file, line], text[file, line] | sorted
        close(sorted)
    }
' "$profiles"/*.lines
