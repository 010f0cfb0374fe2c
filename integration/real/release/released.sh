#!/bin/bash
# Tests that released and current nodes form one cluster, so that hosts can be upgraded one by one.
# Clients write throughout, and must find every acknowledged write.
#
# 1. All three nodes are upgraded as `replctl check` says, the Primary after moving the service.
# 2. Released nodes follow a new Primary, and then new nodes follow a released one. Each time, a
#    node misses more data than the journal holds, all copies are verified, a node is fenced, and
#    the Primary is killed.
# 3. `replctl upgrade` permanently excludes the released version.
# 4. The upgraded cluster gets undo, and is backed up, resized, rewound and given a new node.
#
# The old nodes run the last release. If that has the current feature level, it needs no upgrade, and
# is never excluded.
. "$(dirname "$0")/../lib.sh"
/usr/bin/python3 -c 'import nbd' 2> /dev/null || skip "no python3-libnbd"
need nbdcopy
scratch

. "$here/release/released-build.sh"
. "$here/release/update-steps.sh"
build_released
ENCRYPTED=1
level_now=$(current_level) old_level=$(released_level)

# by VERSION COMMAND...: runs the command with the programs of that version, "old" or "new"
by() {
    local bin=$bin
    [ "$1" = new ] || bin=$released/ci
    "${@:2}"
}

# --- Clients. Each one exits with an error if an acknowledged write is missing.

begin_load() {
    : > "$T/written"
    /usr/bin/python3 "$here/released.py" "$T" >> "$T/clients.log" 2>&1 < /dev/null &
    clients=$!
    at_end "kill $clients"
}
end_load() {
    touch "$T/written.stop"
    wait "$clients" || die "a client has failed"
}
written() { stat -c %s "$T/written"; }
more_than() {
    kill -0 "$clients" 2> /dev/null || die "a client has failed"
    [ "$(written)" -gt "$1" ]
}
# goes_on WHAT [BLOCKS]: waits until that many more 4 KiB blocks are durable
goes_on() { wait_for 60 "$1: clients get answers" more_than $(($(written) + ${2:-200})); }

# --- Hosts.

primary=pbx-a
# up_to_date NODE: whether the Primary sees the node as up to date. Writes may still be in flight.
up_to_date() {
    ctl "$primary" status --json 2> /dev/null | /usr/bin/python3 -c '
import json, sys
peer = [p for p in json.load(sys.stdin)["peers"] if p["name"] == sys.argv[1]][0]
sys.exit(not (peer["replication"] == "Established" and peer["disk_state"] == "UpToDate"))' "$1" 2> /dev/null
}
has_everything() { wait_for 60 "$1 is up to date" up_to_date "$1"; }

# install VERSION NODE: restarts the node with that version
install() {
    kill -TERM "${node_pid[$2]}"
    wait "${node_pid[$2]}" || die "$2 did not stop cleanly"
    by "$1" start "$2"
    has_everything "$2"
    goes_on "$2 has the $1 version"
}
# move NODE: moves the service to the node
move() {
    ctl "$primary" demote --force || die "demote of $primary"
    primary=$1
    promote "$1"
    goes_on "the service has moved to $1"
}
# fail_over NODE: kills the Primary, and promotes the node
fail_over() {
    kill9 "$primary"
    primary=$1
    promote "$1"
    goes_on "$1 has taken over"
}

fence() { "$bin/repl-fence" --config "$config" --node "$@"; }
resyncs() { grep -c "the resync is complete" "$T/$1.log"; }
more_resyncs() { [ "$(resyncs "$1")" -gt "$2" ]; }

all_ok() { ctl "$1" status --all | grep -q "^pbx is ok"; }
encrypts() { ctl "$1" status | grep -q "all connections are encrypted"; }

# follows VERSION: kills pbx-c, and restarts it with that version under a Primary of the other
# version
follows() {
    local before n tools
    before=$(resyncs pbx-c)
    kill9 pbx-c
    goes_on "pbx-c is away" 5000
    by "$1" start pbx-c
    has_everything pbx-c
    wait_for 30 "pbx-c was past the journal" more_resyncs pbx-c "$before"
    # Query each node with the tools of both versions.
    for n in "${names[@]}"; do
        for tools in old new; do
            by $tools ctl "$n" status > "$T/said" 2>&1 || die "status of $n by the $tools replctl: $(cat "$T/said")"
            by $tools ctl "$n" check > "$T/said" 2>&1 || die "check of $n by the $tools replctl: $(cat "$T/said")"
            wait_for 30 "status --all on $n by the $tools replctl is ok" by $tools all_ok "$n"
        done
    done
    for tools in old new; do
        by $tools ctl "$primary" verify > "$T/said" 2>&1 || die "verify by the $tools replctl: $(cat "$T/said")"
        by $tools fence "$primary" fence pbx-c || die "pbx-c is not fenced by the $tools repl-fence"
        by $tools fence pbx-c unfence pbx-c || die "pbx-c is not unfenced by the $tools repl-fence"
    done
}

# ask REQUEST: prints the Primary's answer to one line on its admin socket
ask() {
    /usr/bin/python3 -c '
import socket, sys
admin = socket.socket(socket.AF_UNIX)
admin.connect(sys.argv[1])
admin.sendall(sys.argv[2].encode() + b"\n")
sys.stdout.write(admin.makefile().readline())' "$T/$primary/run/admin.sock" "$1"
}
take_lease() { ask '{"verb":"take-lease","volume":"db","take_over":false,"timeout_ms":60000}'; }
has_restarted() { ask '{"verb":"await-restart"}' 2> /dev/null | grep -q '"is_primary":true'; }

# refuses_upgrade NODE...: checks that the upgrade is refused, and names these nodes as too old
refuses_upgrade() {
    local n
    ((old_level < level_now)) || return 0
    ctl "$primary" upgrade 2> "$T/said" && die "the resource was upgraded, with released nodes"
    for n in "$@"; do grep -qw "$n" "$T/said" || die "upgrade does not say that $n is in the way: $(cat "$T/said")"; done
}
# with_undo COMMAND...: runs the command with a config that has [undo]
with_undo() {
    local config=$T/undo.toml
    { cat "$T/pbx.toml"; printf '\n[undo]\nsize = "64MiB"\n'; } > "$config"
    [ ! -e "$T/pbx.secret" ] || cp -p "$T/pbx.secret" "$T/undo.secret"
    "$@"
}
saves() { ctl "$1" status --json | grep -q '"state": "saving"'; }

systemctl() { [ "$*" = "restart repld@pbx" ] && install new "$checked"; }

install_programs "$released/ci"
bin=$T/sbin cluster 16MiB db=24MiB
by old promote pbx-a
begin_load
goes_on "at the start"
list_steps pbx-c
names_older "repld runs from $T/sbin/repld, which is an older version"
install_programs "$bin"
for n in pbx-c pbx-b; do
    list_steps $n
    take_step "running repld"
    has_everything $n
done
move pbx-b
list_steps pbx-b
names_older "pbx-a runs an older version"
lacks_step 'running repld\|pbx-c\|: run '
refuses_upgrade pbx-a
wait_for 30 "old and new nodes encrypt" encrypts pbx-b
with_undo install new pbx-a
wait_for 30 "pbx-a has undo points" saves pbx-a
say "all hosts were upgraded, one after the other, and $(written) blocks written"

install old pbx-a
follows old
refuses_upgrade pbx-a pbx-c
# Versions up to 0.7.0 cannot tell their free space.
ctl pbx-b return pbx-c 2> "$T/said"
grep -q "free space of pbx-c was not looked at" "$T/said" || die "the room of a released node passes unseen: $(cat "$T/said")"
ctl pbx-b status --all | tr -s ' \n' ' ' | grep -q "free space and stores[a-z, ]* of pbx-c are not compared" ||
    die "the verdict passes the room of a released node unseen"
say "released nodes follow a new Primary"
fail_over pbx-a
by new start pbx-b
has_everything pbx-b
say "a released node has taken over from it"

follows new
say "new nodes follow a released Primary"
fail_over pbx-b
with_undo by new start pbx-a
has_everything pbx-a
wait_for 30 "pbx-a has undo points again" saves pbx-a
say "a new node has taken over from it"

list_steps pbx-b
((old_level == level_now)) || take_step "feature level"
has_no_steps pbx-b
ask '{"verb":"restart","reservation_ms":120000,"force":true}' | grep -q '"done"' || die "no restart after the upgrade"
wait_for 120 "pbx-b has restarted in place" has_restarted
goes_on "pbx-b has restarted in place"
by old ctl pbx-b status > "$T/said" 2>&1 || die "status of an upgraded node by the old replctl: $(cat "$T/said")"
kill9 pbx-c
by old start pbx-c
if ((old_level == level_now)); then
    has_everything pbx-c
    kill9 pbx-c
else
    wait_for 30 "the old repld refuses the upgraded disks" grep -q "feature level $level_now, .* this version .* $old_level" "$T/pbx-c.log"
    wait "${node_pid[pbx-c]}" && die "the old repld has exited without an error"
fi
by new start pbx-c
has_everything pbx-c
say "the resource is upgraded, and admits only nodes with its feature level"
end_load
wait_for 30 "the writer is gone" no_clients pbx-b
take_lease | grep -q '"export":"db@' || die "no write lease after the upgrade"

printf '\n[undo]\nsize = "64MiB"\n' >> "$config"
ctl pbx-b adjust || die "adjust"
# shellcheck disable=SC2016
back_up() { ctl pbx-b backup -- sh -c 'nbdcopy "$REPLICATOR_URI_db" "$0"' "$T/$1" || die "backup"; }
back_up before
cmp "$T/before" "$T/pbx-b/data/db.img" || die "the backup differs from the store"
ctl pbx-b mark old || die "mark"
head -c 2M /dev/urandom | nbdcopy --flush - "$(uri pbx-b db)" || die "nbdcopy"
ctl pbx-b resize db 32MiB && ctl pbx-b rewind --yes --to old || die "resize and rewind"
back_up after
cmp -n 24M "$T/before" "$T/after" || die "the rewind has not restored the data"
sed -i 's/"24MiB"/"32MiB"/' "$config"
kill9 pbx-c
rm -r "$T/pbx-c/data"
ctl pbx-c create || die "create"
start pbx-c
replace() { ctl pbx-b replace pbx-c <<< pbx-c; }
wait_for 30 "pbx-c answers" answers pbx-c
wait_for 60 "pbx-c is replaced" replace
has_everything pbx-c
ctl pbx-b verify || die "verify"
say "the upgraded cluster has undo, backup, resize, replace and verify"
stop_cleanly pbx-b
say "nothing is lost of $(written) blocks that were written, and stores are equal"
