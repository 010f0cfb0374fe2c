# shellcheck shell=bash disable=SC2154,SC2034
# Counts and prints the results of the parts.

passed=0 failed=0 skipped=0 failed_parts=()
declare -A skips_of

say() { echo "== $*"; }
pass() { passed=$((passed + 1)); echo "passed: $1 ($2 s)"; }
skip() { skipped=$((skipped + 1)); echo "skipped: $1 ($2)"; }
fail() {
    failed=$((failed + 1)) failed_parts+=("$1")
    echo "failed: $1; the end of $2:"
    tail -n 60 "$2" | sed 's/^/    /'
}

# Names each failed part again, with its reason. A CI service may keep only the end of the output.
repeat_failures() {
    local name
    for name in "${failed_parts[@]}"; do
        echo "FAILED: $name"
        { grep -aE '^FAILED|^ +(FAIL|TIMEOUT|SIGABRT) ' "$logs/$name.log" || tail -n 5 "$logs/$name.log"; } |
            awk '!seen[$0]++ && ++count <= 5 { print "    " substr($0, 1, 300) }'
    done
}

# ended NAME SECONDS CODE: counts and reports a finished part. Exit code 0 means passed. 77 means
# skipped, and the log's last SKIP line has the reason.
ended() {
    local name=$1 seconds=$2 code=$3 log=$logs/$1.log line
    # The checks that the part has left out, from integration::report_skip and from skip_check.
    while read -r line; do
        skipped=$((skipped + 1))
        echo "skipped: $line"
    done < <(sort -u "$logs/$name.skips")
    awk -v name="$name" -v seconds="$seconds" '{ cpu += $2 } END { printf "%5d s of CPU in %4d s  %s\n", cpu, seconds, name }' \
        "$logs/$name.time" >> "$logs/times"
    case $name:$code in
        packages:0) say "installed the missing packages, $SECONDS s after the start" ;;
        packages:*) echo "could not install all packages:" && tail -n 5 "$log" ;;
        core*:* | tests*:* | verdicts:*) suite "$@" ;;
        *:0) pass "$name" "$seconds" ;;
        *:77) skip "$name" "$(sed -n 's/^SKIP: //p' "$log" | tail -n 1)" ;;
        *) fail "$name" "$log" ;;
    esac
}

# suite NAME SECONDS CODE: like ended, for a test runner. Adds the runner's own counts.
suite() {
    local name=$1 seconds=$2 code=$3 log=$logs/$1.log good bad ignored
    # nextest: "Summary [..] 9 tests run: 7 passed, 2 failed, 1 skipped"; cargo test: "test result: ..."
    count() { sed -nE "/^ *Summary |^test result: /s/.*[ ,]([0-9]+) $1.*/\1/p" "$log" | awk '{ n += $1 } END { print n + 0 }'; }
    good=$(count passed) bad=$(($(count failed) + $(count 'timed out') + $(count 'exec failed')))
    ignored=$(sed -nE '/^ *Summary /s/.* ([0-9]+) skipped.*/\1/p; /^test result: /s/.* ([0-9]+) ignored.*/\1/p' "$log" | awk '{ n += $1 } END { print n + 0 }')
    # nextest also calls the tests skipped that a filter leaves out. A real skip has a reason.
    if [[ $name == @(tests|core)-* ]] && grep -q '^ *Summary ' "$log"; then
        sed -i -E '/^ *SKIP /{ /\].* \[/!d }' "$log"
        # A test outside the filter has a reason too, because nothing was installed for it.
        sed -i -E "/^ *SKIP /{ /${skips_of[$name]:-.}/!d }" "$log"
        ignored=$(grep '^ *SKIP ' "$log" | sort -u | wc -l)
    fi
    passed=$((passed + good)) skipped=$((skipped + ignored))
    # "SKIP [..] (..) binary [reason] test", or "test [reason] test ... ignored".
    sed -nE 's/^ *SKIP \[[^]]*\] (\([^)]*\) )?[^ ]+ (.*)/\2/p; s/^test (.*[^ ]) +\.\.\. ignored.*/\1/p' "$log" |
        sed -E 's/^\[([^]]*)\] (.*)/skipped: \2 (\1)/; t; s/(.*)/skipped: \1 (ignored)/' | sort -u
    if [ "$code" != 0 ] && [ "$bad" = 0 ]; then bad=1; fi
    if [ "$bad" = 0 ]; then
        echo "passed: $name, $good tests ($seconds s)"
    else
        grep -hE '^ +(FAIL|TIMEOUT|SIGABRT) |^test .* FAILED$' "$log" | sort -u | sed 's/^ */    /'
        # Print every panic, because the end of the log shows only the last one.
        grep -hA 3 ' panicked at ' "$log" | cut -c -400 | head -n 60 | sed 's/^ */    /'
        fail "$name" "$log"
        failed=$((failed + bad - 1))
    fi
}
