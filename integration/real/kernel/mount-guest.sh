#!/bin/bash
# PID 1 of the guest of mount.sh.
. "$(dirname "$0")/../guest-nodes.sh"

writer() { /usr/bin/python3 -S $share/mount-writer.py "$@"; }
as_postgres() { setpriv --reuid postgres --regid postgres --clear-groups "$POSTGRES/$1" "${@:2}"; }
sql() { as_postgres psql -h /tmp -XAtq -v ON_ERROR_STOP=1 "$@"; }
start_database() {
    must as_postgres pg_ctl start -s -t 300 -D /mnt/xfs/database -l /tmp/postgres.log \
        -o "-k /tmp -h '' -c shared_buffers=4MB -c autovacuum=off"
}
attach_both() {
    does 0 "$1" attach --timeout 120 files /dev/nbd0
    does 0 "$1" attach --timeout 120 db /dev/nbd1
}

cluster files=64MiB db=320MiB
queue() { (cd "/sys/block/$1/queue" && cat scheduler nr_requests max_sectors_kb wbt_lat_usec | paste -sd ' '); }
default_queue=$(queue nbd0)
declare -A timeout_ms=([nbd0]=30000 [nbd1]=45000)
echo "${timeout_ms[nbd1]}" > /sys/block/nbd1/queue/io_timeout || fail "cannot set io_timeout"
attach_both pbx-a
[[ $(queue nbd0) = "[none]"*" 32 128 2000" ]] || fail "the queue has the settings $(queue nbd0)"
[ "$(cat /sys/block/nbd0/queue/write_cache)" = "write through" ] || fail "the device has a write cache"
must mkfs.ext4 -q -E nodiscard /dev/nbd0
must mkfs.xfs -q -K /dev/nbd1
must mount /dev/nbd0 /mnt/ext4
must mount /dev/nbd1 /mnt/xfs
must tar -C /mnt/xfs -xf $share/database.tar
must sync -f /mnt/xfs
start_database
must sql -c 'create table calls (number serial)'

held=$(holder nbd0) || fail "the device has no holder"
grep -q '^VmLck:[[:space:]]*[1-9]' "/proc/$held/status" || fail "the holder's memory is not locked"
[ "$(cat "/proc/$held/oom_score_adj")" = -1000 ] || fail "the OOM killer may choose the holder"
for task in "/proc/$held/task/"*; do
    # 0x80000 is the task flag PF_MEMALLOC_NOIO.
    (($(cut -d ' ' -f 9 "$task/stat") & 0x80000)) || fail "a thread of the holder is no I/O flusher"
done

touch /run/synced /run/committed
writer write /mnt/ext4 /run/synced /run/stop &
writing=$!
# One session for the whole test. psql prints each number after its commit.
/usr/bin/python3 -Suc '
import os, time
while not os.path.exists("/run/stop"):
    print("insert into calls default values returning number;")
    time.sleep(0.2)' | sql > /run/committed &
inserting=$!

# passed FILE LINES PID: whether the file has more than LINES lines. Fails the test if its writer
# PID has exited.
passed() {
    [ -d "/proc/$3" ] || fail "the writer of $1 has ended"
    [ "$(wc -l < "$1")" -gt "$2" ]
}
both_write() {
    local synced committed
    synced=$(wc -l < /run/synced) committed=$(wc -l < /run/committed)
    within 60 passed /run/synced $((synced + 2)) $writing
    within 60 passed /run/committed $((committed + 1)) $inserting
}
# loss WHAT COMMANDS: runs commands that remove the server and return when one serves again. Both
# writers must then continue.
loss() {
    local from to outage=
    read -r from _ < /proc/uptime
    eval "$2"
    read -r to _ < /proc/uptime
    # A restart spends most of its time on preparations, while the old program serves.
    [ "$1" != "replctl restart" ] || outage=$(sed -n 's/.*after a pause of \([0-9.]*\) s/\1/p' /run/said.log)
    echo "$from $to ${outage:--} $1" >> /run/losses
    both_write
    say "survived: $1"
}
# Fills the socket of a frozen server, so that the kernel blocks in the middle of a request.
clog() {
    dd if=/dev/zero of=/mnt/ext4/large bs=2M count=1 oflag=direct status=none &
    clogging=$!
}

both_write
loss "killed, started and promoted again" 'end KILL pbx-a; start pbx-a; promote pbx-a'
within 30 settled pbx-a
loss "replctl restart" 'restart pbx-a'
[ "$(holder nbd0)" = "$held" ] || fail "the holder has not kept its process"
loss "frozen, pbx-b promoted" 'kill -STOP ${pid[pbx-a]}; clog; promote pbx-b'
must wait $clogging
within 10 uses nbd0 pbx-b
kill -CONT "${pid[pbx-a]}"
does 0 pbx-a attach --check files /dev/nbd0
within 30 settled pbx-b

does 1 pbx-b attach --timeout 0 files /dev/nbd2
expect_text pbx-a
expect_text --take-over
say "another host's attach is refused, and told who has the volume"

loss "killed on another host, pbx-c promoted" 'end KILL pbx-b; promote pbx-c'
start pbx-b
within 30 settled pbx-c
loss "frozen on another host, pbx-a promoted" 'kill -STOP ${pid[pbx-c]}; clog; promote pbx-a'
must wait $clogging
kill -CONT "${pid[pbx-c]}"
within 30 settled pbx-a

kill -KILL "$held"
within 10 no_holder nbd0
both_write
loss "killed together with the holder" 'end KILL pbx-a; start pbx-a; promote pbx-a; does 0 pbx-a attach --timeout 120 files /dev/nbd0'
within 30 settled pbx-a
loss "demoted by force, pbx-b promoted" 'does 0 pbx-a demote --force; promote pbx-b'
within 30 settled pbx-b

bytes() { echo $(($(cat "/sys/block/$1/size") * 512)); }
has_bytes() { [ "$(bytes "$1")" = "$2" ]; }
does 1 pbx-b resize --grow files 80MiB
expect_text "not attached on this host"
does 0 pbx-b resize --timeout 120 files 80MiB
within 10 has_bytes nbd0 $((80 << 20))
say "a device on another host than the Primary learns its new size"

loss "the holder killed while it relays" 'kill -KILL "$(holder nbd0)"; within 10 no_holder nbd0; does 0 pbx-a attach --timeout 120 files /dev/nbd0'
loss "frozen on another host, pbx-c promoted" 'kill -STOP ${pid[pbx-b]}; promote pbx-c'
kill -CONT "${pid[pbx-b]}"
within 30 settled pbx-c
loss "demoted by force, pbx-a promoted" 'does 0 pbx-c demote --force; promote pbx-a'
within 30 settled pbx-a

# grows VOLUME nbdN DIRECTORY MIB: grows the volume, and checks that the device and its file system
# follow
grows() {
    local before
    before=$(stat -f -c %b "$3")
    does 0 pbx-a resize --timeout 120 --grow "$1" "$4MiB"
    has_bytes "$2" $(($4 << 20)) || fail "/dev/$2 has $(bytes "$2") bytes"
    [ "$(stat -f -c %b "$3")" -gt $((before * 5 / 4)) ] || fail "$3 has not grown"
    must dd if="/dev/$2" of=/dev/null bs=1M skip=$(($4 - 1)) iflag=direct status=none
}
grows files nbd0 /mnt/ext4 128
grows db nbd1 /mnt/xfs 448
both_write
say "ext4 and XFS have grown while mounted"
shows_use() { does 0 pbx-a status; grep -q "^  $1 .*% .*$2 on pbx-a" /run/said.log; }
within 10 shows_use files /mnt/ext4
within 10 shows_use db /mnt/xfs

loss "stopped, pbx-b promoted" 'end TERM pbx-a; promote pbx-b'

touch /run/stop
must wait $writing
must wait $inserting
read -r postmaster < /mnt/xfs/database/postmaster.pid
must as_postgres pg_ctl stop -s -t 300 -D /mnt/xfs/database
# pg_ctl returns when the pid file is gone. The server keeps the mount busy until it has exited.
within 60 test ! -e "/proc/$postmaster"
must umount /mnt/ext4 /mnt/xfs
! dmesg | grep -E 'I/O error|EXT4-fs error|Corruption' >&2 || fail "the kernel has logged errors"
for device in nbd0 nbd1; do
    does 0 pbx-a detach /dev/$device
    within 10 no_holder $device
    [ "$(cat /sys/block/$device/queue/io_timeout)" = "${timeout_ms[$device]}" ] || fail "/dev/$device has not got its timer back"
    [ "$(queue $device)" = "$default_queue" ] || fail "/dev/$device keeps the settings $(queue $device)"
done
[ ! -e /run/replicator-attached ] || fail "records are left: $(ls -R /run/replicator-attached)"
writer pauses /run/synced /run/losses >> $share/progress || fail "no pauses"

# Verify on new devices of another node, so that no read comes from a cache.
does 0 pbx-b demote
promote pbx-c
attach_both pbx-c
must e2fsck -fn /dev/nbd0 >&2
must xfs_repair -n /dev/nbd1
must mount /dev/nbd0 /mnt/ext4
must mount /dev/nbd1 /mnt/xfs
blocks=$(writer verify /mnt/ext4 /run/synced) || fail "acknowledged blocks are wrong"
start_database
sql -c 'select number from calls order by 1' | cmp - /run/committed >&2 || fail "committed rows are wrong"
say "no I/O error; $blocks synced blocks and $(wc -l < /run/committed) commits of one session are right; ext4 and XFS are clean"
touch $share/passed
off
