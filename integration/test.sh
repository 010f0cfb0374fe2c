#!/bin/bash
# Runs the tests. "ci" has every check that a change must pass: also the lints, and third-party
# programs on a real cluster (PostgreSQL, fio, libnbd, QEMU, file systems, the kernel's NBD client).
#
# All parts share one build, with the profile "ci". Parts that compute run beside parts that mostly
# wait for leases, disks and guests.
#
#   integration/test.sh            the default run: format links build compile core tests demo
#   integration/test.sh ci         what CI runs
#   integration/test.sh all        every part, with SWEEP=all unless SWEEP is set
#   integration/test.sh PART...    only these parts
#
# "ci" adds these parts to the default run:
#
#   lint scripts python verdicts copy tools qemu reconnect fio
#   flips filesystems compare postgres resync released-final full devices alone attach
#   volume-use slow-link web-move undo undo-list provider-command
#   leftovers metrics web phones init tls sip agents cluster pbx pbx-serve pbx-setup pbx-pacemaker
#   soak kernel mount mount-faults mount-6.12 mount-faults-6.12
#   package recovery diagnosis backup operate from-drbd vendors
#   service service-network service-rewind twin-short two-hosts upgrade manual update-in-call
#
# The other parts take minutes each. Most of them boot a guest, and follow a guide under systemd:
#
#   eleven guard pair hosts units mount-rules mount-unit restart restart-pacemaker
#   from-drbd-kills from-drbd-pacemaker released-0.2 upgrade-0.2 asterisk asterisk-custom audit containers
#   service-kernel placement protect fire points luks
#   cloud twin twin-kernel when-idle busy-hour (for five minutes)
#   restore released oldest
#
# Environment variables:
#
#   SWEEP=N        runs the Nth sixth of the long sweeps, or all of them with "all". The default is
#                  1. Sweeps 3 and 5 add the part "released", and 2, 4 and 6 add "oldest".
#   TEST_SEED=N    seeds the tests' random choices. The default follows from SWEEP.
#   LINUX=VERSION  chooses the guests' kernel: 6.1 (the default), 6.12 or newest
#   NO_INSTALL=1   installs nothing
#   REFRESH=1      makes the parts that follow a guide write their real output to it
#   AT_ONCE=N      runs N scripts with real clusters at a time
#   TMPDIR=DIR     keeps the clusters' files there. Without it, root with 16 GiB of free memory gets
#                  an ext4 in memory, except with KEEP
#
# As root, the script installs missing Debian packages without starting or enabling any service.
# Otherwise it lists them, and skips the parts that need them.
#
# Logs are in target/test-logs. NAME.time has a part's processor time, which limits the speed of a
# run. The last line is "N passed, N failed, N skipped". Each test of a suite counts as one, and so
# does each other part.

set -u
cd "$(dirname "$0")/.." || exit 1
# Debian leaves the sbin directories out of a normal user's PATH.
export PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin LC_ALL=C CARGO_TERM_COLOR=never
target=$(realpath -m "${CARGO_TARGET_DIR:-target}") logs=$target/test-logs
mkdir -p "$logs"
export REPLICATOR_PROGRAMS=$target/ci
# CI builds only once, so incremental compilation would only cost time.
[ -z "${CI:-}" ] || export CARGO_INCREMENTAL=0
# Long sweeps are split into six parts. The default is always the first part, with fixed seeds, so
# that an unrelated commit cannot run into an old fault.
[ "$*" != all ] || : "${SWEEP:=all}"
export SWEEP=${SWEEP:-1}
[[ $SWEEP == [1-6] || $SWEEP == all ]] || { echo "SWEEP must be 1 to 6, or all" >&2; exit 2; }
[ "$SWEEP" != all ] || export NEXTEST_PROFILE=${NEXTEST_PROFILE:-whole-sweeps}
export TEST_SEED=${TEST_SEED:-${SWEEP/all/7}}
export PROPTEST_RNG_SEED=$TEST_SEED
passed=0 failed=0 skipped=0

. tools/packages/prerequisites.sh
# Each entry is a required program or file, and the Debian package that provides it.
packages=(
    nbdcopy:libnbd-bin nbdfuse:libnbd-bin fusermount3:fuse3 nbd-client:nbd-client fio:fio restic:restic rsync:rsync
    qemu-img:qemu-utils qemu-storage-daemon:qemu-system-common nbdsh:python3-libnbd stress-ng:stress-ng
    mkfs.ext4:e2fsprogs mkfs.xfs:xfsprogs unshare:util-linux losetup:mount ip:iproute2 pgrep:procps insmod:kmod
    patchelf:patchelf nbdkit:nbdkit nft:nftables linux.uml:user-mode-linux /lib/systemd/systemd-udevd:udev debugfs:e2fsprogs /usr/bin/python3:python3
    /usr/lib/python3.11/ensurepip:python3-venv
    /usr/lib/python3/dist-packages/prometheus_client:python3-prometheus-client promtool:prometheus
    /usr/lib/postgresql/15/bin/postgres:postgresql-15
    corosync:corosync pacemakerd:pacemaker crm_mon:pacemaker-cli-utils crm:crmsh ocf-tester:resource-agents xmllint:libxml2-utils
    dh:debhelper mmdebstrap:mmdebstrap arping:iputils-arping fuser:psmisc shellcheck:shellcheck /usr/share/cluster/relaxng/metadata.rng:fence-agents pcs:pcs
    /usr/lib/python3/dist-packages/psycopg2:python3-psycopg2 cryptsetup:cryptsetup-bin dmsetup:dmsetup
    chromium:chromium chromedriver:chromium-driver /usr/lib/python3/dist-packages/selenium:python3-selenium curl:curl nginx:nginx-light
    kamailio:kamailio /usr/share/doc/kamailio-postgres-modules:kamailio-postgres-modules rtpengine:rtpengine-daemon redis-server:redis-server sipp:sip-tester
    setfacl:acl setfattr:attr baresip:baresip-core dnsmasq:dnsmasq-base drbdadm:drbd-utils corosync-qdevice:corosync-qdevice corosync-qnetd:corosync-qnetd
)

say() { echo "== $*"; }
pass() { passed=$((passed + 1)); echo "passed: $1 ($2 s)"; }
skip() { skipped=$((skipped + 1)); echo "skipped: $1 ($2)"; }
fail() {
    failed=$((failed + 1))
    echo "failed: $1; the end of $2:"
    tail -n 60 "$2" | sed 's/^/    /'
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
    case $name:$code in
        core:* | tests:* | verdicts:*) suite "$@" ;;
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

# --- The parts.

check_scripts() {
    local file
    git ls-files -z ':!*.md' | xargs -0 grep -lE '^#!/bin/(ba)?sh|^# shellcheck shell=' -- | while read -r file; do
        bash -n "$file" || exit 1
    done || return 1
    command -v shellcheck > /dev/null || { echo "SKIP: no program shellcheck"; return 77; }
    # Check one file at a time, because one call with all files is many times slower.
    for file in integration/*.sh integration/{real,real/*,fuzz}/*.sh integration/real/kernel/newer-nbd-client benches/{src,real}/*.sh tools/package.sh .ci/run; do
        shellcheck -x -P SCRIPTDIR:integration/real -S warning "$file" || return 1
    done
    for file in tools/pbx/{serve,standby,setup,postgres,phones} tools/providers/*; do shellcheck -x -P SCRIPTDIR -S warning "$file" || return 1; done
    shellcheck tools/ocf/* tools/reset-when-fenced tools/packages/debian/replicator.postinst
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
    mapfile -t files < <(git ls-files '*.py' | grep -vxE "$older")
    "$env/bin/ruff" check --no-cache "${files[@]}" || return 1
    mapfile -t files < <(printf '%s\n' "${files[@]}" | grep -vx integration/real/pbx/sip.py)
    "$env/bin/mypy" --strict --cache-dir "$env/cache" "${files[@]}"
}

# Each part gets a private mount namespace. Otherwise a process that copies all mounts, as a guest
# does, would keep another part's mounts busy.
own_mounts=()
[ "$(id -u)" != 0 ] || ! unshare --mount true 2> /dev/null || own_mounts=(unshare --mount)
# Tests send signals that nohup or a background job would make all their processes ignore.
isolated=(env "--default-signal=HUP,INT,QUIT" "${own_mounts[@]}")

# Several clusters and a build stall one shared disk for seconds, and the nodes then rightly drop each
# other in tests that inject no fault. So the run gets its own /var/tmp, an ext4 in memory. A plain
# tmpfs would not do, because repld writes to it in another way.
wants_disk_in_memory() {
    [ -z "${TMPDIR:-}${KEEP:-}" ] && [ ${#own_mounts[@]} != 0 ] &&
        [[ "$(pwd -P) $target $PATH ${CARGO_HOME:-}" != */var/tmp/* ]] &&
        awk '$1 == "MemAvailable:" { exit $2 < 16 * 2^20 }' /proc/meminfo
}
mount_disk_in_memory() {
    local disk=/var/tmp/disk
    mount -t tmpfs -o size=64G tmpfs /var/tmp || return
    if truncate -s 64G $disk && mkfs.ext4 -q -N 1000000 -J size=128 $disk && mount -o loop,discard $disk /var/tmp; then
        chmod 1777 /var/tmp
        say "the clusters' disk is in memory"
    else
        umount /var/tmp
    fi
}
if [ "${PID_WITH_OWN_MOUNTS:-}" = $$ ]; then
    mount_disk_in_memory 2> /dev/null
elif wants_disk_in_memory; then
    PID_WITH_OWN_MOUNTS=$$ exec "${own_mounts[@]}" integration/test.sh "$@"
fi

# The package selections for the two test suites.
core=(-p replicator -p simulator --features planted)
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
# run_tests NAME FILTER CARGO-ARGUMENT...: runs the binaries from "build_tests NAME" that match
# nextest's filter. nextest does not call cargo for this, because other parts are building meanwhile.
# Without nextest, the arguments select the same tests.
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

# The test scripts by part name. Each program in a folder of integration/real is a test, unless it
# runs inside a guest. Files that are only sourced have no "#!" line.
declare -A script=([compare]=benches/real/compare.sh)
for file in integration/real/*/*.sh; do
    name=$(basename "$file" .sh)
    [[ $name != *-guest && $(head -c 2 "$file") == '#!' ]] || continue
    [ -z "${script[$name]:-}" ] || { echo "$file and ${script[$name]} have the same name; rename one" >&2; exit 2; }
    script[$name]=$file
done

# run PART
run() {
    case $1 in
        packages) install_packages "${missing[@]}" ;;
        format) cargo fmt --all --check ;;
        scripts) check_scripts ;;
        python) check_python ;;
        links) integration/links.py ;;
        # Use the same features as the tests, or everything would be built twice.
        build) cargo build --locked --profile ci --bins -p nbd-server -p tools -p integration -p benches -p demo --features nbd-server/record ;;
        lint) cargo clippy --locked --profile ci --workspace --all-targets --features simulator/planted,benches/pieces -- -D warnings ;;
        compile) build_tests others "${others[@]}" ;;
        core) build_tests core "${core[@]}" && run_tests core 'all()' --tests "${core[@]}" ;;
        # Most tests wait for clusters. .config/nextest.toml limits how many run at a time.
        tests) NEXTEST_TEST_THREADS=8 run_tests others 'not binary(verdicts)' --tests "${others[@]}" -- --skip verdicts_come_true ;;
        verdicts) run_tests others 'binary(verdicts)' --test verdicts "${others[@]}" ;;
        demo) "$REPLICATOR_PROGRAMS/demo" --json ;;
        soak) "${isolated[@]}" integration/soak.sh --seconds 30 --seed "$TEST_SEED" ;;
        released-final) RELEASED=cc2b0b3 run released ;;
        *-0.2) RELEASED=86447a2d run "${1%-*}" ;;
        *-6.12) LINUX=6.12 run "${1%-*}" ;;
        twin-short) "${isolated[@]}" "${script[twin]}" switch-1 stun-3 disk-20 database-stop no-majority supervisor-pause power ;;
        twin-kernel) "${isolated[@]}" "${script[twin]}" --kernel ;;
        # This part records its calls on the real disk. Its workers must not starve the parts beside it.
        busy-hour) TMPDIR=${TMPDIR:-$target} "${isolated[@]}" "${script[$1]}" --seconds 300 --nice 19 ;;
        pbx-pacemaker) "${isolated[@]}" "${script[pbx]}" --pacemaker ;;
        *) "${isolated[@]}" "${script[$1]}" ;;
    esac
}

# --- The schedule.

# The computing parts use all cores and share one target directory, so they run one after the other.
# The programs and their tests are built first, because many parts wait for them.
computing=(build compile core lint)
quick=(format scripts links python)
low_priority=(core lint scripts)
# The other parts run in four stages, with only the low-priority parts beside them.
#
# 1. One at a time. Under load, a failover takes longer than a phone waits. The two guests of
# from-drbd would take both cores from other clusters.
alone=(twin-kernel update-in-call service-rewind from-drbd pbx pbx-pacemaker)
# 2. Sites and guests side by side, the short ones last. Each guest keeps one core busy for minutes.
# The sites have the time-outs that "replctl protect" sets, which must hold on a busy machine.
sites=(fire containers protect manual audit when-idle cloud twin busy-hour asterisk asterisk-custom service twin-short placement service-network)
guests=(from-drbd-pacemaker from-drbd-kills restart-pacemaker restart units upgrade upgrade-0.2 guard mount-rules luks service-kernel eleven two-hosts mount-unit points hosts)
# 3. The short scripts, which mostly wait for leases, disks, packages and guests. AT_ONCE of them run
# at a time, the longest first.
real=(recovery cluster agents restore released released-final released-0.2 pair flips kernel oldest resync soak filesystems postgres compare full mount mount-6.12 mount-faults mount-faults-6.12 devices tools demo diagnosis operate backup fio copy alone qemu reconnect attach leftovers metrics web phones init tls sip pbx-serve pbx-setup package vendors)
at_once=${AT_ONCE:-3}
# 4. The test suites. Each runs many clusters, so an overlap would delay their heartbeats.
suites=(tests verdicts)
by_default=(format links build compile core tests demo)
# Of these slow parts, "ci" has only those of the second list.
slow=(restore pair released-0.2 twin-kernel "${sites[@]}" "${guests[@]}")
ci_adds=(manual service twin-short service-network two-hosts upgrade)

is_in() { local name=$1; shift; [[ " $* " == *" $name "* ]]; }
# A script that no list names joins "ci", so that no test can be forgotten.
for name in "${!script[@]}"; do
    is_in "$name" "${real[@]}" "${alone[@]}" "${sites[@]}" "${guests[@]}" || real+=("$name")
done
need_programs=("${suites[@]}" "${real[@]}" "${alone[@]}" "${sites[@]}" "${guests[@]}")
parts=("${computing[@]}" "${quick[@]}" "${need_programs[@]}")

# "ci" has one released version (released-final) and one guest kernel (kernel). The second of
# each kind takes minutes, and is left to other sweeps.
case $SWEEP in
    1) not_now=(released oldest) ;;
    [35]) not_now=(oldest) ;;
    [246]) not_now=(released) ;;
    *) not_now=() ;;
esac
case $* in
    '') wanted=("${by_default[@]}") not_now=() ;;
    ci)
        wanted=("${ci_adds[@]}")
        for name in "${parts[@]}"; do is_in "$name" "${slow[@]}" "${not_now[@]}" || wanted+=("$name"); done
        ;;
    all) wanted=("${parts[@]}") not_now=() ;;
    *) wanted=("$@") not_now=() ;;
esac
for name in "${wanted[@]}"; do
    is_in "$name" "${parts[@]}" || { echo "no part $name; the header of $0 lists the parts" >&2; exit 2; }
    # A part that needs the programs implies the build.
    if is_in "$name" "${need_programs[@]}" && ! is_in build "${wanted[@]}"; then wanted+=(build); fi
    if is_in "$name" "${suites[@]}" && ! is_in compile "${wanted[@]}"; then wanted+=(compile); fi
done

declare -A begun=() running=()
compiled=no
export PORTS=12000
begin() { # PART
    [ "$1" = packages ] || say "$1"
    begun[$1]=$SECONDS
    # Start the part in its own process group, so that all its processes can be stopped.
    set -m
    {
        # Real clusters have timeouts, so they get the processor first.
        ! is_in "$1" "${low_priority[@]}" || renice -n 19 "$BASHPID" > /dev/null
        # A guest runs a whole machine on one core, with its own timeouts. It needs priority to meet
        # them.
        ! is_in "$1" kernel mount{,-faults}{,-6.12} from-drbd oldest "${guests[@]}" || renice -n -10 "$BASHPID" > /dev/null 2>&1 || :
        export TEST_SKIPS_FILE=$logs/$1.skips
        : > "$TEST_SKIPS_FILE"
        time run "$1" > "$logs/$1.log" 2>&1 < /dev/null
    } 2> "$logs/$1.time" &
    running[$1]=$!
    set +m
    # The kernel gives the ports from 32768 on to outgoing connections.
    PORTS=$((PORTS < 32000 ? PORTS + 300 : 12000))
}
# begin_some COUNT PART...: starts wanted parts that have not begun, until COUNT of them are
# running.
begin_some() {
    local count=$1 name
    shift
    for name in "$@"; do [ -z "${running[$name]:-}" ] || count=$((count - 1)); done
    for name in "$@"; do
        [ "$count" -gt 0 ] || return
        if is_in "$name" "${wanted[@]}" && [ -z "${begun[$name]:-}" ]; then
            begin "$name"
            count=$((count - 1))
        fi
    done
}
# are_done PART...: whether each of these parts has ended, or is not wanted
are_done() {
    local name
    for name in "$@"; do
        [ -z "${running[$name]:-}" ] || return 1
        [ -n "${begun[$name]:-}" ] || ! is_in "$name" "${wanted[@]}" || return 1
    done
}

# A guest is pinned to one core. Two guests that each chose at random would share a core in every
# second run, so each free core gets the next guest.
read -ra cores < <(/usr/bin/python3 -Sc 'import os; print(*sorted(os.sched_getaffinity(0))[:2])' 2> /dev/null || echo 0)
declare -A guest_on=()
begin_guests() { # CORE...
    local core name
    for core in "$@"; do
        [ -z "${running[${guest_on[$core]:-none}]:-}" ] || continue
        for name in "${guests[@]}"; do
            is_in "$name" "${wanted[@]}" && [ -z "${begun[$name]:-}" ] || continue
            PROCESSOR=$core begin "$name"
            guest_on[$core]=$name
            break
        done
    done
}

continue_stages() {
    if ! are_done "${alone[@]}"; then
        begin_some 1 "${alone[@]}"
    elif ! are_done "${sites[@]}"; then
        begin_some 2 "${sites[@]}"
        # The guests have priority, so they leave one core to the sites.
        begin_guests "${cores[-1]}"
    elif ! are_done "${guests[@]}"; then
        begin_guests "${cores[@]}"
    elif ! are_done "${real[@]}"; then
        begin_some "$at_once" "${real[@]}"
    elif [ $compiled = yes ]; then
        begin_some 1 "${suites[@]}"
    fi
}

# Ctrl-C stops all parts, and each script cleans up.
stop_all() {
    trap '' INT TERM
    local pid
    for pid in "${running[@]}"; do kill -TERM -- "-$pid"; done
    wait
    exit 130
}
trap stop_all INT TERM

say "seed $TEST_SEED, sweep $SWEEP of 6${not_now[*]:+, which leaves out ${not_now[*]}}"
mapfile -t missing < <(missing_packages "${packages[@]}")
if [ ${#missing[@]} != 0 ] && may_install; then
    say "installing ${missing[*]}"
    begin packages
fi

while :; do
    if are_done packages; then begin_some 2 "${quick[@]}"; fi
    begin_some 1 "${computing[@]}"
    if are_done packages build compile; then continue_stages; fi
    [ ${#running[@]} != 0 ] || break
    wait -n -p pid "${running[@]}"
    code=$?
    for name in "${!running[@]}"; do [ "${running[$name]}" != "$pid" ] || break; done
    unset "running[$name]"
    if [ "$name" = packages ]; then
        [ $code = 0 ] || { echo "could not install all of it:"; tail -n 5 "$logs/packages.log"; }
        say "installed what was missing, $SECONDS s after the start"
    else
        ended "$name" $((SECONDS - begun[$name])) $code
    fi
    case $name:$code in
        build:0) ;;
        compile:0) compiled=yes ;;
        # After a failed build only the lints can run, and they may explain the failure.
        build:*) if is_in lint "${wanted[@]}"; then wanted=(lint); else wanted=(); fi ;;
    esac
done
mapfile -t missing < <(missing_packages "${packages[@]}")
[ ${#missing[@]} = 0 ] || echo "missing packages: ${missing[*]} (apt-get install ${missing[*]})"

echo "$SECONDS s"
echo "$passed passed, $failed failed, $skipped skipped"
[ "$failed" = 0 ]
