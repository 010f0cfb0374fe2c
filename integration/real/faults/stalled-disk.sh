#!/bin/bash
# Stalls the disk below the Primary's ext4 during a commit of that file system. Any update of a file's
# times then waits. The data thread must not, or it would lose its lease: the other two nodes must
# keep committing its writes.
. "$(dirname "$0")/../lib.sh"
need losetup mkfs.ext4 fsfreeze /usr/bin/python3
/usr/bin/python3 -c 'import nbd' 2> /dev/null || skip "no python3-libnbd"
need_root
scratch

# mount_image IMAGE SIZE DIRECTORY
mount_image() {
    mkdir -p "$3" && truncate -s "$2" "$1" && mkfs.ext4 -q -b 4096 "$1" || die "mkfs.ext4"
    mount -o loop,noinit_itable "$1" "$3" || skip "no loop device"
    at_end "umount --lazy $3"
}
# A frozen file system stalls the loop device whose file it holds.
below=$T/below data=$T/pbx-a/data
mount_image "$T/below.img" 512M "$below"
mount_image "$below/data.img" 256M "$data"
rmdir "$data/lost+found"
at_end "fsfreeze --unfreeze $below"

cluster 16MiB db=16MiB
promote pbx-a

is_applied() {
    ctl pbx-a status --json |
        /usr/bin/python3 -c 'import json, sys; seq = json.load(sys.stdin)["seq"]; sys.exit(seq["applied"] != seq["committed"])'
}
has_stalled_write() { awk '{ exit $2 == 0 }' "/sys/dev/block/$(mountpoint -d "$data")/inflight"; }
client() { /usr/bin/python3 -u -m nbd -u "$(uri pbx-a db)" "$@"; }
# commits WHAT NBDSH-OPTION...: waits only for the write, because a read needs the stalled disk
commits() {
    client "${@:2}" -c 'h.pwrite(b"n" * 4096, 1 << 20); print("wrote")' -c 'while h.aio_in_flight(): h.poll(-1)' > "$T/$1.log" &
    waiting+=($!)
    wait_for 4 "$1 commits on the other nodes" grep -qs '^wrote' "$T/$1.log"
}

client -c 'h.pwrite(b"o" * 4096, 0)' || die "the first write"
wait_for 10 "the store has the write" is_applied
sync --file-system "$data" && fsfreeze --freeze "$below" || die "cannot stall the disk"
# A read updates an access time that is not later than the last change.
{ touch "$data"/{journal,db.img} && sync "$data/journal"; } &
waiting=($!)
wait_for 10 "the commit of ext4 stalls" has_stalled_write

commits "a write"
commits "a write beside a read" -c 'h.aio_pread(nbd.Buffer(4096), 0)'

fsfreeze --unfreeze "$below" || die "cannot resume the disk"
for job in "${waiting[@]}"; do wait "$job" || die "a request has failed after the stall"; done
stop_cleanly pbx-a
say "the Primary serves while ext4 waits for its disk"
