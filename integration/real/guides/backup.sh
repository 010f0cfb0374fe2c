#!/bin/bash
# Runs the commands of docs/guides/backup.md, and checks the restored data. REFRESH=1 writes the
# real screens to the page.
. "$(dirname "$0")/../console.sh"
need fsfreeze e2fsck

head -c 1M /dev/urandom > "$T/greeting.wav"
has_greeting() { on "$1" "cmp $T/greeting.wav /srv/pbx/greeting.wav"; }
install_cluster "${names[@]}"

# The file is not synced: the backup procedure has to flush it.
on pbx-a "mkdir /mnt/backup && cp $T/greeting.wav /srv/pbx/"
at_end "$T/bin/on pbx-a 'replctl resume-io; timeout 10 fsfreeze --unfreeze /srv/pbx'"
follow backup "Back up a volume"
on pbx-a "e2fsck -fn /mnt/backup/data.img"

printed backup "Back up every night" sh > "$T/bin/nightly"
chmod 755 "$T/bin/nightly"
on pbx-b "mkdir /mnt/backup && nightly && test ! -e /mnt/backup/data.img"
on pbx-a "mkdir /mnt/backup/data.new /mnt/backup/data.new/data.img && ! nightly && rm -r /mnt/backup/data.new"
on pbx-a "timeout 60 sync -f /srv/pbx && timeout 60 touch /srv/pbx/thawed && e2fsck -fn /mnt/backup/data.img"
say "the nightly script skips a Secondary, and keeps the last image if the copy fails"
on pbx-a "rm /mnt/backup/data.img && PATH=$T/bin:$(realpath "$bin"):/usr/bin:/bin nightly && e2fsck -fn /mnt/backup/data.img"

# A copy into a FIFO hangs. The kill hits the script's whole process group.
sed 's/^limit=.*/limit=3/' "$T/bin/nightly" > "$T/bin/hasty"
chmod 755 "$T/bin/hasty"
on pbx-a "mkfifo /mnt/backup/data.new && ! hasty && test -f /mnt/backup/data.img"
sed -i 's/^timeout .*/kill -KILL 0/' "$T/bin/hasty"
on pbx-a "rm /mnt/backup/data.new && ! setsid --fork --wait hasty"
on pbx-a "timeout 60 dd if=/dev/zero of=/srv/pbx/thawed count=1 conv=fsync status=none && nightly"
say "a script that hangs or is killed leaves no hold and no frozen file system"

on pbx-a "rm /srv/pbx/greeting.wav && echo later > /srv/pbx/later"
follow backup "Restore one file"
has_greeting pbx-a
on pbx-a "grep -x later /srv/pbx/later"

on pbx-a "echo damaged > /srv/pbx/greeting.wav"
follow backup "Restore a whole volume"
has_greeting pbx-a
on pbx-a "test ! -e /srv/pbx/later"

# The restore can overrun the journal, so pbx-b may still be in a resync.
until_healthy pbx-a
power_off pbx-a
serve pbx-b
on pbx-b "mount $T/pbx-b/disk0 /srv/pbx && test ! -e /srv/pbx/later"
has_greeting pbx-b
say "the restored volume survives a failover"

all_followed backup
