#!/bin/bash
# Stalls the Primary's disk with a full queue, during a commit of its file system. Each submission
# and each update of a file's times then waits. The data thread must not, or it would lose its lease:
# the other two nodes must keep committing its writes (P7).
#
#   stalled-disk.sh [ext4|xfs|raw]...    with "raw", the store is the device itself
. "$(dirname "$0")/../lib.sh"
. "$here/queued-disk.sh"
check_names "ext4 xfs raw" "$@"
if [ $# != 1 ]; then
    [ $# != 0 ] || set -- ext4 xfs raw
    for layout; do "$0" "$layout" && /usr/bin/python3 "$here/sandbox.py" "$0" "$layout" || exit; done
    exit
fi
/usr/bin/python3 -c 'import nbd' 2> /dev/null || skip "no python3-libnbd"
scratch

disk=$T/pbx-a-db data=$T/pbx-a/data
if [ "$1" = raw ]; then
    make_queued_disk "$disk" 16M 500
    DEVICES=$T cluster 16MiB db=16MiB
    # stop_cleanly compares the stores by these names.
    for n in "${names[@]}"; do ln -s "$T/$n-db" "$T/$n/data/db.img"; done
else
    need "mkfs.$1"
    make_queued_disk "$disk" 320M 500 "mkfs.$1" -q
    mount_queued_disk "$disk" "$data"
    rm -df "$data/lost+found"
    cluster 16MiB db=16MiB
fi
promote pbx-a

is_applied() {
    ctl pbx-a status --json |
        /usr/bin/python3 -c 'import json, sys; seq = json.load(sys.stdin)["seq"]; sys.exit(seq["applied"] != seq["committed"])'
}
client() { /usr/bin/python3 -u -m nbd -u "$(uri pbx-a db)" "$@"; }

client -c 'h.pwrite(b"o" * (4 << 20), 0)' || die "the first write"
wait_for 10 "the store has the write" is_applied
[ "$1" = raw ] || sync --file-system "$data"
stall_queued_disk "$disk"
waiting=()
if [ "$1" != raw ]; then
    { touch "$data"/{journal,db.img} && sync "$data/journal"; } &
    waiting+=($!)
    # XFS begins with a flush, which the queue does not show.
    [ "$1" = xfs ] || wait_for 10 "the commit of the file system stalls" has_in_queue "$disk" 1
fi
fill_queue "$disk"

# The client waits for its reads last, because they need the stalled disk.
client -c '
def commit(connection, what):
    connection.pwrite(b"n" * 4096, 8 << 20)
    print(what)
commit(h, "a write")
for n, kib in enumerate([4, 16, 64, 1024]): h.aio_pread(nbd.Buffer(kib << 10), n << 20)
commit(h, "a write beside reads")
other = nbd.NBD()
other.connect_uri(h.get_uri())
commit(other, "a write on another connection")
while h.aio_in_flight(): h.poll(-1)' > "$T/commits.log" &
waiting+=($!)
for what in "a write" "a write beside reads" "a write on another connection"; do
    wait_for 4 "$what commits on the other nodes" grep -qsx "$what" "$T/commits.log"
done

resume_queued_disk "$disk"
for job in "${waiting[@]}"; do wait "$job" || die "a request has failed after the stall"; done
stop_cleanly pbx-a
say "$1: the Primary serves while its disk stalls, and $(grep -om 1 'the I/O engine is [a-z_]*' "$T/pbx-a.log")"
