#!/bin/bash
# Runs the commands of backup.md and images.md in docs/guides, and checks the restored data.
# REFRESH=1 writes the real screens to the pages.
. "$(dirname "$0")/../console.sh"
need fsfreeze e2fsck restic curl

head -c 1M /dev/urandom > "$T/greeting.wav"
has_greeting() { run "$1" "cmp $T/greeting.wav /srv/pbx/greeting.wav"; }
export RESTIC_CACHE_DIR=$T/cache
mkdir "$T/sbin" "$T/storage"
for n in "${names[@]}"; do
    printf '\n[undo]\nsize = "64MiB"\n[metrics]\nlisten = "/run/metrics.sock"\n' >> "$T/$n/etc/replicator/pbx.toml"
    run "$n" "mkdir /mnt/backup && mount --bind $T/sbin /usr/local/sbin"
    at_end "$T/bin/on $n 'replctl backup --clean-up'"
done
install_cluster "${names[@]}"

# The file is not synced: the backup procedure has to flush it.
run pbx-a "mount --bind $T/storage /mnt/backup && cp $T/greeting.wav /srv/pbx/"
at_end "$T/bin/on pbx-a 'replctl resume-io; timeout 10 fsfreeze --unfreeze /srv/pbx'"
follow images "Back up without undo"
run pbx-a "e2fsck -fn /mnt/backup/data.img"

printed images "Back up every night without undo" sh > "$T/bin/nightly"
chmod 755 "$T/bin/nightly"
run pbx-b "nightly && test ! -e /mnt/backup/data.img"
run pbx-a "mkdir /mnt/backup/data.new /mnt/backup/data.new/data.img && ! nightly && rm -r /mnt/backup/data.new"
run pbx-a "timeout 60 sync -f /srv/pbx && timeout 60 touch /srv/pbx/thawed && e2fsck -fn /mnt/backup/data.img"
say "the nightly script skips a Secondary, and keeps the last image if the copy fails"
run pbx-a "rm /mnt/backup/data.img && PATH=$T/bin:$(realpath "$bin"):/usr/bin:/bin nightly && e2fsck -fn /mnt/backup/data.img"

# A copy into a FIFO hangs. The kill hits the script's whole process group.
sed 's/^limit=.*/limit=3/' "$T/bin/nightly" > "$T/bin/hasty"
chmod 755 "$T/bin/hasty"
run pbx-a "mkfifo /mnt/backup/data.new && ! hasty && test -f /mnt/backup/data.img"
sed -i 's/^timeout .*/kill -KILL 0/' "$T/bin/hasty"
run pbx-a "rm /mnt/backup/data.new && ! setsid --fork --wait hasty"
run pbx-a "timeout 60 dd if=/dev/zero of=/srv/pbx/thawed count=1 conv=fsync status=none && nightly"
say "a script that hangs or is killed leaves no hold and no frozen file system"

# await_backup HOST EXPRESSION: waits until the expression holds for b, the key "backup" of the status
await_backup() { wait_for 20 "$1 shows $2" holds "$1" "" "(lambda b: $2)(s['backup'])"; }
# command_is LINES: replaces the configured command
command_is() { printf '#!/bin/sh\nset -eu\n%s\n' "$1" | install /dev/stdin "$T/sbin/pbx-backup"; }
# start_blocked HOST BEFORE AFTER: starts a backup whose command waits for `release` between its two
# parts. Sets the pids of replctl, of its worker and of the command.
start_blocked() {
    rm -f "$T/go" "$T/pids"
    command_is "$2; echo \$PPID \$\$ > $T/pids; until [ -e $T/go ]; do test -d $T; sleep 0.1; done; $3"
    "$T/bin/on" "$1" "exec replctl backup" > "$T/backup.log" 2>&1 &
    front=$!
    node_pid["backup"]=$front
    wait_for 30 "the command has started" test -s "$T/pids"
    read -r worker command < "$T/pids"
}
await_end() { unset 'node_pid[backup]' && wait "$front" 2> /dev/null; }
release() { touch "$T/go" && await_end; }
is_tidy() {
    [ ! -e "$T/pbx-a/run/replicator/pbx/backup-point" ] && ! grep -qs '^State:.[^Z]' "/proc/$command/status"
}

# This version of the file is not synced either, and no earlier image has it.
head -c 1M /dev/urandom > "$T/greeting.wav"
run pbx-a "rm /mnt/backup/data.img && cp $T/greeting.wav /srv/pbx/"
follow images "Back up an image"

printed backup "A script with restic" sh | install /dev/stdin "$T/sbin/pbx-backup"
for n in "${names[@]}"; do
    printed backup "Set up backups" ini > "$T/$n/etc/replicator/restic.env"
    printed backup "A script with restic" toml >> "$T/$n/etc/replicator/pbx.toml"
    # No new period may begin during the test.
    echo "hour = $(date -d '12 hours' +%-H)" >> "$T/$n/etc/replicator/pbx.toml"
    run "$n" "replctl adjust"
done
accepted pbx-b 'replctl backup --if-due && { replctl backup || code=$?; [ "$code" = 11 ]; }'
expect_output "backups run on pbx-a"
run pbx-a ". /etc/replicator/restic.env && restic init"
follow backup "Set up backups"
accepted pbx-a "replctl status --verbose"
expect_output "last good backup"
accepted pbx-a "replctl backup --if-due"
expect_output "already has a good backup"

# The frozen file system keeps the live volume equal to the mark until it has been copied.
run pbx-a "fsfreeze --freeze /srv/pbx"
start_blocked pbx-a : "nbdcopy \$REPLICATOR_URI_data - | cmp - $T/expected.img
    cmp \$REPLICATOR_FILES/data/greeting.wav $T/greeting.wav"
run pbx-a "nbdcopy 'nbd+unix:///data?socket=/run/replicator/pbx/nbd.sock' $T/expected.img && fsfreeze --unfreeze /srv/pbx"
run pbx-a "timeout 100 dd if=/dev/urandom of=/srv/pbx/greeting.wav bs=1M count=2 conv=notrunc,fsync"
run pbx-a "replctl mark overwritten && ! cmp -s /var/lib/replicator/pbx/data.img $T/expected.img"
accepted pbx-a "! replctl backup"
expect_output "still running on pbx-a"
release || die "the backup differs from its mark"
is_tidy || die "a good backup has left something behind"
say "writes complete during a backup, and its image and files stay exact"

command_is "exit 7"
accepted pbx-a "! replctl backup && replctl backup -- true && replctl can-stop --wait 60 && { replctl status --all || true; }"
expect_output "failed on pbx-a.*7.*backup-failed"
expect_output "last good backup"
run pbx-b "replctl can-stop --wait 60"
accepted pbx-a "curl -s --unix-socket /run/metrics.sock http://localhost/metrics"
expect_output "^repld_backup_last_failed.* 1$"
expect_output "^repld_backup_good_timestamp_seconds.* [1-9][0-9]*$"
say "a failed backup is reported, and every host may still stop"

for victim in front worker all; do
    began_ms=$(date +%s%3N)
    start_blocked pbx-a 'cd "$REPLICATOR_FILES/data"' :
    if [ $victim = all ]; then
        kill -STOP "$front" "$worker" && kill -KILL "$worker" "$command" "$front"
    else
        kill -KILL "${!victim}"
    fi
    ! await_end || die "a killed backup has succeeded"
    await_backup pbx-a "b['last']['time_ms'] >= $began_ms and 'interrupted' in b['last']['failure']"
    [ $victim != all ] || run pbx-a "replctl backup --clean-up"
    wait_for 20 "the clean-up after a kill of $victim" is_tidy
done
say "a killed backup counts as failed, and leaves no mount and no command"

# A new size discards all points.
start_blocked pbx-a : 'nbdcopy "$REPLICATOR_URI_data" null: || true'
run pbx-a "sed -i 's/^size = \"64MiB\"/size = \"80MiB\"/' /etc/replicator/pbx.toml && echo pbx | replctl adjust"
wait_for 20 "undo has started afresh" holds pbx-a "" 's["undo"]["size"] == 80 << 20 and s["undo"]["newest_ms"]'
run pbx-a "date > /srv/pbx/thawed && replctl mark afresh"
! release && grep -q "is incomplete" "$T/backup.log" || die "a failed read was not reported"
say "a backup fails if its point is lost, even if the command exits 0"
command_is true
accepted pbx-a "PATH=$(realpath "$bin"):/usr/bin:/bin replctl backup --if-due"
expect_output "the backup is good"
say "a failed backup is due again, and works with the PATH of cron"

run pbx-a "echo later > /srv/pbx/later"
for block in 1 2; do
    run pbx-a "rm /srv/pbx/greeting.wav"
    follow images "Restore one file" $block
    has_greeting pbx-a
done
run pbx-a "grep -x later /srv/pbx/later"

run pbx-a "echo damaged > /srv/pbx/greeting.wav"
follow images "Restore a whole volume"
has_greeting pbx-a
run pbx-a "test ! -e /srv/pbx/later"

# The restore can overrun the journal, so pbx-b may still be in a resync.
until_healthy pbx-a
await_backup pbx-b "b['good'] and b['good'] == b['last']"
power_off pbx-a
serve pbx-b
run pbx-b "mount $T/pbx-b/disk0 /srv/pbx && test ! -e /srv/pbx/later"
has_greeting pbx-b
say "the restored volume survives a failover"

accepted pbx-b "replctl backup --if-due && replctl status"
expect_output "already has a good backup"
expect_output "last good backup .* on pbx-a"
printed backup "A script with restic" sh | install /dev/stdin "$T/sbin/pbx-backup"
accepted pbx-b "mount --bind $T/storage /mnt/backup && replctl backup"
expect_output "Files: *0 new, *0 changed"
await_backup pbx-c "b['good']['node'] == 'pbx-b'"
wait_for 20 "pbx-c has saved the result" grep -q pbx-b "$T/pbx-c/var/lib/replicator/pbx/backup.json"
power_off pbx-b
run pbx-c "systemctl kill -s KILL repld@pbx && systemctl start repld@pbx"
await_backup pbx-c "b['good']['node'] == 'pbx-b'"
say "the schedule, the increments and the age survive a failover and a restart"

for page in backup images; do all_followed $page; done
