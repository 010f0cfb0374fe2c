# shellcheck shell=bash disable=SC2154,SC2034
# Runs one part. Most are a script, whose arguments are in parts.txt; the others are here.

# needs_check FILE: in a run of "changed", only a script that has changed, or that names a changed one
needs_check() {
    [ ${#changed_paths[@]} = 0 ] || is_in "$1" "${changed_paths[@]}" ||
        printf '/%s\n' "${changed_paths[@]##*/}" | grep '\.sh$' | grep -qFf - "$1"
}

check_scripts() {
    local file
    git ls-files -z -co --exclude-standard ':!*.md' | xargs -0 grep -lE '^#!/bin/(ba)?sh|^# shellcheck shell=' -- | while read -r file; do
        bash -n "$file" || exit 1
    done || return 1
    # Check one file at a time, because one call with all files is many times slower.
    for file in integration/*.sh integration/{real,real/*,real/*/*,runner,fuzz}/*.sh integration/real/kernel/newer-nbd-client benches/{src,real,real/race}/*.sh tools/packaging/*.sh .ci/run; do
        needs_check "$file" || continue
        shellcheck -x -P SCRIPTDIR:integration/real -S warning "$file" || return 1
    done
    for file in tools/manager/pbx/{serve,standby,setup,postgres,phones} tools/manager/providers/*; do shellcheck -x -P SCRIPTDIR -S warning "$file" || return 1; done
    shellcheck tools/pacemaker/ocf/* tools/fence/reset-when-fenced tools/packaging/debian/replicator.{postinst,prerm} tools/packaging/show-stores tools/packaging/witness/postinst
}

# Debian 12 has no ruff, so both linters come from PyPI, into the target directory.
check_python() {
    local env=$target/linters files
    local older='integration/real/(beside-drbd|capture|cluster-config|cluster|pbx|released|tools|web)\.py'
    if [ ! -x "$env/bin/mypy" ] && [ -z "${NO_INSTALL:-}" ]; then
        /usr/bin/python3 -m venv "$env" && "$env/bin/pip" install --quiet --no-compile ruff==0.17.8 mypy==2.5.0
    fi
    [ -x "$env/bin/mypy" ] || { echo "SKIP: ruff and mypy could not be installed"; return 77; }
    # The scripts of 0.1.0 are not linted. sip.py is a test, and needs no type annotations.
    mapfile -t files < <(git ls-files -co --exclude-standard '*.py' | grep -vxE "$older")
    "$env/bin/ruff" check --no-cache "${files[@]}" || return 1
    mapfile -t files < <(printf '%s\n' "${files[@]}" | grep -vx integration/real/pbx/sip.py)
    "$env/bin/mypy" --strict --cache-dir "$env/cache" "${files[@]}"
}

# The package selections for the two test suites.
core=(-p replicator -p simulator --features planted)
# The short form of "core" shares the programs' libraries, because it has their features.
core_short=(--lib -p replicator -p simulator -p integration)
others=(--workspace --exclude replicator --exclude simulator)

# build_tests NAME CARGO-ARGUMENT...
build_tests() {
    local name=$1
    shift
    if cargo nextest --version > /dev/null 2>&1; then
        cargo metadata --locked --format-version 1 --all-features --filter-platform "$(rustc --print host-tuple)" > "$target/$name-packages.json" &&
            cargo nextest list --list-type binaries-only --message-format json --locked --cargo-profile ci "$@" > "$target/$name.json"
    else
        cargo test --no-run --locked --profile ci --tests "$@"
    fi
}
build_plain_tests() { RUSTC_WRAPPER=${RUSTC_WRAPPER:-$PWD/integration/runner/rustc.sh} build_tests "$@"; }
# run_tests NAME FILTER CARGO-ARGUMENT...: runs the binaries from "build_tests NAME" that match
# nextest's filter. nextest does not call cargo for this, because other parts are building meanwhile.
# Without nextest, the arguments select those tests, or more.
run_tests() {
    local name=$1 filter=$2
    shift 2
    export TMPDIR=${TMPDIR:-/var/tmp}
    if cargo nextest --version > /dev/null 2>&1; then
        "${isolated[@]}" cargo nextest run --cargo-metadata "$target/$name-packages.json" --binaries-metadata "$target/$name.json" \
            --filterset "$filter" --no-tests pass --no-fail-fast --status-level skip
    else
        "${isolated[@]}" cargo test --config "target.'cfg(unix)'.runner = ['$PWD/integration/each-test.sh']" \
            --locked --profile ci --no-fail-fast "$@"
    fi
}

# The short forms of "tests". The first starts no cluster. The second adds the tests that compare a
# page with the programs, or that run backup, drbd, init, protect, restore or web.
unit_tests='not (package(integration) | binary(reactor)) | binary(docs)'
verb_tests="$unit_tests | binary(syncs) | test(/^(commands|contract|examples|failed_tools|metrics|needrestart|pages|programs|rewind::(interruptions|origins))::/)"
# A test that cannot run has its reason before its name.
sample='(^| )(failover|contract|packs|pages|links|chunks|media|scenarios::(fencing|flushes|quorum_lost|write_leases))::|^every_power_cut'
plain_sample='(^| )(failover::killing|chunks::|allocations::requests_allocate|every_command_|disks::a_(journal|store)_that_(fails|hangs)_on_the_primary)|^every_power_cut'
# The tests of each short form that can be ignored with a reason. The report leaves out all others.
declare -A skips_of=([tests-short]=$sample [tests-plain]=. [tests-plain-short]=$plain_sample [tests-verbs]=' failed_tools::')
# run_sample NAME CARGO-ARGUMENT...: the default run has each kind of test, but only a sample of the slow
# binaries. integration/each-test.sh reads the same two patterns.
run_sample() {
    export SLOW_BINARIES='cluster|faults|power|reactor|simulator|verdicts'
    export SAMPLE=$sample
    run_tests "$1" "not binary(/^($SLOW_BINARIES)\$/) | test(/$SAMPLE/)" "${@:2}"
}
# Most tests wait for clusters. .config/nextest.toml limits how many run at a time.
run_other_tests() { NEXTEST_TEST_THREADS=8 run_tests others "$1" --tests "${others[@]}" -- --skip verdicts_come_true; }

# run_plain_tests PATTERN: runs the tests of the data path where io_uring is refused. Of the slow
# binaries it runs only the tests that match.
run_plain_tests() {
    isolated+=(/usr/bin/python3 integration/real/sandbox.py)
    export SLOW_BINARIES='cluster|faults|nbd|power|reactor' SAMPLE=$1 NEXTEST_TEST_THREADS=8
    local quick='(kind(lib) & test(/^(reactor|control)::/))'
    run_tests others "($quick | (binary(/^($SLOW_BINARIES)\$/) & test(/$SAMPLE/))) - test(/^engines::/)" \
        --lib --test={reactor,cluster,faults,nbd,power} "${others[@]}" -- --skip engines::
}

# To install one package, apt can remove another one that is needed too, such as a backport of qemu-utils.
install_missing() {
    install_packages "${missing[@]}" || return
    mapfile -t missing < <(missing_for "${wanted[@]}")
    [ ${#missing[@]} = 0 ] || install_packages "${missing[@]}"
}

# run PART
run() {
    local words
    has_packages "$1" || return 77
    case $1 in
        packages) install_missing ;;
        format) cargo fmt --all --check ;;
        scripts) check_scripts ;;
        python) check_python ;;
        links) integration/links.py ;;
        named-blocks) /usr/bin/python3 -B integration/runner/manual_lint.py ;;
        # Use the same features as the tests, or everything would be built twice.
        build) cargo build --locked --profile ci --bins -p nbd-server -p tools -p integration -p benches -p demo --features nbd-server/record ;;
        lint) cargo clippy --locked --profile ci --workspace --all-targets --features simulator/planted,benches/pieces -- -D warnings ;;
        compile) build_plain_tests others "${others[@]}" ;;
        core-short) build_plain_tests core "${core_short[@]}" && run_sample core "${core_short[@]}" ;;
        core) build_tests core "${core[@]}" && run_tests core 'all()' --tests "${core[@]}" ;;
        tests) run_other_tests 'not binary(verdicts)' ;;
        tests-short) NEXTEST_TEST_THREADS=8 run_sample others --tests "${others[@]}" ;;
        tests-plain) run_plain_tests . ;;
        tests-plain-short) run_plain_tests "$plain_sample" ;;
        tests-unit) run_other_tests "$unit_tests" ;;
        tests-verbs) run_other_tests "$verb_tests" ;;
        verdicts) run_tests others 'binary(verdicts)' --test verdicts "${others[@]}" ;;
        demo) "$REPLICATOR_PROGRAMS/demo" --json ;;
        soak) "${isolated[@]}" integration/soak.sh --seconds 30 --seed "$TEST_SEED" ;;
        # This part records its calls on the real disk. Its workers must not starve the parts beside it.
        busy-hour) TMPDIR=${TMPDIR:-$target} "${isolated[@]}" "${script[$1]}" --seconds 300 --nice 19 ;;
        *) [ -n "${script_of[$1]:-}" ] && read -ra words <<< "${command_of[$1]}" && "${isolated[@]}" env "${words[@]}" ;;
    esac
}
