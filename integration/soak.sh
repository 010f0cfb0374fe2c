#!/bin/bash
# A soak test: PostgreSQL and pgbench run on a volume under a series of random faults. Nodes are
# killed and frozen, links are cut, journals and stores fail and hang, and all nodes die at once.
# After each fault every acknowledged row must exist, exactly one node must be Primary, and the
# others must catch up.
#
#   integration/soak.sh [--seconds S] [--seed N] [--faults "NAME..."]
#
# Injects faults for S seconds (default 600), and waits until the last is healed. The seed fixes the
# order of the faults, but not their timing. The script needs root, and removes its namespaces,
# mounts and loop devices at the end. The last line is a summary. After a failure the logs are kept
# in target/soak-logs.
. "$(dirname "$0")/real/lib.sh"
need_root
[ -n "${SOAK_NAMESPACES:-}" ] || SOAK_NAMESPACES=1 exec unshare --net --mount -- "$0" "$@"

seconds=600 seed=$((RANDOM * 32768 + RANDOM)) only=
while [ $# -gt 0 ]; do
    case $1 in
        --seconds) seconds=$2 ;;
        --seed) seed=$2 ;;
        --faults) only=$2 ;;
        *) echo "usage: soak.sh [--seconds S] [--seed N] [--faults \"NAME...\"]" >&2; exit 2 ;;
    esac
    shift 2
done
need nbdkit nft
. "$here/namespaces.sh"
. "$here/database.sh"
ulimit -c 0
RANDOM=$((seed % 32768))
started=$SECONDS faults=0 promotions=0 rows=0 failures=0 fault=start

summary() {
    echo "soak: seed $seed, $((SECONDS - started)) s, $faults faults, $promotions promotions, $rows rows checked, $failures failures"
}

after_failure() {
    local kept=$here/../../target/soak-logs n
    failures=1
    echo "FAILED during $fault"
    rm -rf "$kept" && mkdir -p "$kept"
    cp "$T"/*.log "$T"/out/*.log "$T/pbx.toml" "$kept" 2> /dev/null
    for n in "${names[@]}"; do
        timeout 20 "$bin/replctl" --config "$config" --node "$n" status --json > "$kept/$n.status" 2>&1
    done
    echo "logs: $(realpath "$kept")"
    summary
}

# --- The network: one namespace for each node, on a switch whose links can be cut.

declare -A address=()
network() {
    local n
    ip link set lo up
    make_switch
    outside nft 'add table bridge links; add set bridge links cut { type ipv4_addr . ipv4_addr; };
        add chain bridge links forward { type filter hook forward priority 0; };
        add rule bridge links forward ip saddr . ip daddr @cut drop' || skip "no nftables on bridges"
    for n in "${names[@]}"; do
        start_bare_host "$n"
        address[$n]=10.0.0.${number_of[$n]}
    done
}
cut_link() { outside nft "add element bridge links cut { ${address[$1]} . ${address[$2]}, ${address[$2]} . ${address[$1]} }" || die "nft"; }
isolate() { local n; for n in "${names[@]}"; do [ "$n" = "$1" ] || cut_link "$1" "$n"; done; }
heal_links() { outside nft flush set bridge links cut || die "nft"; }

# --- Disks that can fail and hang: each file is replaced by nbdfuse on top of nbdkit.

declare -A kit=()
disk() { # FILE
    mv "$1" "$1.backing" && : > "$1" || die "no $1"
    nbdkit -f --filter=error -U "$1.sock" -P "$1.listening" file "file=$1.backing" cache=none \
        error-pwrite=EIO error-pwrite-rate=100% "error-pwrite-file=$1.fail" \
        error-zero=EIO error-zero-rate=100% "error-zero-file=$1.fail" >> "$T/nbdkit.log" 2>&1 < /dev/null &
    kit[$1]=$!
    wait_for 30 "nbdkit for $1" test -s "$1.listening"
    nbdfuse -P "$1.pid" "$1" "nbd+unix:///?socket=$1.sock" >> "$T/nbdfuse.log" 2>&1 < /dev/null &
    at_end "fusermount3 -u -z '$1'"
    at_end "kill -KILL ${kit[$1]}"
    wait_for 30 "nbdfuse for $1" test -s "$1.pid"
}

# repld enters only its host's network, because its disks are mounts of this script.
exec_in_network() { exec nsenter -t "$(< "$T/$1/parent")" -n "${@:2}"; }
node_launcher=exec_in_network

make_cluster() {
    local n
    config=$T/pbx.toml
    {
        DATA_DIR=$T/%n/data RUN_DIR=$T/%n/run print_config 512MiB db=512MiB
        printf '\n[tls]\ninsecure = true\n'
        # The disk timeout is long because all nodes share one disk with other tests.
        printf '\n[policy]\nmemory = "64MiB"\ndisk_timeout_ms = 20000\n'
    } > "$config"
    for n in "${names[@]}"; do
        ctl "$n" create || die "create of $n"
        disk "$T/$n/data/journal"
        disk "$T/$n/data/db.img"
        disk "$T/$n/data/meta"
        disk "$T/$n/data/sums"
        start "$n"
    done
    for n in "${names[@]}"; do wait_for 30 "$n answers" answers "$n"; done
}

# --- The service.

note_max=20
loop='' fuse_pid='' fuse_mnt=''

# Attaches the volume as a loop device, like `attach` in lib.sh, but registers no cleanup. By the
# end of a long run, another process may have the same loop device.
attach_db() { # NODE
    fuse_mnt=$T/$1.mnt
    mkdir -p "$fuse_mnt"
    rm -f "$fuse_mnt.pid"
    # The subshell keeps bash from reporting that nbdfuse was killed.
    (nbdfuse -P "$fuse_mnt.pid" "$fuse_mnt/nbd" "$(uri "$1" db)"; true) >> "$T/nbdfuse.log" 2>&1 < /dev/null &
    fuse_job=$!
    wait_for 60 "nbdfuse serves" test -s "$fuse_mnt.pid"
    fuse_pid=$(cat "$fuse_mnt.pid")
    wait_for 60 "the file is there" test -e "$fuse_mnt/nbd"
    loop=$(losetup -f --show "$fuse_mnt/nbd") || die "losetup"
}
detach_db() {
    losetup -d "$loop" 2> /dev/null
    loop=
    fusermount3 -u "$fuse_mnt" 2> /dev/null || fusermount3 -u -z "$fuse_mnt"
    wait "$fuse_job" 2> /dev/null
    fuse_pid=
}

bring_up() { # NODE
    attach_db "$1"
    mount "$loop" "$fs" || die "mount on $1"
    start_postgres 120
}

clients=() base=0
begin_load() {
    local client
    base=$((base + 1000000)) clients=()
    for client in 1 2; do
        # psql prints one line for each acknowledged commit. The rate is limited so that a node that
        # was away can catch up.
        for n in $(seq $((base + 1)) $((base + 900000))); do
            echo "insert into calls values ($client, $n, repeat(md5('$n'), 1 + $n % $note_max)) returning client || ' ' || n;"
            [ $((n % 10)) != 0 ] || sleep 0.1
        done | sql >> "$T/out/acked.$client" 2> /dev/null &
        clients+=($!)
    done
    pg "$pgbin/pgbench" -h "$T/out" -n -c 2 -R 60 -T 1000000 postgres > /dev/null 2>&1 &
    clients+=($!)
}

acked() { cat "$T"/out/acked.* | wc -l; }
more_than() { [ "$(acked)" -gt "$1" ]; }
# goes_on WHAT: waits until the clients get more answers
goes_on() { wait_for 60 "$1: clients get answers" more_than $(($(acked) + 20)); }

# Simulates the death of the service's host: kills nbdfuse and PostgreSQL, and removes the device.
crash_service() {
    kill -KILL "$fuse_pid" 2> /dev/null
    kill_postgres "${clients[@]}"
    detach_db
}

# check: checks that every acknowledged row exists and is intact, and that pgbench's balances agree
check() {
    sort "$T"/out/acked.* > "$T/out/acked"
    present "$T/out/acked"
    books_agree
    rows=$((rows + $(wc -l < "$T/out/acked")))
}

# Deletes rows that were checked twice, and trims the logs, so that the disks do not fill up.
tidy() {
    local client log
    for client in 1 2; do
        awk -v from="$base" '$2 > from' "$T/out/acked.$client" > "$T/out/kept"
        cat "$T/out/kept" > "$T/out/acked.$client"
    done
    sql -c "delete from calls where n <= $base" || die "delete"
    if [ $((faults % 25)) = 0 ]; then
        amcheck
        books
    fi
    for log in "$T"/*.log "$T"/out/*.log; do
        [ "$(stat -c %s "$log")" -lt 8000000 ] || { tail -c 1000000 "$log" > "$T/tail" && cat "$T/tail" > "$log"; }
    done
}

books() { pg "$pgbin/pgbench" -h "$T/out" -i -q -s 1 postgres > "$T/out/pgbench.log" 2>&1 || die "pgbench -i: $(tail -n 3 "$T/out/pgbench.log")"; }

# Ends the clients' sessions. A row that is committed but no longer acknowledged does no harm.
stop_load() {
    sql -c "select pg_terminate_backend(pid) from pg_stat_activity where backend_type = 'client backend' and pid <> pg_backend_pid()" \
        > /dev/null || die "the clients can not be stopped"
    wait "${clients[@]}" 2> /dev/null
}

# --- Checks.

field() { # NODE EXPRESSION: prints a Python expression on s, the node's status
    timeout 20 "$bin/replctl" --config "$config" --node "$1" status --json 2> /dev/null |
        /usr/bin/python3 -c "import json, sys; s = json.load(sys.stdin); print($2)" 2> /dev/null
}
is_primary() { [ "$(field "$1" 's["role"]')" = Primary ]; }
one_primary() {
    local n count=0
    for n in "${names[@]}"; do is_primary "$n" && count=$((count + 1)); done
    [ "$count" = 1 ] && is_primary "$primary"
}
is_ok() { [ "$(field "$1" 's["health"]')" = ok ]; }
# blames NODE FILE: whether status and log name the file
blames() { [[ "$(field "$1" 's["health_reason"]')" == *"$2"* ]] && grep -qF "$2" "$T/$1.log"; }

# whole: waits until all nodes have caught up and are healthy, with exactly one Primary
whole() {
    local n
    for n in "${names[@]}"; do
        [ "$n" = "$primary" ] || wait_for 180 "$n has caught up" caught_up "$n" "$primary"
    done
    wait_for 60 "one Primary" one_primary
    for n in "${names[@]}"; do wait_for 60 "$n is well" is_ok "$n"; done
}

# take_over NODE: moves the service to the node
take_over() {
    crash_service
    promote "$1"
    promotions=$((promotions + 1))
    primary=$1
    bring_up "$1"
    check
    begin_load
}

pick() { local from=("$@"); picked=${from[RANDOM % ${#from[@]}]}; }
others() { local n; secondaries=(); for n in "${names[@]}"; do [ "$n" = "$primary" ] || secondaries+=("$n"); done; }
a_while() { sleep "$((1 + RANDOM % $1)).$((RANDOM % 10))"; }
freeze() { kill -STOP "${node_pid[$1]}" || die "$1 does not run"; }
thaw() { kill -CONT "${node_pid[$1]}" || die "$1 does not run"; }
hang() { kill -STOP "${kit[$1]}" || die "nbdkit does not run"; }
wake() { kill -CONT "${kit[$1]}" || die "nbdkit does not run"; }

# --- The faults. $victim is a Secondary, and $heir is the other Secondary.

secondary_killed() { kill9 "$victim"; goes_on "one is dead"; a_while 4; start "$victim"; }
secondary_frozen() { freeze "$victim"; goes_on "one is frozen"; a_while 6; thaw "$victim"; }
secondary_isolated() { isolate "$victim"; goes_on "one is isolated"; a_while 6; heal_links; }
link_cut() { pick "$victim" "$primary"; cut_link "$picked" "$heir"; goes_on "a link is cut"; a_while 6; heal_links; }
link_half_cut() {
    local ends=("$victim" "$primary")
    [ $((RANDOM % 2)) = 0 ] || ends=("$primary" "$victim")
    outside nft "add element bridge links cut { ${address[${ends[0]}]} . ${address[${ends[1]}]} }" || die "nft"
    goes_on "a link loses one direction"
    a_while 6
    heal_links
}
secondary_disk_hangs() {
    pick journal db.img meta sums
    local file=$T/$victim/data/$picked
    hang "$file"
    goes_on "a disk hangs"
    wait_for 60 "$victim blames $file" blames "$victim" "$file"
    wake "$file"
}
secondary_disk_fails() {
    pick journal db.img meta sums
    local file=$T/$victim/data/$picked
    touch "$file.fail"
    goes_on "a disk fails"
    wait_for 60 "$victim blames $file" blames "$victim" "$file"
    rm "$file.fail"
    kill9 "$victim"
    start "$victim"
}
primary_journal_hangs() {
    local file=$T/$primary/data/journal
    hang "$file"
    wait_for 60 "$primary blames $file" blames "$primary" "$file"
    goes_on "the Primary's journal hangs"
    wake "$file"
}
primary_killed() { local old=$primary; kill9 "$old"; take_over "$heir"; goes_on "after the failover"; start "$old"; }
primary_frozen() {
    local old=$primary
    freeze "$old"
    a_while 3
    take_over "$heir"
    goes_on "after the failover"
    thaw "$old"
}
primary_isolated() { isolate "$primary"; a_while 3; take_over "$heir"; goes_on "after the failover"; heal_links; }
primary_disk_fails() {
    pick journal db.img meta sums
    local old=$primary file=$T/$primary/data/$picked
    touch "$file.fail"
    wait_for 60 "$old blames $file" blames "$old" "$file"
    take_over "$heir"
    goes_on "after the failover"
    rm "$file.fail"
    kill9 "$old"
    start "$old"
}
primary_store_hangs() {
    local old=$primary file=$T/$primary/data/db.img
    hang "$file"
    wait_for 60 "$old blames $file" blames "$old" "$file"
    # A read would block on the hanging store, so move the service. The demotion must not block.
    crash_service
    ctl "$old" demote --force || die "demote of $old while its store hangs"
    promote "$heir"
    promotions=$((promotions + 1)) primary=$heir
    bring_up "$primary"
    check
    begin_load
    wake "$file"
}
moved_by_hand() {
    local old=$primary
    crash_service
    ctl "$old" demote --force || die "demote of $old"
    promote "$heir"
    promotions=$((promotions + 1)) primary=$heir
    bring_up "$primary"
    check
    begin_load
}
disk_stutters() { # any file of any node hangs briefly, well below every timeout
    pick "${names[@]}"
    local n=$picked i
    pick journal db.img meta sums
    for i in 1 2 3 4 5; do
        hang "$T/$n/data/$picked"
        sleep 0.8
        wake "$T/$n/data/$picked"
        sleep 0.2
    done
    goes_on "a disk stutters"
}
is_suspended() { [ "$(field "$1" 's["suspended"]')" = quorum ]; }
majority_killed() {
    kill9 "$victim"
    kill9 "$heir"
    wait_for 60 "$primary suspends" is_suspended "$primary"
    a_while 3
    start "$victim"
    start "$heir"
    goes_on "the majority is back"
}
two_killed() {
    local old=$primary
    kill9 "$victim"
    a_while 3
    kill9 "$old"
    start "$victim"
    take_over "$heir"
    goes_on "after the failover"
    start "$old"
}
all_killed() {
    local n
    for n in "${names[@]}"; do kill -KILL "${node_pid[$n]}"; done
    for n in "${names[@]}"; do wait "${node_pid[$n]}" 2> /dev/null; start "$n"; done
    for n in "${names[@]}"; do wait_for 60 "$n answers" answers "$n"; done
    take_over "$heir"
}

all_faults=(
    secondary_killed secondary_frozen secondary_isolated link_cut link_half_cut secondary_disk_hangs secondary_disk_fails
    primary_journal_hangs primary_killed primary_killed primary_frozen primary_isolated primary_disk_fails primary_store_hangs
    moved_by_hand all_killed two_killed majority_killed disk_stutters
)
if [ -n "$only" ]; then read -r -a all_faults <<< "$only"; fi

say "seed $seed, $seconds s"
at_end '[ -z "$fuse_mnt" ] || fusermount3 -u -z "$fuse_mnt"'
at_end '[ -z "$loop" ] || losetup -d "$loop"'
at_end '[ -z "$fuse_pid" ] || kill -KILL "$fuse_pid"'
at_end "umount -l '$fs'"
at_end '[ -z "$postmaster" ] || kill -KILL "$postmaster" $(pgrep -P "$postmaster")'
network
make_cluster
primary=pbx-a
promote pbx-a
attach_db pbx-a
mkfs.ext4 -q -F "$loop" || die "mkfs.ext4"
detach_db
bring_up pbx-a
sql -c 'create table calls (client int, n bigint, note text, primary key (client, n))' || die "create table"
books
begin_load
goes_on "at the start"

# The set-up does not count, or a short run on a busy machine would have no fault.
faults_end=$((SECONDS + seconds))
while [ $SECONDS -lt $faults_end ]; do
    others
    pick "${secondaries[@]}"
    victim=$picked
    for heir in "${secondaries[@]}"; do [ "$heir" = "$victim" ] || break; done
    pick "${all_faults[@]}"
    fault=$picked
    faults=$((faults + 1))
    say "$faults: $fault (Primary $primary, victim $victim)"
    "$fault"
    whole
    goes_on "all is healed"
    check
    stop_load
    tidy
    begin_load
    goes_on "on"
done

fault=end
stop_load
check
pg "$pgbin/pg_ctl" -D "$fs/pg" -w -m fast stop > /dev/null || die "PostgreSQL does not stop"
wait "$postgres_job"
umount "$fs" || die "umount"
e2fsck -fn "$loop" > "$T/fsck" 2>&1 || die "e2fsck: $(cat "$T/fsck")"
detach_db
stop_cleanly "$primary"
summary
