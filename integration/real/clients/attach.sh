#!/bin/bash
# Tests "replctl attach" with nbdfuse: a volume has only one device on a host, however that device
# was created. Also tests the detection of a dead server, and a forced detach under a mounted file
# system. kernel.sh tests the same with the kernel's client.
. "$(dirname "$0")/../lib.sh"
need_root
# Use a private mount namespace. Otherwise a process that copies all mounts would keep ours busy.
[ -n "${ATTACH_NAMESPACE:-}" ] || ATTACH_NAMESPACE=1 exec unshare --mount -- "$0" "$@"
need nbdcopy nbdfuse fusermount3 losetup mkfs.ext4 findmnt pgrep
[ -e /dev/fuse ] || skip "no /dev/fuse"
scratch
mkdir "$T/files"

# kept NAME: prints the directory in which attach records the device $T/NAME
kept() { local name=${T//-/%2d}; name=${name#/}; echo "/run/replicator-attached/${name//\//-}-$1"; }
# data_clients COMPARISON: compares the number of connections to the volume data, such as "== 0"
data_clients() {
    ctl pbx-a status --json | /usr/bin/python3 -c '
import json, sys
count, = (v["nbd_clients"] for v in json.load(sys.stdin)["volumes"] if v["name"] == "data")
sys.exit(not count '"$1"')'
}
no_loop() { ! losetup -a | grep -q "$T\|$(kept "$1")"; }

MORE_CONFIG=$'[undo]\nsize = "64MiB"' cluster 64MiB data=64MiB rec=64MiB
promote pbx-a
for device in disk other rec; do at_end "ctl pbx-a detach --force --timeout 2 $T/$device"; done
at_end "umount -l $T/files"

# Every attempt must be refused. The refusal names the Primary only if pbx-b has identified it, and
# answers within a second.
names_primary() {
    does 1 pbx-b attach --timeout 1 data "$T/other"
    grep -qF "pbx-a is Primary of pbx, not pbx-b" "$T/said.log"
}
wait_for 10 "the refusal on pbx-b names the Primary" names_primary
does 1 pbx-a attach --timeout 1 --socket "$T/none/nbd.sock" data "$T/other"
expect_text "repld is not listening at $T/none/nbd.sock"
say "who can not attach a volume is told why"

mkdir "$T/path"
for program in nbdfuse losetup setsid; do ln -s "$(command -v $program)" "$T/path/"; done
PATH=$T/path "$bin/replctl" attach --socket "$T/pbx-a/run/nbd.sock" data "$T/disk" 2> "$T/said.log" && die "attached without fusermount3"
expect_text "fusermount3 is not found: install the package fuse3"
[ ! -e "$(kept disk)" ] || die "the refused attach left something behind"
say "attach refuses to make a device that detach could not remove"

# From here to the next "say", attach fails at each of its later steps.
link=$T/links/new/disk
record=$(kept links-new-disk)
no_nbdfuse() { ! pgrep -f "nbdfuse -P $record/" > /dev/null; }
# nothing_left WHEN: no record, mount, nbdfuse, link or directory of the failed attach remains
nothing_left() {
    [ ! -e "$record" ] || die "$1: the record is left: $(ls "$record")"
    ! grep -qF "$record" /proc/self/mountinfo || die "$1: the mount is left"
    # attach does not wait for an nbdfuse that it had to kill.
    wait_for 5 "$1: nbdfuse is gone" no_nbdfuse
    [ ! -d "$T/links" ] || die "$1: the link or its directory is left"
}
# wrap PROGRAM SCRIPT: attach runs this script instead of the program, which is in $real
wrap() {
    printf '#!/bin/bash\nreal=%s\n%s\n' "$(command -v "$1")" "$2" > "$T/wrapped/$1"
    chmod +x "$T/wrapped/$1"
}
# Each loop device is recorded with its sequence number, because others reuse its name.
logged_losetup='[ "$1" = --show ] || exec "$real" "$@"
loop=$("$real" "$@") || exit
echo "${loop#/dev/} $(cat "/sys/block/${loop#/dev/}/diskseq")" >> '"$T/loops"'
echo "$loop"'
loops_are_gone() {
    local name number
    while read -r name number; do
        [ -e "/sys/block/$name/loop" ] || continue
        [ "$(cat "/sys/block/$name/diskseq")" != "$number" ] || return 1
    done < "$T/loops"
}
try_attach() { PATH=$T/wrapped:$PATH ctl pbx-a attach --timeout "$1" data "$link" > "$T/said.log" 2>&1; }
# fails_after_mount SECONDS WHAT: attach must fail at a step after nbdfuse has mounted. If the first
# attempt times out before that step, the timeout is doubled.
fails_after_mount() {
    local seconds
    for ((seconds = $1; seconds < 30; seconds *= 2)); do
        rm -rf "$T/tried"
        try_attach $seconds && die "attached $2"
        grep -qF "did not answer in time" "$T/said.log" || return 0
        nothing_left "nbdfuse is slow"
    done
    die "attach $2 reports only its time-out: $(cat "$T/said.log")"
}
mkdir "$T/wrapped"
: > "$T/loops"
at_end "ctl pbx-a detach --force --timeout 2 $link"

wrap nbdfuse 'echo "no fuse today"; exit 1'
try_attach 1 && die "attached without nbdfuse"
nothing_left "nbdfuse fails"

# The time-out cuts the second attempt short, which must not hide the cause of the first failure.
wrap nbdfuse "mkdir $T/tried 2> /dev/null || exec sleep 60"'; exec "$real" "$@"'
wrap losetup 'echo "no free loop device"; exit 1'
fails_after_mount 3 "without a loop device"
expect_text "no free loop device"
nothing_left "losetup fails"
rm "$T/wrapped/nbdfuse"

# The link cannot be made, while another process has the new loop device open, as udev does.
wrap losetup "$logged_losetup"'
exec 3< "$loop"
sleep 60 > /dev/null 2>&1 &
echo $! >> '"$T/openers"
touch "$T/links"
fails_after_mount 1 "below a file"
nothing_left "the loop device is busy"
xargs -r kill < "$T/openers"
wait_for 10 "the busy loop device is gone" loops_are_gone
rm "$T/links"

# /run has room for one more file each time, so each file of the record fails once.
wrap losetup "$logged_losetup"
mount -n -t tmpfs none /run || die "mount"
for ((inodes = 3; ; inodes++)); do
    [ $inodes -lt 30 ] || die "attach never succeeds: $(cat "$T/said.log")"
    mount -n -o remount,nr_inodes=$inodes /run || die "remount"
    try_attach 1 && break
    nothing_left "/run has $inodes inodes"
    wait_for 10 "with $inodes inodes in /run, the loop device is gone" loops_are_gone
done
[ $inodes -ge 10 ] || die "attach needs only $inodes inodes"
does 0 pbx-a attach --check data "$link"
does 0 pbx-a detach "$link"
umount -n /run
say "a failed attach leaves no record, mount, process, loop device or link"

does 0 pbx-a attach data "$T/disk"
does 0 pbx-a detach "$T/dsik"
expect_text "$T/dsik is not attached, so nothing was detached; attached on this host:"
mkfs.ext4 -q "$T/disk" && mount "$T/disk" "$T/files" || die "no file system"
echo text > "$T/files/text" && sync -f "$T/files"
nbdcopy "$(uri pbx-a data)" "$T/image" || die "a reader beside the mount is refused"
ctl pbx-a backup -- sh -c "nbdcopy \"\$REPLICATOR_URI_data\" null:" > "$T/backup.log" 2>&1 || die "a backup beside the mount: $(cat "$T/backup.log")"
echo newer > "$T/files/newer" && sync -f "$T/files"
nbdcopy --flush "$T/image" "$(uri pbx-a data)" 2> "$T/said.log" && die "an image was restored under the mount"
expect_text "read-only"
grep -qx newer <(dd if="$T/files/newer" iflag=direct bs=4096 status=none) || die "the refused copy has changed the volume"
say "beside the mount, a backup works and a restore is refused"
does 1 pbx-a attach data "$T/other"
expect_text "$T/disk, in use by the file system at $T/files"
expect_text "replctl detach $T/disk"
[ ! -e "$T/other" ] || die "there are two devices"
does 0 pbx-a attach data "$T/disk"
does 0 pbx-a attach --check data "$T/disk"
does 0 pbx-a attach rec "$T/rec"
# A second path to the same socket must count as the same volume.
ln -s "$T/pbx-a/run" "$T/run"
does 1 pbx-a attach --socket "$T/run/nbd.sock" data "$T/other"
does 0 pbx-a attach --socket "$T/run/nbd.sock" data "$T/disk"
leased() { ctl pbx-a status --json | grep -q '"owner": *"pbx-a"'; }
wait_for 10 "nbdfuse has the write lease" leased
say "a volume has one device on a host, and another volume its own"

umount "$T/files"
does 0 pbx-a detach "$T/disk"
does 0 pbx-a detach "$T/rec"
# attach looks for a foreign device, and warns, only while repld counts a client.
wait_for 10 "the clients are gone" data_clients "== 0"
wait_for 10 "detach has released the leases" eval '! leased'
attach pbx-a data
wait_for 10 "the foreign client is counted" data_clients "> 0"
does 1 pbx-a attach data "$T/disk"
expect_text "$loop"
does 0 pbx-a attach rec "$T/rec"
detach
wait_for 10 "the foreign client is gone" data_clients "== 0"
does 0 pbx-a attach data "$T/disk"
says_nothing() { [ ! -s "$T/said.log" ] || die "it says $(cat "$T/said.log")"; }
says_nothing
say "also where somebody made the other one by hand"

# The recorded pid of a dead nbdfuse may now belong to another process.
server() { cat "$(kept "$1")/pid"; }
kill -KILL "$(server disk)"
wait_for 20 "nbdfuse is gone" eval "! kill -0 $(server disk) 2> /dev/null"
server rec > "$T/pid" && cat "$T/pid" > "$(kept disk)/pid"
does 1 pbx-a attach --check data "$T/disk"
does 0 pbx-a attach data "$T/other"
does 0 pbx-a detach "$T/other"
does 0 pbx-a detach --force "$T/disk"
[ ! -e "$T/disk" ] || die "the link is left"
wait_for 20 "the loop device is gone" no_loop disk
does 0 pbx-a attach --check rec "$T/rec"
does 0 pbx-a detach "$T/rec"
say "one that is gone is no device, and its process's number may be another one's"

does 0 pbx-a attach data "$T/disk"
mount "$T/disk" "$T/files" && cat "$T/files/text" > /dev/null || die "the file is not there"
install -D /bin/false "$T/broken/dd"
PATH=$T/broken:$PATH does 0 pbx-a attach --check data "$T/disk"
kill9 pbx-b
kill9 pbx-c
no_quorum() { ctl pbx-a status | grep -q "NO QUORUM"; }
wait_for 30 "the majority is lost" no_quorum
does 0 pbx-a attach --check data "$T/disk"
start pbx-b
start pbx-c
has_quorum() { ! no_quorum; }
wait_for 30 "the majority is back" has_quorum
does 0 pbx-a attach data "$T/disk"
say "a device that waits for the majority is attached"
kill9 pbx-a
dd if="$T/disk" of=/dev/null bs=4096 count=1 status=none || die "nothing of it is cached: this shows nothing"
read_fails() { "$bin/replctl" read-device "$T/disk" 100 > /dev/null; [ $? = 74 ]; }
wait_for 10 "the reader reports the device's error" read_fails
does 1 pbx-a attach --check data "$T/disk"
does 1 pbx-a attach data "$T/disk"
expect_text "replctl detach $T/disk"
start pbx-a
wait_for 30 "pbx-a answers" answers pbx-a
promote pbx-a
does 1 pbx-a attach --check data "$T/disk"
say "one whose server is gone, or was restarted, is not, whatever is cached"

does 0 pbx-a detach --force "$T/disk"
[ "$(realpath "$(findmnt -n -o SOURCE "$T/files")")" = "$(realpath "$T/disk")" ] || die "the mounted device has lost its name"
reports_dead_mount() { { ctl pbx-a status || :; } | grep "the mount at $T/files .* gets I/O errors" > /dev/null; }
wait_for 10 "the status names the mount of the detached device" reports_dead_mount
does 1 pbx-a attach --check data "$T/disk"
does 1 pbx-a attach --timeout 0 data "$T/disk"
expect_text "detached by force, but is still held by the file system at $T/files"
does 1 pbx-a detach --timeout 0 "$T/disk"
does 0 pbx-a detach --force "$T/disk"
[ -b "$T/disk" ] || die "the mounted device has lost its name"
umount "$T/files" || die "umount"
does 0 pbx-a detach "$T/disk"
[ ! -e "$T/disk" ] && [ ! -e "$(kept disk)" ] || die "something is left of it"
does 0 pbx-a attach data "$T/disk"
mount "$T/disk" "$T/files" && [ "$(cat "$T/files/text")" = text ] || die "the file is not there"
umount "$T/files"
does 0 pbx-a detach "$T/disk"
say "a device that is taken away under a mount keeps its name until that is gone"

does 0 pbx-a attach data "$T/disk"
mount "$T/disk" "$T/files" || die "mount"
kill9 pbx-a
ctl pbx-a check > "$T/said.log" 2>&1
expect_text "[dead-mount]"
start pbx-a
wait_for 30 "pbx-a answers" answers pbx-a
promote pbx-a
names_it() { ctl "$@" 2>&1 | tr -s ' \n' ' ' > "$T/said.log"; grep -qF "the mount at $T/files on pbx-a gets I/O errors" "$T/said.log"; }
wait_for 10 "status names the dead mount" names_it pbx-a status
wait_for 10 "status --all names the dead mount" names_it pbx-b status --all
wait_for 10 "check names the dead mount" names_it pbx-a check
# The advice omits the promotion once repld has refreshed its findings.
advice() {
    commands=$(ctl pbx-a status --json | grep -o 'unmount it: run [^";]*' | head -n 1)
    [[ $commands = *attach* && $commands != *promote* ]]
}
wait_for 10 "the advice fits a Primary" advice
PATH=$bin:$PATH bash -c "${commands#unmount it: run }" || die "the advice fails: $commands"
[ "$(cat "$T/files/text")" = text ] || die "the file is not there"
wait_for 10 "the finding is gone" eval '! names_it pbx-a status'
say "a dead mount is named, with commands that bring it back"
