#!/bin/bash
# Which lines of the core the unit tests, the simulator's tests and some hundred random lives reach, by file, and each line that they do not,
# by function.
#
#   integration/coverage.sh [SEEDS]     300 unless told
#   integration/coverage.sh --report    runs nothing: what the last run reached, again
#
# What is worth a scenario is a coincidence that nothing has reached: memory or the ring is full in the midst of something, a log changes while it
# is fetched, a disk fails in the one operation that is meant. The rest has its reasons: bugs that are planted and off here (`planted!`); what the
# compiler evaluates; refusals, which are a sentence for an operator; frames that no version of this program sends, which the decoders' unit
# tests and the fuzzer have; and guards, `let ... else { return }` where the caller has looked at the same.
#
# It takes minutes, so it is run by hand. Everything it makes, its tool included, is in target/coverage. The toolchain has no llvm-tools, so the
# profiles are read by `cov` of the crate llvm_profparser; what an instrumented program writes is of the format of rustc's LLVM. A line counts as
# reached if any part of it was; the tests' own files are left out.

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

    # Only what is to be measured is instrumented, and the simulator, which the core's generic code becomes a part of.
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

    run() { # run NAME PROGRAM ARGUMENT...: leaves what it reached in NAME.lines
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
    lives=$(build simulator build --bin sim)
    run units "$units" -q
    SWEEP=all run scenarios "$scenarios" -q
    run lives "$lives" --seeds "$seeds" --from 1
}

[ "${1-}" = --report ] || measure "${1:-300}"

awk '
    function is_test(file) { return file ~ /(^|\/)(tests|testing)(\.rs|\/)/ }

    # A file of the report begins.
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
