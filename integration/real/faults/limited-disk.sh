#!/bin/bash
# Copies three times the journal to two hosts whose disks have a limited bandwidth: to fresh blocks, and
# then over old data with undo. A database commits meanwhile. No commit may wait for a write-back, the
# standby must stay, the lease must not end, and "top" must name the stores that lag. All time-outs are the defaults.
#
#   limited-disk.sh [MB-PER-SECOND [JOURNAL-MIB]]
#
# Without arguments it runs at 40 MB/s with a journal of 64 MiB, on both engines.
. "$(dirname "$0")/../lib.sh"
. "$here/queued-disk.sh"
[ $# != 0 ] || { "$0" 40 && /usr/bin/python3 "$here/sandbox.py" "$0" 40; exit; }
journal_mib=${2:-64}
copy_mib=$((3 * journal_mib))
need mkfs.ext4 /usr/bin/python3
/usr/bin/python3 -c 'import nbd' 2> /dev/null || skip "no python3-libnbd"
scratch

for n in pbx-a pbx-b; do
    make_queued_disk "$T/$n.disk" $((4 * copy_mib + 500))M "$1" mkfs.ext4 -q -m 0 -N 1024
    mount_queued_disk "$T/$n.disk" "$T/$n/disk"
done
config=$T/pbx.toml
port=$(free_ports 3) || exit
for n in "${names[@]}"; do node_address[$n]=127.0.0.1:$((port++)); done
node_keys[${names[-1]}]='role = "witness"'
{
    DATA_DIR=$T/%n/disk/data RUN_DIR=$T/%n/run print_config ${journal_mib}MiB db=16MiB recordings=${copy_mib}MiB
    printf '[undo]\nsize = "%sMiB"\n' $((copy_mib * 14 / 10))
} > "$config"
for n in "${names[@]}"; do ctl "$n" create > "$T/create.log" 2>&1 || die "create of $n"; done
for n in "${names[@]}"; do start "$n" && wait_for 30 "$n answers" answers "$n"; done
promote pbx-a
wait_for 10 "the standby follows" caught_up pbx-b pbx-a

top_names_stores() { ctl pbx-a top | tee "$T/top.log" | grep -q "^writes wait for the stores' disk on pbx-[ab]"; }
logged=$(wc -l < "$T/pbx-a.log") failed=
for what in "to fresh blocks" "over old data"; do
    /usr/bin/python3 "$here/faults/copy_beside_commits.py" "$(uri pbx-a db)" "$(uri pbx-a recordings)" \
        "$(sysfs_of "$T/pbx-a.disk")" "$(sysfs_of "$T/pbx-b.disk")" > "$T/copy.log" &
    copy=$!
    # Fresh blocks cost the stores no more than the journal, so they need no slowdown.
    [ "$what" != "over old data" ] || wait_for 10 "top names the stores' disk" top_names_stores
    wait $copy || failed=$what
    say "a copy $what: $(cat "$T/copy.log")"
    ctl pbx-a mark "copied-$SECONDS" > "$T/mark.log" 2>&1 || die "mark"
done
! tail -n +$((logged + 1)) "$T/pbx-a.log" | grep -iE 'dropped|lease|quorum' || die "the copy has disturbed the cluster"
wait_for 10 "the standby has everything" caught_up pbx-b pbx-a
[ -z "$failed" ] || die "the copy $failed has failed, or has delayed a commit"
