#!/bin/bash
# Tests the built-in backup on storage that is damaged, full, shared, local or append-only. Also
# tests that a backup skips only unchanged files: those cases are in changes.sh.
#
#   repository.sh            all cases
#   repository.sh CASE...    only these; each gets a new cluster and empty storage
# shellcheck disable=SC2154,SC2016,SC2034
. "$(dirname "$0")/../lib.sh"
. "$here/restore/commands.sh"
. "$here/restore/programs.sh"
. "$here/restore/changes.sh"

use() { printf 'export %s\n' "RESTIC_REPOSITORY=$1" "RESTIC_PASSWORD=test" "${@:2}" > "$T/restic.env"; }
count_is() { [ "$(find "$repo/snapshots" -type f | wc -l)" = "$1" ] || die "the repository does not have $1 backups"; }
reports() { shows "$1" "replctl status" "$2"; }
lacks() { ! reports "$@"; }
configure() { printf '%s\n' "$@" >> "$config" && a adjust; }
keep_little() { configure 'keep = "1d"' 'keep_months = 0'; }
noise() { head -c "$2" /dev/urandom > "$T/live/$1"; }
last_id() { sed -n 's/.*snapshot \([0-9a-f]*\) saved.*/\1/p' "$T/said.log"; }
back_up_on() { with_program restic '[ $1 != backup ] || set -- "$@" --time "'"$1"' 02:00:00"; exec restic "$@"' a backup; }
large_pack() { find "$repo/data" -type f -size +1000k; }
change() { printf rot | dd of="$1" bs=1 seek=$(($(stat -c %s "$1") / 2)) conv=notrunc status=none; }
restores() {
    rm -rf "$T/trial"
    a restore --to "$T/trial" "$@"
    diff -r --no-dereference "$T/live" "$T/trial/data" || die "the backup differs from the volume"
}

mount_volume() {
    a attach data "$T/device"
    blkid -p "$T/device" > /dev/null || mkfs.ext4 -q "$T/device"
    mount -o X-mount.mkdir "$T/device" "$T/live" || die "cannot mount the volume"
}
unmount_volume() { umount "$T/live" && a detach "$T/device"; }
# new_cluster NODE...: replaces the cluster by another one with the same name
new_cluster() {
    local n
    ! mountpoint -q "$T/live" || unmount_volume
    for n in "${!node_pid[@]}"; do kill9 "$n"; done
    rm -rf "$T"/pbx-?
    names=("$@")
    MORE_CONFIG=$'lease_ms = 4500\n[undo]\nsize = "128MiB"' cluster 16MiB "data=${volume_size:-64MiB}"
    promote pbx-a
}
begin() { new_cluster pbx-a; mount_volume; a backup --enable; }

released() {
    tar -xzf "$here/restore/made-by-0.3.0.tar.gz" -C "$T/storage" || die "cannot unpack the repository"
    new_cluster pbx-a
    a restore --yes
    mount_volume
    [ "$(cat "$T/live/etc/pjsip.conf" "$T/live/link" "$T/live/"$'caf\xe9' | xargs)" = "third third menu" ] || die "wrong files"
    chmod 644 "$T/restic.env"
    unset "${!AWS_@}"
    a backup --enable --facts
    [ -z "${REFRESH:-}" ] || sed "s|$T|/site|g" "$T/said.log" > "$here/../../tools/manager/protect/src/backup/enable/facts.json"
    a backup --enable
    expect_output "adopt unknown"
    grep -qx 'keep = "1d"' "$config" || die "the old retention is lost"
    a backup
    count_is 4
    a_refuses "nothing was changed" backup --adopt unknown
    a backup --adopt unknown <<< pbx
    a backup
    count_is 3
}

# No other account can redirect a download, and a second trial deletes nothing on a share.
destinations() {
    begin
    echo accounts > "$T/live/pjsip.conf" && echo untouched > "$T/marker" && install -d -o nobody "$T/home"
    a backup
    setpriv --reuid nobody sh -ec 'cd $0; mkdir own; ln -s ../../marker own/.downloaded; ln -s .. link' "$T/home" || die "no links"
    a_refuses "another account can write" restore --to "$T/home/own"
    a_refuses "another account can change" restore --to "$T/home/link/new"
    mkdir "$T/of-root"
    with_program restic "[[ \$* != *--include=/data* ]] || { mv $T/home/{trial,moved}; ln -s ../of-root $T/home/trial; }
        exec restic \"\$@\"" a restore --to "$T/home/trial"
    rmdir "$T/of-root" && grep -q accounts "$T/home/moved/data/pjsip.conf" || die "the download has followed a link"
    restores
    mount --bind "$T/home" "$T/trial/data/lost+found"
    at_end "umount $T/trial/data/lost+found"
    a_refuses "a file system is mounted" restore --to "$T/trial"
    umount "$T/trial/data/lost+found" && unmount_volume
    a_refuses "nothing was changed.*another account" restore --yes --scratch "$T/home"
    [ "$(< "$T/marker")" = untouched ] && [ -e "$T/home/moved" ] && [ ! -e "$T/new" ] || die "other files have changed"
}

rot() {
    local name=$'greeting\e[2J\xe9' damaged
    begin
    noise "$name" 3M
    a backup
    change "$(large_pack)"
    echo accounts > "$T/live/pjsip.conf"
    a_refuses "is damaged.*--repair" backup
    damaged=$(last_id)
    wait_for 10 "the alert" reports pbx-a backup-damaged
    a_refuses "cannot be restored" restore --to "$T/trial"
    expect_output '^  data/greeting\\u001b'
    ! grep -q $'\e' "$T/said.log" || die "a file's name controls the terminal"
    cmp "$T"/{live,trial/data}/pjsip.conf && [ ! -e "$T/trial/data/$name" ] || die "the trial has the wrong files"
    a backup --repair --yes
    wait_for 10 "the end of the alert" lacks pbx-a backup-damaged
    restores --at "$damaged"
}

# Until the operator gives a backup up, a repair keeps its files that lie beside the damage.
neighbours() {
    local first n
    begin
    for n in {1..20}; do noise "$n.wav" 100k; done
    a backup
    first=$(last_id)
    rm "$T/live"/*.wav
    change "$(large_pack)"
    a_refuses "stay damaged.*$first" backup --repair
    a_refuses "cannot be restored" restore --to "$T/trial" --at "$first"
    [ "$(find "$T/trial" -name '*.wav' | wc -l)" -ge 18 ] || die "the repair has lost sound files"
    a backup --repair --yes
    restores
}

reverted() {
    begin
    mkdir "$T/live/.protect" && touch "$T/live"/{.directories,.protect/old}
    a_refuses "only old copies" backup
    touch "$T/live/other"
    a backup
}

# The lost data is no longer on the volume, so its backup stays damaged.
loss() {
    local first
    begin
    echo accounts > "$T/live/pjsip.conf"
    noise $'old [1]\xe9' 3M
    a backup
    first=$(last_id)
    # With a share to read, restic 0.14 would retry the missing file for minutes.
    configure "read_percent = 0" "hour = $(date -d '12 hours' +%-H)"
    rm "$(large_pack)" "$T/live"/old*
    a_refuses "is damaged" backup
    a backup --if-due
    expect_output "skipped.*--repair"
    a_refuses "stay damaged.*$first" backup --repair
    count_is 3
    a_refuses "cannot be restored" restore --to "$T/trial" --at "$first"
    expect_output '^  data/old \[1\]'
    cmp "$T"/{live,trial/data}/pjsip.conf || die "an undamaged file is not saved"
    a backup --repair --yes
    expect_output "deleted the damaged backups.*$first"
    restores
}

metadata() {
    local kind
    begin
    a backup
    for kind in index snapshots; do
        change "$(find "$repo/$kind" -type f | head -n 1)"
        rm -r "$T/cache"/*
        a_refuses "is damaged" backup
        a backup --repair
        restores
    done
}

shares() {
    begin
    configure "read_percent = 50"
    noise greeting 3M
    a backup
    expect_output "read back all data"
    for _ in 1 2 3; do a backup; done
    expect_output "part 2 of 2"
    a backup
    expect_output "part 1 of 2"
    change "$(large_pack)"
    ! ctl pbx-a backup > "$T/said.log" 2>&1 || a_refuses "is damaged" backup
    sed -i 's/^read_percent.*/read_percent = 0/' "$config" && a adjust
    a_refuses "is damaged" backup
}

# The storage damages tonight's data, or that of an attempt that has failed, and reports no error.
new_data() {
    local damage='restic "$@" || exit; [ $1 != backup ] ||
        find '"$repo"'/data -type f -newer '"$T"'/since -size +1000k -exec sh -c "printf rot | dd of=\$0 bs=1 seek=5000 conv=notrunc status=none" {} \;'
    begin
    configure "read_percent = 1"
    for _ in 1 2 3 4; do a backup; done
    touch "$T/since"
    noise recording 3M
    with_program restic "$damage" a_refuses "is damaged" backup
    a backup --repair --yes
    restores
    noise sound 3M
    a backup
    expect_output "read back the new data and part"
    # The damage comes after the attempt has failed, and the next one sends no data of the file.
    touch "$T/since"
    noise late 3M
    with_program restic 'restic "$@" || exit; [ $1 != check ] || exit 1' a_refuses "cannot be read back" backup
    change "$(find "$repo/data" -type f -newer "$T/since" -size +1000k)"
    a_refuses "is damaged" backup
}

clusters() {
    local first
    begin
    echo first > "$T/live/office"
    back_up_on 2020-01-01
    first=$(last_id)
    back_up_on 2020-03-01
    begin
    expect_output "another cluster"
    keep_little
    echo second > "$T/live/office"
    for day in 1 2 3; do back_up_on 2020-02-0$day; done
    count_is 4
    restores
    new_cluster pbx-a
    a_refuses "several clusters" restore --yes
    a restore --list
    a restore --yes --at "$first"
    mount_volume
    grep -qx first "$T/live/office" || die "the id has not chosen the backup"
}

# "backup --enable" refuses before its first change, loads no other edit, and survives a kill at each step.
enabling() {
    local step
    new_cluster pbx-a
    chmod 644 "$T/restic.env"
    cp "$config" "$T/plain.toml"
    printf '[scrub]\nevery = "3d"\n' >> "$config"
    a_refuses "nothing was changed.*other edits.*: scrub" backup --enable
    cp "$T/plain.toml" "$config"
    if chattr +i "$config"; then
        ctl pbx-a backup --enable > "$T/said.log" 2>&1
        chattr -i "$config"
        expect_output "nothing was changed.*chattr"
    else
        skip_check "no immutable files"
    fi
    a backup --enable --dry-run
    expect_output "create the repository"
    a_refuses "cannot be used with" backup --dry-run --repair
    [ ! -e "$repo" ] && cmp "$config" "$T/plain.toml" || die "a refusal or a dry run has changed the host"
    for step in "let only" create open add "let repld"; do
        exec 7< <(exec "$bin/replctl" --config "$config" --node pbx-a backup --enable)
        grep -m 1 "^\[.*\] $step" <&7 || die "no step: $step"
        kill -KILL $!
    done
    exec 7<&-
    a backup --enable
    a adjust --dry-run
    expect_output "nothing has changed"
    mount_volume
    a backup
    restores
}

# The cluster keeps its backups through a forced promotion, and a wrong clock does not reorder them.
identity() {
    new_cluster pbx-a pbx-b
    mount_volume
    a backup --enable
    back_up_on 2999-01-01
    unmount_volume
    a demote
    kill9 pbx-b
    a promote --force <<< pbx
    mount_volume
    echo later > "$T/live/file"
    a backup
    restores
    expect_output "a clock was wrong"
    a restore --list
    [ "$(grep -c '(this one)' "$T/said.log")" = 2 ] || die "the cluster has lost a backup"
}

# Backups of 0.3.0 do not name their cluster.
strangers() {
    tar -xzf "$here/restore/made-by-0.3.0.tar.gz" -C "$T/storage" || die "cannot unpack the repository"
    begin
    back_up_on 2019-01-01
    unmount_volume
    a_refuses "several clusters" restore --yes
}

elsewhere() {
    new_cluster pbx-a pbx-b
    mount_volume
    use "$T/local"
    a backup --enable
    expect_output "warning.*own disk"
    a backup
    wait_for 10 "the finding" reports pbx-a "own disk.*backup-storage"
    ctl pbx-b backup --enable 2> "$T/said.log" || die "no backups on pbx-b"
    use "$repo"
    a backup --enable
    wait_for 20 "the comparison" reports pbx-a "but pbx-b to.*backup-storage"
    ctl pbx-a check > "$T/said.log" 2>&1
    expect_output "but pbx-b to"
    ctl pbx-b backup --if-due 2> "$T/said.log" || die "the timer fails on pbx-b"
    wait_for 20 "the end of the finding" lacks pbx-a backup-storage
}

full() {
    local good
    begin
    for day in 1 2 3; do noise recording 4M && back_up_on 2020-01-0$day; done
    good=$(last_id)
    noise recording 2M
    # Not even a lock fits.
    cat /dev/zero > "$T/storage/filler" 2> /dev/null
    a_refuses "storage is full.*keep" backup
    count_is 3
    keep_little
    a backup
    restores
    ls "$repo/snapshots/$good"* > /dev/null || die "the last good backup is gone"
}

append_only() {
    local port
    need_rclone
    new_cluster pbx-a
    mount_volume
    port=$(free_ports 1) || exit
    rclone serve restic --config "" --append-only --addr "127.0.0.1:$port" "$repo" > "$T/rclone.log" 2>&1 &
    node_pid["rclone"]=$!
    wait_for 20 "the server listens" grep -q Serving "$T/rclone.log"
    use "rest:http://127.0.0.1:$port/"
    a backup --enable
    keep_little
    for day in 1 2 3; do back_up_on 2020-01-0$day; done
    expect_output "warning: expired backups were not removed"
    wait_for 10 "the notice" reports pbx-a "were not removed"
    count_is 3
    restores
}

variables() {
    echo "$repo" > "$T/place"
    echo test > "$T/password"
    printf '%s\n' "RESTIC_REPOSITORY_FILE=$T/place" "RESTIC_PASSWORD_FILE=$T/password" RESTIC_HOST=other RESTIC_PROGRESS_FPS=60 > "$T/restic.env"
    begin
    expect_output "$T/place"
    expect_output "$T/password"
    ln -s $'caf\xe9' "$T/live/link"
    a backup
    if grep -q "not UTF-8" "$T/said.log"; then rm "$T/live/link" && a backup; fi
    restores
    sed -i "s|$T/password|password|" "$T/restic.env"
    a_refuses "absolute path" backup
}

# Like a unit, the backup has a session of its own.
niceness() {
    [ -e /proc/self/autogroup ] || { skip_check "no autogroups"; return; }
    begin
    with_program restic "cat /proc/self/autogroup > $T/autogroup; exec restic \"\$@\"" \
        setsid -w nice -n 1 "$bin/replctl" --config "$config" --node pbx-a backup 2> "$T/said.log"
    grep -q "nice $(nice -n 1 nice)$" "$T/autogroup" || die "restic's session has $(< "$T/autogroup")"
}

cases=(released enabling destinations rot neighbours reverted loss metadata shares new_data clusters identity strangers elsewhere full append_only variables
    niceness in_place on_xfs on_ext2 replayed during_mark failover turned_back expired)
check_names "${cases[*]}" "$@"
[ $# != 0 ] || set -- "${cases[@]}"
need_root
need_restic
need rsync nbdfuse mkfs.ext4 mkfs.xfs debugfs filefrag /usr/bin/python3
[ -c /dev/fuse ] && [ -c /dev/loop-control ] || skip "no /dev/fuse or no loop devices"
scratch
exec < /dev/null
export RESTIC_CACHE_DIR=$T/cache
repo=$T/storage/restic
mount -t tmpfs -o size=32M,X-mount.mkdir storage "$T/storage" || skip "no tmpfs"
at_end "umount -l $T/storage $T/live $T/point $T/pbx-a/run/restore/data; for d in $T/device $T/point.dev $T/pbx-a/run/data.0.dev; do ctl pbx-a detach --force \$d; done"
for case in "$@"; do
    say "$case"
    rm -rf "$T/storage"/* "$T/trial"
    use "$repo"
    "$case" || die "$case"
done
say "all cases have passed"
