#!/bin/bash
# Checks on plain nodes that replication leaves a bad path, and only a bad one.
#
#   path-quality.sh [--list | CASE...]   all cases, or only these
#
# OVERLOAD_SECONDS is the length of the case "overload", by default 90. TEST_SEED chooses its stalls.
# shellcheck disable=SC2154,SC2034
. "$(dirname "$0")/../lib.sh"
need_root
[ -n "${OWN_MOUNTS:-}" ] || OWN_MOUNTS=1 exec unshare --mount -- "$0" "$@"
. "$here/namespaces.sh"
. "$here/bad-networks.sh"
. "$here/release/released-build.sh"

cases=(one_way single_path beside_released overload)
check_names "${cases[*]}" "$@"
need nft tc nbdcopy fsfreeze mkfs.ext4 /usr/bin/python3
# The nodes are on hosts, but their files are not in the default places.
host_kind=node node_launcher=exec_on
export REPLD_LOG=info,nbd_server::control::peers::doubts=debug

# Gives each host a disk in memory, which can stall.
set_up() {
    local n
    scratch
    mkdir "$T/disks" && mount -t tmpfs disks "$T/disks" || skip "no mounts"
    at_end "umount -l $T/disks"
    for n in "${names[@]}"; do
        mkdir "$T/disks/$n"
        truncate -s 256M "$T/disks/$n.img" && mkfs.ext4 -q -b 4096 "$T/disks/$n.img" && mount -o loop "$T/disks/$n"{.img,} || skip "no loop mounts"
    done
    make_switch
    for n in "${names[@]}"; do
        start_bare_host "$n"
        # CUBIC is the usual default. Unlike BBR, it fills each queue until packets are lost.
        (exec_on "$n" ip route change 10.0.0.0/24 dev eth0 congctl cubic) || skip "no CUBIC"
        at_end "fsfreeze -u $T/disks/$n"
    done
    at_end "rm $T/writes"
}

# create PATHS PRIMARY NODE...: starts a new cluster, whose nodes have one or two addresses
create() {
    local n
    config=$T/cluster/pbx.toml primary=$2 names=("${@:3}")
    rm -rf "$T/cluster" "$T"/disks/*/data "$T"/pbx-?.log
    mkdir "$T/cluster"
    node_keys=()
    for n in "${names[@]}"; do [ "$1" = 1 ] || node_keys[$n]="spare_addresses = [\"192.0.2.1${number_of[$n]}:7789\"]"; done
    {
        DATA_DIR=$T/disks/%n/data RUN_DIR=$T/%n/run print_config 64MiB db=32MiB
        printf '[policy]\nmemory = "64MiB"\nlease_ms = 4500\n'
    } > "$config"
    ctl pbx-a certs new > /dev/null || die "no secret"
    for n in "${names[@]}"; do ctl "$n" create > /dev/null || die "create of $n"; done
    for n in "${names[@]}"; do (exec_on "$n" ip link set eth0 gso_max_segs 1) && start "$n"; done
    for n in "${names[@]}"; do wait_for 30 "$n answers" answers "$n"; done
    promote "$primary"
    wait_for 30 "all is well" is_well
}

# start_writes BYTES PAUSE: copies that much to the volume again and again
start_writes() {
    head -c "$1" /dev/urandom > "$T/source"
    touch "$T/writes"
    while [ -e "$T/writes" ]; do
        nbdcopy --connections=1 --requests=4 "$T/source" "$(uri "$primary" db)" || exit
        echo >> "$T/cluster/copies"
        sleep "$2"
    done &
    writer=$!
}

# Ends the writes and the nodes, and checks the stores.
finish() {
    local n
    rm "$T/writes" && wait "$writer" || die "a write has failed"
    stop_all "$primary"
    for n in "${names[@]}"; do
        cmp -n "$(stat -c %s "$T/source")" "$T/source" "$T/disks/$n/data/db.img" || die "$n lacks a write"
    done
}

# status_has_later NODE OPTIONS PATTERN...
status_has_later() { sleep 0.5; status_has "$@"; }
is_well() { status_has_later "$primary" --all "^pbx is ok" && ! grep -q bad-path "$T/status.log"; }
# uses IP: whether the latest connection from pbx-a to pbx-b has that address
uses() { [[ $(grep 'connected to pbx-b' "$T/pbx-a.log" | tail -n 1) == *" at $1" ]]; }
count_rounds() { cat "$T"/pbx-?.log | grep -c 'bursts to'; }
has_rounds() { [ "$(count_rounds)" -ge "$1" ]; }

# In each of these, only pbx-b sees the fault, but pbx-a chooses the path.
one_way() {
    local fault kind from to began
    for fault in "slow pbx-b pbx-a" "lossy pbx-b pbx-a" "damaging pbx-a pbx-b"; do
        read -r kind from to <<< "$fault"
        create 2 "$from" pbx-a pbx-b
        wait_for 30 "the first path is in use" uses 10.0.0.2
        start_writes 48K 0.1
        spoil_network "$kind" replication "$to"
        began=$SECONDS
        wait_for 8 "the $kind path is left" uses 192.0.2.12
        say "a $kind path is left after $((SECONDS - began)) s"
        wait_for 20 "status names the path" status_has_later pbx-a "" "path to pbx-b at 10.0.0.2:7789 ${sign_of[$kind]}.*bad-path"
        wait_for 20 "further bursts" has_rounds $(($(count_rounds) + 8))
        [ "$(grep 'connected to pbx-b' "$T/pbx-a.log" | grep -c 192.0.2.12)" = 1 ] && uses 192.0.2.12 || die "the $kind path was taken again"
        mend_networks
        wait_for 30 "the repaired path is in use" uses 10.0.0.2
        wait_for 30 "all is well" is_well
        finish
    done
}

single_path() {
    local kind
    for kind in slow lossy damaging; do
        create 1 pbx-a pbx-a pbx-b
        start_writes 48K 0.1
        spoil_network $kind replication pbx-a pbx-b
        wait_for 20 "status names the path" status_has_later pbx-a "" "path to pbx-b at 10.0.0.2:7789 ${sign_of[$kind]}.*bad-path"
        say "the only path ${sign_of[$kind]}"
        mend_networks
        [ $kind != lossy ] || wait_for 30 "all is well" is_well
        finish
    done
}

# A released node must cause no alert, and must not keep the connection from returning.
beside_released() {
    local old
    build_released
    for old in pbx-a pbx-b; do
        programs_of=(["$old"]=$released/ci)
        create 2 pbx-a pbx-a pbx-b
        wait_for 30 "the first path is in use" uses 10.0.0.2
        start_writes 48K 0.1
        cut_cable pbx-b replication
        wait_for 10 "the spare path is in use" uses 192.0.2.12
        mend_cable pbx-b replication
        wait_for 30 "the first path is in use again" uses 10.0.0.2
        wait_for 30 "all is well" is_well
        ! grep bad-path "$T"/pbx-?.log || die "a sound path was reported"
        finish
        say "$old of $commit works beside a new node"
    done
    programs_of=()
}

# shape add|del [QUEUE...]: limits each replication cable in both directions
shape() {
    local n
    for n in "${names[@]}"; do
        outside tc qdisc "$1" dev "$n-0" root "${@:2}" && (exec_on "$n" tc qdisc "$1" dev eth0 root "${@:2}") || skip "no traffic shaping"
    done
}

# Copies fill the Primary's cable beside a fast and idle spare network, and the disks stall in turn.
# pbx-b dials one of its peers, and is dialled by the other.
overload() {
    local length=${OVERLOAD_SECONDS:-90} end disk stalls=0 copies n
    RANDOM=${TEST_SEED:-1}
    create 2 pbx-b pbx-a pbx-b pbx-c
    wait_for 30 "the first paths are in use" eval '! status_has_later pbx-b --all "192.0.2.1.:7789 in use"'
    truncate -s 0 "$T"/pbx-?.log
    # Larger packets save processor time.
    for n in "${names[@]}"; do (exec_on "$n" ip link set eth0 gso_max_segs 8); done
    shape add tbf rate 10mbit burst 16k latency 50ms
    start_writes 12M 5
    for ((end = SECONDS + length; SECONDS < end; stalls++)); do
        sleep $((RANDOM % 15 + 3))
        disk=$T/disks/${names[RANDOM % 3]}
        fsfreeze -f "$disk" && sleep "$((RANDOM % 8)).5" && fsfreeze -u "$disk" || die "cannot stall a disk"
        ! grep -B 8 -E 'connected to .* at 192|bad-path|path-lost' "$T"/pbx-?.log || die "overload was blamed on a path"
        [ $((stalls % 20)) != 19 ] || say "no change after $((stalls + 1)) stalls"
    done
    (exec_on pbx-b tc -s qdisc show dev eth0) | grep 'overlimits [1-9]' || die "the copy has not filled the link"
    has_rounds 1 || die "the overload has raised no doubt"
    shape del
    finish
    copies=$(wc -l < "$T/cluster/copies")
    say "no path has changed in $length s: $copies copies of 12 MiB, $stalls stalls, $(count_rounds) comparisons," \
        "$(cat "$T"/pbx-?.log | grep -c 'bursts to.*Bad') of them with a bad burst"
    awk '$1 == "usage_usec" { print "the hosts have used", int($2 / 1e6), "s of processor time" }' "$T/cgroup/cpu.stat"
}

set_up
[ $# = 0 ] || cases=("$@")
for name in "${cases[@]}"; do "$name"; done
