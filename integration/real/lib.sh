# shellcheck shell=bash
# Shared library of the scripts below this directory: a three-node cluster on loopback, waits with
# time limits, and cleanup. Source this file. A script exits 0 if its checks pass, and 77 if this
# machine lacks a prerequisite, which it names. Any other exit code is a failure.

set -u
PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin
# The directory integration/real, whichever folder the sourcing script is in.
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
bin=${REPLICATOR_PROGRAMS:-$here/../../target/release}
names=(pbx-a pbx-b pbx-c)
declare -A node_pid=()
cleanups=()
# A placeholder until `scratch` creates the test's directory.
T=/nonexistent
. "$here/words.sh"
. "$here/config.sh"

say() { printf '[%4d s] %s\n' "$SECONDS" "$*"; }
skip() { echo "SKIP: $*"; exit 77; }
# skip_check REASON: reports a check that this machine cannot run. The script continues.
skip_check() { echo "$(basename "$0" .sh) ($*)" | tee -a "${TEST_SKIPS_FILE:-/dev/null}" | sed 's/^/skipped: /'; }
die() {
    echo "FAILED: $*" >&2
    local log
    for log in "$T"/*.log "$T"/out/*.log "$T"/*/var/log/*.log; do
        [ -s "$log" ] && { echo "--- the end of ${log##*/}"; tail -n 15 "$log"; } >&2
    done
    echo "FAILED: $*" >&2
    # A status begins with its verdict, which the end of its log lacks.
    sed -n '1s/^/FAILED after this status: /p' "$T/status.log" >&2 2> /dev/null
    after_failure
    exit 1
}
# A script can replace this function, to keep more than the ends of its logs.
after_failure() { :; }

# run HOST COMMAND: like `on`, but logs the command and its output, and fails the test if it fails
run() {
    echo "$1# $2" >> "$T/commands.log"
    # Without the subshell, a guest that does not answer would end the test without a message.
    (on "$@") >> "$T/commands.log" 2>&1 || die "on $1: $2: exit $?"
}

# confirmations COMMAND: prints the lines that a reader types when a command of the manual asks. The
# manual's resource is pbx, and the host that it loses before a forced promotion is pbx-a.
confirmations() {
    local asks_for_argument='(replctl (replace|confirm-stopped|remove-volume)|repl-witness restore-vote) ([^ ]+)'
    if [[ $1 =~ $asks_for_argument ]]; then
        echo "${BASH_REMATCH[3]}"
    elif [[ $1 == *'promote --force'* ]]; then
        printf '%s\n' pbx pbx-a
    else
        echo pbx
    fi
}

# need PROGRAM...: skips the whole script if a program is missing, or cannot use its device
need() {
    local program
    for program in "$@"; do
        command -v "$program" > /dev/null || skip "no program $program"
        case $program in
            fusermount3 | nbdfuse) need_fuse ;;
            losetup) [ -w "$(losetup -f 2> /dev/null)" ] || skip "needs loop devices, and root" ;;
        esac
    done
    need_build
}

need_build() {
    local program
    for program in repld replctl; do
        [ -x "$bin/$program" ] || die "no $bin/$program; build it with: cargo build --release"
    done
}

# Root in a container usually may not mount or change a network, and the scripts need root for that.
need_root() {
    [ "$(id -u)" = 0 ] || skip "needs root"
    need_mounts
    unshare --net sh -c '! command -v ip || ip link set lo up' > /dev/null 2>&1 || skip "root may not set up a network namespace here"
}
need_mounts() { unshare --mount mount -t tmpfs probe /tmp 2> /dev/null || skip "root may not mount here; a container needs CAP_SYS_ADMIN"; }

need_fuse() {
    [ -c /dev/fuse ] && (: <> /dev/fuse) 2> /dev/null || skip "cannot open /dev/fuse"
    [ "$(id -u)" != 0 ] || need_mounts
}

# check_names "KNOWN..." ARGUMENT...: ends the script unless each argument is a known name. With
# --list, prints those names instead.
check_names() {
    local name
    [ "${2:-}" != --list ] || { tr ' ' '\n' <<< "$1"; exit 0; }
    for name in "${@:2}"; do
        [[ $name != *' '* && " $1 " == *" $name "* ]] || { echo "no situation $name; choose from: $1" >&2; exit 2; }
    done
}

# Prints the Debian mirror that this machine's apt uses.
debian_mirror() {
    # shellcheck disable=SC2016
    apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' 'Identifier: Packages' | grep -m 1 . ||
        { echo "apt has no Debian mirror; run apt-get update" >&2; return 1; }
}

# wait_for SECONDS WHAT COMMAND...: repeats the command until it succeeds, or fails the test.
# The real limit is five times SECONDS, because it must only catch hangs, and a busy machine is
# several times slower. Each attempt costs about as much as the short pause, so the pause grows
# after 20 attempts.
wait_for() {
    local bound=$(($1 * 5)) what=$2 end=$((SECONDS + $1 * 5)) looks=0
    shift 2
    until "$@"; do
        [ "$SECONDS" -lt "$end" ] || die "$what: not within $bound s"
        looks=$((looks + 1))
        if [ $looks -lt 20 ]; then sleep 0.05; else sleep 0.25; fi
    done
}

# at_end COMMAND: registers a cleanup command. Cleanups run in reverse order, and may fail.
at_end() { cleanups+=("$1"); }

run_cleanups() {
    local i
    for ((i = ${#cleanups[@]} - 1; i >= 0; i--)); do eval "${cleanups[i]}" > /dev/null 2>&1; done
}

finish_up() {
    local i
    run_cleanups
    for i in "${node_pid[@]}"; do kill -KILL "$i" 2> /dev/null; done
    wait 2> /dev/null
    [ -n "${KEEP:-}" ] || rm -rf "$T"
}

# Creates the test's directory $T on a file system that supports O_DIRECT. Other users may traverse
# it.
scratch() {
    local parent
    for parent in "${TMPDIR:-}" /var/tmp /tmp "$here/../../target"; do
        [ -n "$parent" ] && [ -d "$parent" ] && [ -w "$parent" ] || continue
        T=$(mktemp -d "$parent/repl-real-XXXXXX") || continue
        if dd if=/dev/zero of="$T/probe" bs=4096 count=1 oflag=direct status=none 2> /dev/null; then
            rm "$T/probe"
            chmod 711 "$T"
            trap finish_up EXIT
            trap 'exit 130' INT TERM HUP
            return
        fi
        rm -rf "$T"
    done
    T=/nonexistent
    die "no directory that can do O_DIRECT"
}

is_listening() { (exec 3<> "/dev/tcp/127.0.0.1/$1") 2> /dev/null; }

# free_ports COUNT: prints the first of COUNT consecutive free ports.
# A port looks free until its server starts. So scripts that run in parallel each need their own range
# of 100 ports, which starts at PORTS, and each call continues after the ports of the last call.
# A file keeps that position, because callers run this function in a subshell.
free_ports() {
    local range=${PORTS:-$((12000 + SRANDOM % 7900))} size=100 found=0 tries
    # The first position is random, because two runs of test.sh on one machine have the same ranges.
    local offset=$((SRANDOM % size))
    [ ! -e "$T/.ports" ] || read -r range offset < "$T/.ports"
    for ((tries = 0; found < $1; tries++, offset++)); do
        [ $tries -lt $((2 * size)) ] || die "no $1 free ports from $range on; set PORTS to another range"
        [ "$offset" -lt $size ] || offset=0 found=0
        if is_listening $((range + offset)); then found=0; else found=$((found + 1)); fi
    done
    echo "$range $offset" > "$T/.ports"
    echo $((range + offset - $1))
}


# cluster JOURNAL VOLUME=SIZE...: writes the config, then creates and starts three nodes.
#
#   NBD_LISTEN=ADDRESS:PORT   node i also serves NBD on PORT + i
#   NETWORK=10.0.0            nodes use 10.0.0.1 and so on, with TLS, and also serve NBD there
#   ENCRYPTED=1               nodes use TLS on loopback too
#   METRICS=PATH              nodes serve metrics there
#   DEVICES=DIR               journals and stores are DIR/NODE-journal and DIR/NODE-VOLUME
#   MORE_CONFIG=TEXT          is appended to the config unchanged
cluster() {
    local n i=0 port address=127.0.0.1
    local -A node_address=() node_keys=()
    port=$(free_ports ${#names[@]}) || exit
    for n in "${names[@]}"; do
        [ -z "${NETWORK:-}" ] || address=$NETWORK.$((i + 1))
        node_address[$n]=$address:$((port + i))
        [ -z "${NBD_LISTEN:-}" ] || node_keys[$n]="nbd_listen = \"${NBD_LISTEN%:*}:$((${NBD_LISTEN##*:} + i))\""
        [ -z "${NETWORK:-}" ] || node_keys[$n]="nbd_listen = \"$address:10809\""
        i=$((i + 1))
    done
    config=$T/pbx.toml
    {
        DATA_DIR=$T/%n/data RUN_DIR=$T/%n/run print_config "$@"
        # The disk timeout is long because all nodes share one disk with other tests.
        printf '\n[policy]\nmemory = "64MiB"\ndisk_timeout_ms = 30000\n'
        [ -z "${METRICS:-}" ] || printf '\n[metrics]\nlisten = "%s"\n' "$METRICS"
        [ -z "${NBD_LISTEN:-}" ] || printf '\n[tls]\ninsecure = true\n'
        [ -z "${MORE_CONFIG:-}" ] || printf '\n%s\n' "$MORE_CONFIG"
    } > "$config"
    [ -z "${NETWORK:-}${ENCRYPTED:-}" ] || ctl "${names[0]}" certs new > "$T/certs.txt" || die "no secret"
    for n in "${names[@]}"; do
        ctl "$n" create || die "create of $n"
        start "$n"
    done
    for n in "${names[@]}"; do wait_for 30 "$n answers" answers "$n"; done
}

# A script whose nodes are on hosts sets $node_launcher to a function like `exec_on`, which replaces its
# subshell with a program on that host. programs_of[NODE] gives a node another version than $bin.
node_launcher=
declare -A programs_of=()

# ctl NODE VERB...
ctl() {
    local ctl_words=("${programs_of[$1]:-$bin}/replctl" --config "$config" --node "$@")
    if [ -z "$node_launcher" ]; then "${ctl_words[@]}"; else ("$node_launcher" "$1" "${ctl_words[@]}"); fi
}
answers() { ctl "$1" status --json > /dev/null 2>&1; }

start() {
    ${node_launcher:+"$node_launcher" "$1"} "${programs_of[$1]:-$bin}/repld" --config "$config" --node "$1" >> "$T/$1.log" 2>&1 < /dev/null &
    node_pid[$1]=$!
}

kill9() {
    kill -KILL "${node_pid[$1]}" || die "$1 does not run"
    wait "${node_pid[$1]}" 2> /dev/null
    unset "node_pid[$1]"
}

# promote NODE: promotes the node, and retries after temporary refusals
promote() {
    local end=$((SECONDS + 300)) code
    while :; do
        ctl "$1" promote --timeout 30 2> "$T/promote.err"
        code=$?
        case $code in
            0) return ;;
            3 | 10 | 11 | 17) [ "$SECONDS" -lt "$end" ] || break ;;
            *) break ;;
        esac
        sleep 0.05
    done
    die "promote of $1: exit $code: $(cat "$T/promote.err")"
}

socket() { echo "$T/$1/run/nbd.sock"; }
uri() { echo "nbd+unix:///$2?socket=$(socket "$1")"; }

# caught_up NODE PRIMARY: whether the Primary sees the node connected, up to date and not behind
caught_up() {
    ctl "$2" status --json 2> /dev/null | /usr/bin/python3 -c '
import json, sys
peer = [p for p in json.load(sys.stdin)["peers"] if p["name"] == sys.argv[1]][0]
sys.exit(not (peer["connection"] == "Connected" and peer["disk_state"] == "UpToDate" and peer["behind_bytes"] == 0))
' "$1" 2> /dev/null
}

# no_clients NODE: whether the node has no NBD clients
no_clients() {
    ctl "$1" status --json 2> /dev/null | /usr/bin/python3 -c '
import json, sys
sys.exit(any(v["nbd_clients"] for v in json.load(sys.stdin)["volumes"]))' 2> /dev/null
}

# same_committed: whether all nodes report the same last committed record
same_committed() {
    local n
    for n in "${names[@]}"; do ctl "$n" status --json 2> /dev/null; done | /usr/bin/python3 -c '
import json, sys
text, at, seen = sys.stdin.read(), 0, set()
decoder = json.JSONDecoder()
while text[at:].strip():
    at += len(text[at:]) - len(text[at:].lstrip())
    status, at = decoder.raw_decode(text, at)
    seen.add(status["seq"]["committed"])
sys.exit(len(seen) != 1)' 2> /dev/null
}

# stop_all PRIMARY: stops all nodes cleanly, which leaves every write in the stores
stop_all() {
    local n
    wait_for 30 "the clients are gone" no_clients "$1"
    for n in "${names[@]}"; do
        [ "$n" = "$1" ] || wait_for 60 "$n has caught up" caught_up "$n" "$1"
    done
    ctl "$1" demote || die "demote of $1"
    wait_for 30 "all nodes know what is committed" same_committed
    for n in "${names[@]}"; do kill -TERM "${node_pid[$n]}"; done
    for n in "${names[@]}"; do
        wait "${node_pid[$n]}" || die "$n did not stop cleanly"
        unset "node_pid[$n]"
    done
}

# stop_cleanly PRIMARY: stops all nodes, and checks that their stores are equal
stop_cleanly() {
    local n volume
    stop_all "$1"
    for volume in "$T/${names[0]}"/data/*.img; do
        for n in "${names[@]:1}"; do
            cmp "$volume" "$T/$n/data/$(basename "$volume")" || die "the stores differ"
        done
    done
}

# free_loop FILE: detaches the file's loop device, if it has one. The device is looked up by file,
# because another script may have reused its number.
free_loop() {
    local name
    name=$(losetup -l -n -O NAME,BACK-FILE | awk -v file="$1" '$2 == file { print $1 }')
    [ -z "$name" ] || losetup -d "$name"
}

# attach NODE VOLUME: attaches the volume through nbdfuse in $T/NODE.mnt, and sets $loop to its loop
# device
attach() {
    local mnt=$T/$1.mnt
    mkdir -p "$mnt"
    nbdfuse -P "$mnt.pid" "$mnt/nbd" "$(uri "$1" "$2")" >> "$T/nbdfuse.log" 2>&1 &
    fuse_pid=$!
    fuse_mnt=$mnt
    at_end "fusermount3 -u -z '$mnt'"
    wait_for 30 "nbdfuse serves" test -s "$mnt.pid"
    wait_for 30 "the file is there" test -e "$mnt/nbd"
    # shellcheck disable=SC2034 # for the script that sources this
    loop=$(losetup -f --show "$mnt/nbd") || die "losetup"
    at_end "free_loop '$mnt/nbd'"
}

# detach: undoes `attach`, even if the server is dead
detach() {
    free_loop "$fuse_mnt/nbd"
    fusermount3 -u "$fuse_mnt" 2> /dev/null || fusermount3 -u -z "$fuse_mnt"
    wait "$fuse_pid" 2> /dev/null
    rm -f "$fuse_mnt.pid"
}

# init_for_others < LOG: prints the last command that init has printed for the other hosts, with the
# secret as its input
init_for_others() {
    awk '/^ +replctl init .* --secret/ { line = $0 } /asks for the secret/ { secret = $NF }
        END { if (line == "") exit 1; print "echo " secret " |" line }'
}
