# shellcheck shell=bash disable=SC2154,SC2016,SC2034
# The cases of repository.sh in which files change, but keep their inodes, sizes and times. Each
# backup must equal its point, and must not read the unchanged files.

# fill MKFS...: makes a file system with three old recordings and a database, and enables backups
fill() {
    a attach data "$T/device"
    "$@" -q "$T/device" > /dev/null || die "$*"
    mount_volume
    for name in 1.wav 2.wav 3.wav calls.db; do noise $name 256k; done
    a backup --enable
}
block_of() { filefrag -es -b4096 "$T/live/$1" | awk -F '[:. ]+' '$2 == "0" { print $5 + 1; exit }'; }
# unmounted COMMAND...: runs a command that changes the device
unmounted() { umount "$T/live" && "$@" > /dev/null 2> "$T/unmounted.log" && mount "$T/device" "$T/live" || die "$*"; }
overwrite() { dd if=/dev/urandom of="$T/device" bs=4096 seek="$1" count=1 conv=notrunc,fsync status=none; }
# poke FILE: changes the file's second block, and leaves its inode alone
poke() {
    local before
    before=$(md5sum < "$T/live/$1")
    unmounted overwrite "$(block_of "$1")"
    [ "$(md5sum < "$T/live/$1")" != "$before" ] || die "$1 has not changed"
}
# exact PATTERN: makes a backup whose output has the pattern, and compares it with its point
exact() {
    a backup
    cp "$T/said.log" "$T/backup.log"
    mark=$(sed -n 's/.*its mark is "\(.*\)"/\1/p' "$T/said.log") id=$(last_id)
    rm -rf "$T/trial"
    RESTIC_PASSWORD="test" restic -q -r "$repo" restore "$id" --target "$T/trial" > /dev/null || die "restic restore"
    a attach data "$T/point.dev" --at "$mark"
    mount -o "X-mount.mkdir${point_options:-}" "$T/point.dev" "$T/point" || die "cannot mount the point"
    diff -r "$T/point" "$T/trial/data" || die "the backup differs from its point"
    diff <(attributes "$T/point") <(attributes "$T/trial/data") || die "the backup has other times or modes than its point"
    umount "$T/point" && a detach "$T/point.dev"
    grep -q "$1" "$T/backup.log" || die "the backup's output lacks: $1"
}
attributes() { find "$1" -type f -printf '%P %T@ %m %n\n' | sort; }
skips() { exact "Files:.* $1 unmodified"; }

in_place() {
    new_cluster pbx-a
    fill mkfs.ext4 -b 4096 -O inline_data
    ln "$T/live"/{calls.db,link} && chmod 4750 "$T/live/link" && echo tiny > "$T/live/inline"
    noise punched 256k
    chattr +i "$T/live/1.wav"
    exact "reading all files"
    poke calls.db
    # These two changes write to no block of their files.
    unmounted debugfs -w -R "punch punched 1 1" "$T/device"
    unmounted debugfs -w -R "sif inline block[0] 0x41414141" "$T/device"
    skips 3
    poke 1.wav
    exact "reading all files, because.*1.wav"
}

one_change() {
    new_cluster pbx-a
    fill "$@"
    exact "reading all files"
    skips 4
    poke calls.db
    skips 3
    poke calls.db
    skips 3
}
on_xfs() { volume_size=320MiB point_options=,nouuid one_change mkfs.xfs; }
on_ext2() { one_change mkfs.ext2 -b 4096; }

# With data=journal, a point can have a file's new data only in the journal of ext4.
replayed() {
    local block first
    new_cluster pbx-a
    fill mkfs.ext4 -b 4096
    block=$(block_of calls.db)
    unmount_volume
    exact "reading all files"
    first=$mark
    a attach data "$T/device"
    head -c 4096 /dev/urandom > "$T/block"
    debugfs -w -f - "$T/device" <<< $'jo\n'"jw -b $block $T/block"$'\njc' > "$T/debugfs.log" 2>&1
    a detach "$T/device"
    skips 3
    cmp -n 4096 -i 0:4096 "$T/block" "$T/trial/data/calls.db" || die "the journal was not replayed"
    # This backup has the file with its own ctime again. The rewind then writes no block of the file.
    skips 3
    a rewind --to "$first" --yes
    skips 3
}

during_mark() {
    new_cluster pbx-a
    # These inodes have their times in whole seconds.
    fill mkfs.ext4 -I 128 2> /dev/null
    noise mapped.db 256k
    /usr/bin/python3 -c '
import mmap, os, sys, time
plain, mapped = (os.open(f"{sys.argv[1]}/{name}.db", os.O_RDWR) for name in ("calls", "mapped"))
memory = mmap.mmap(mapped, 0)
while True:
    os.pwrite(plain, os.urandom(8), 5000)
    os.utime(plain, (0, 0))
    memory[5000:5008] = os.urandom(8)
    os.fdatasync(plain)
    time.sleep(0.02)' "$T/live" &
    node_pid["writer"]=$!
    exact "reading all files"
    for _ in 1 2 3; do skips 3; done
    kill9 writer
    skips 3
}

# pbx-a misses more writes than the journal holds, so a resync brings it the change.
failover() {
    local block
    new_cluster pbx-a pbx-b pbx-c
    fill mkfs.ext4 -b 4096
    block=$(block_of calls.db)
    exact "reading all files"
    unmount_volume
    kill9 pbx-a
    promote pbx-b
    ctl pbx-b attach data "$T/device" > /dev/null && overwrite "$block" && mount "$T/device" "$T/live" || die "no change on pbx-b"
    noise large 24M && sync -f "$T/live" && rm "$T/live/large"
    umount "$T/live" && ctl pbx-b detach "$T/device" > /dev/null || die "cannot detach on pbx-b"
    ctl pbx-b backup --enable > "$T/said.log" 2>&1 && ctl pbx-b backup > "$T/said.log" 2>&1 || die "no backup on pbx-b"
    expect_output "reading all files"
    start pbx-a
    wait_for 60 "pbx-a has caught up" caught_up pbx-a pbx-b
    ctl pbx-b demote || die "demote"
    promote pbx-a
    skips 3
}

turned_back() {
    local first first_id
    new_cluster pbx-a
    fill mkfs.ext4 -b 4096
    exact "reading all files"
    first=$mark first_id=$id
    poke calls.db
    skips 3
    # This backup has the file with its own ctime again, as the rewind will leave it.
    skips 3
    unmount_volume
    a rewind --to "$first" --yes
    skips 3
    mount_volume
    poke 1.wav
    skips 2
    unmount_volume
    a restore --yes --at "$first_id"
    exact Files
}

expired() {
    local rounds=0
    new_cluster pbx-a
    fill mkfs.ext4 -b 4096
    exact "reading all files"
    poke calls.db
    while ctl pbx-a attach data "$T/point.dev" --at "$mark" > /dev/null 2>&1; do
        a detach "$T/point.dev"
        [ $((rounds += 1)) -le 20 ] || die "the mark stays"
        dd if=/dev/urandom of="$T/live/large" bs=1M count=30 conv=notrunc status=none
        a mark "round $rounds"
    done
    rm "$T/live/large"
    exact "reading all files, because the undo file"
    skips 4
}
