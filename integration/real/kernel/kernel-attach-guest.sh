#!/bin/bash
# PID 1 of the second guest of kernel.sh. Tests "replctl attach" with the kernel's client, on three
# nodes inside the guest. mount.sh tests the reconnection of a device.
. "$(dirname "$0")/../guest-nodes.sh"

MORE_CONFIG=$'[[volume]]\nname = "prompts"\nsize = "16MiB"\nread_only = true'
ONLY_SOCKETS=1 cluster data=64MiB rec=64MiB
replctl() { ctl pbx-a "$@"; }
has_quorum() { answers pbx-a && grep -q '; quorum' /run/status; }
no_quorum() { answers pbx-a && grep -q 'NO QUORUM' /run/status; }
attached() { [ -e "/sys/block/$1/pid" ]; }
detached() { ! attached "$1"; }
attach_by_hand() { must nbd-client -unix /run/pbx-a/nbd.sock -N "$1" -b 4096 "${@:3}" "$2"; }

# with CLIENT VOLUME: tests attach and detach. CLIENT names the client in the progress message.
with() {
    does 0 pbx-a attach "$2" /dev/nbd0
    does 0 pbx-a attach "$2" /dev/nbd0
    does 0 pbx-a attach --check "$2" /dev/nbd0
    if [ "$2" = data ]; then
        does 1 pbx-a attach data /dev/nbd1
        expect_text "/dev/nbd0"
        detached nbd1 || fail "there are two devices"
    fi
    does 0 pbx-a attach rec /dev/nbd1
    does 0 pbx-a detach /dev/nbd1
    detached nbd1 || fail "/dev/nbd1 is still attached"
    does 0 pbx-a detach /dev/nbd0
    does 0 pbx-a detach /dev/nbd0
    detached nbd0 || fail "/dev/nbd0 is still attached"
    # A process has the device open while it is not attached.
    exec 5< /dev/nbd0
    does 1 pbx-a attach --check "$2" /dev/nbd0
    does 1 pbx-a attach --timeout 0 "$2" /dev/nbd0
    expect_text "has it open"
    exec 5<&-
    does 0 pbx-a attach "$2" /dev/nbd0
    does 0 pbx-a detach /dev/nbd0
    say "attached and detached by $1"
}
with "a holder" data
# A read-only volume has no write lease, so nbd-client attaches it.
with "nbd-client 3.24" prompts
PATH=$share/newer:$PATH with "nbd-client 3.27" prompts

# few_pids COMMAND...: while the command runs, new processes get the numbers 300 to 399 only
few_pids() {
    echo 400 > /proc/sys/kernel/pid_max
    "$@"
    echo 32768 > /proc/sys/kernel/pid_max
}
few_pids attach_by_hand data /dev/nbd0 -C 2
must mkfs.ext4 -q -F -E lazy_itable_init=0,lazy_journal_init=0 /dev/nbd0
must mount /dev/nbd0 /mnt/fs
echo old > /mnt/fs/text
must sync -f /mnt/fs
! nbdcopy - 'nbd+unix:///data?socket=/run/pbx-a/nbd.sock' <<< lost || fail "nbdcopy writes under the mount"
answers pbx-a && grep -q '^  data: nbd-client (pid [0-9]*) is the writer' /run/status || fail "status does not name nbd-client"
does 1 pbx-a attach data /dev/nbd1
expect_text "/dev/nbd0, in use by the file system at /mnt/fs"
does 1 pbx-a attach data /run/disk
expect_text "/dev/nbd0"
does 0 pbx-a attach rec /dev/nbd1
does 0 pbx-a detach /dev/nbd1
must umount /mnt/fs
say "a device that nbd-client attached counts as well"

# The kernel keeps the pid of the nbd-client that attached the device, although that has ended.
# occupy PID: returns once some process or kernel thread has that number
occupy() {
    local tries=500
    until [ -e "/proc/$1" ]; do
        ((tries--)) || fail "no process has the number $1"
        sleep infinity &
        [ $! = "$1" ] || { kill -KILL $!; wait $! 2> /dev/null; }
    done
}
! pgrep -x nbd-client >&2 || fail "nbd-client still runs"
few_pids occupy "$(cat /sys/block/nbd0/pid)"
does 0 pbx-a detach --force /dev/nbd0
detached nbd0 || fail "it says that /dev/nbd0 is detached, and it is not"
say "a process that has the number of an nbd-client of before keeps nothing attached"

# Another program has reattached the device, so the record of `attach` is stale.
does 0 pbx-a attach data /dev/nbd0
must nbd-client -d /dev/nbd0
attach_by_hand rec /dev/nbd0
does 0 pbx-a attach data /dev/nbd1
does 1 pbx-a attach data /dev/nbd0
does 0 pbx-a detach /dev/nbd1
does 0 pbx-a detach /dev/nbd0
detached nbd0 || fail "/dev/nbd0 is still attached"
say "what is written down of a device ends with it"

# Runs the restore commands of docs/guides/images.md, with this guest's paths.
restore() {
    local line
    while read -r line; do
        line=${line//\/run\/replicator\/pbx/\/run\/pbx-a}
        line=${line//\/mnt\/backup\/data.img/$disk/backup.img}
        eval "${line//\/srv\/pbx/\/mnt\/fs}" || fail "$line: exit $?"
    done < $share/restore
}
does 0 pbx-a attach data /dev/nbd0
must mount /dev/nbd0 /mnt/fs
[ "$(cat /mnt/fs/text)" = old ] || fail "the file is not there"
must umount /mnt/fs
must nbdcopy 'nbd+unix:///data?socket=/run/pbx-a/nbd.sock' $disk/backup.img
must mount /dev/nbd0 /mnt/fs
echo new > /mnt/fs/text
restore
[ "$(cat /mnt/fs/text)" = old ] || fail "the file is not that of the backup"
say "a backup is restored as docs/guides/images.md says"

# A client that only reads does not keep a device from getting the write lease.
must umount /mnt/fs
does 0 pbx-a detach /dev/nbd0
# nbdcopy stays connected, because nothing reads its output.
# shellcheck disable=SC2216
nbdcopy 'nbd+unix:///data?socket=/run/pbx-a/nbd.sock' - | sleep infinity &
other=$!
has_clients() { answers pbx-a && grep -q '^  clients: detach' /run/status; }
within 20 has_clients
does 0 pbx-a attach data /dev/nbd0
[ -e /run/replicator-attached/dev-nbd0/holder ] || fail "the device has no holder"
kill $other
must mount /dev/nbd0 /mnt/fs

# Without a majority, I/O on the device must wait indefinitely.
end KILL pbx-b
end KILL pbx-c
within 30 no_quorum
(echo waited > /mnt/fs/text && sync -f /mnt/fs && touch /run/written) &
writer=$!
does 0 pbx-a attach --check data /dev/nbd0
[ "$(cat /sys/kernel/debug/nbd/nbd0/timeout 2> /dev/null || echo 0)" = 0 ] || fail "the device has a time-out"
[ ! -e /run/written ] || fail "it was written without a majority"
start pbx-b
start pbx-c
within 60 test -e /run/written
wait $writer || fail "the writer met an error"
say "without a majority a write waits"

must umount /mnt/fs
does 0 pbx-a detach /dev/nbd0

does 0 pbx-a attach prompts /dev/nbd0
exec 5< /dev/nbd0
dd if=/dev/nbd0 of=/dev/null bs=4096 count=1 status=none || fail "it cannot be read"
does 12 pbx-a restart
expect_text /dev/nbd0
end KILL pbx-a
dd if=/dev/nbd0 of=/dev/null bs=4096 count=1 status=none || fail "nothing of it is cached: this shows nothing"
does 1 pbx-a attach --check prompts /dev/nbd0
start pbx-a
promote pbx-a
does 1 pbx-a attach --check prompts /dev/nbd0
exec 5<&-
does 0 pbx-a detach /dev/nbd0
say "a device without a holder bars a restart, and is not attached after a crash, whatever is cached"
touch $share/passed
off
