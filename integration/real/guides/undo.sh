#!/bin/bash
# Runs docs/guides/undo.md with nbdfuse while pgbench writes to the volume: a deleted directory and
# a dropped table come back. Then tests repetitions, refusals and kills of `attach --at`.
. "$(dirname "$0")/../console.sh"
pgbin=$(printf '%s\n' /usr/lib/postgresql/*/bin | sort -V | tail -n 1)
need runuser blkid "$pgbin/initdb"

pg() { accepted pbx-a "runuser -u postgres -- $pgbin/$1"; }
sql() { pg "psql -qAtX -v ON_ERROR_STOP=1 pbx -c \"$1\"" && cat "$T/said.log"; }
commits() { sql 'select count(*) from pgbench_history'; }
commits_exceed() { [ "$(commits)" -gt "$1" ]; }
is_after() { [ "$EPOCHSECONDS" -gt "$1" ]; }
# server HOST: prints the pid of the point's server, which has locked its file
server() { lslocks -nro PID,INODE | awk -v inode="$(stat -c %i "$T/$1"/run/replicator-points/*/lock)" '$2 == inode { print $1 }'; }
has_ended() { ! grep -qs '^State:.[^Z]' "/proc/$1/status"; }

configure '$a [undo]\nsize = "512MiB"'
install_cluster "${names[@]}"
recordings=/srv/pbx/var/spool/asterisk/monitor box=/srv/pbx/var/spool/asterisk/voicemail/default/100
a=$T/pbx-a/disk1 b=$T/pbx-b/disk1
for n in pbx-a pbx-b; do at_end "'$T/bin/on' $n 'umount -l /mnt/old-data'"; done
run pbx-a "install -d -o postgres /srv/pbx/postgresql /run/postgresql
    mkdir -p $box/{INBOX,Old} && cp -r '$guides' $recordings"
# leave_message FILE TEXT
leave_message() { run pbx-a "echo 'callerid=$2' > $box/$1.txt && echo '$2' > $box/$1.wav"; }
leave_message INBOX/msg0000 deleted
leave_message INBOX/msg0001 heard
leave_message INBOX/msg0002 "deleted too"
pg "initdb --no-sync -k --wal-segsize 1 /srv/pbx/postgresql"
at_end "'$T/bin/on' pbx-a 'runuser -u postgres -- $pgbin/pg_ctl stop -m immediate -D /srv/pbx/postgresql'"
pg "pg_ctl start -t 300 -D /srv/pbx/postgresql -l /run/postgresql/log -o '-c max_wal_size=32MB'"
pg "createdb pbx"
pg "pgbench -i -q pbx"
sql "create table calls as select n, md5(n::text) from generate_series(1, 5000) n"
digest="select md5(string_agg(calls::text, '' order by n)) from calls"
before=$(sql "$digest")
"$T/bin/on" pbx-a "runuser -u postgres -- $pgbin/pgbench -n -c 2 -R 50 -T 3600 pbx" > "$T/pgbench.log" 2>&1 &
load=$!
run pbx-a "sync -f /srv/pbx && replctl attach data $a --at now --timeout 120 && replctl detach $a"
wait_for 30 "the table is ten seconds old" is_after $((EPOCHSECONDS + 10))

# In this zone, it is 10:15:10 now.
zone=$(date -u -d "@$((EPOCHSECONDS - 36910))" +PBX%T)
sql "drop table calls"
run pbx-a "rm -r $recordings $box/INBOX/*"
leave_message Old/msg0000 heard
leave_message INBOX/msg0000 new
run pbx-a "sync -f /srv/pbx"
run pbx-a "replctl attach data $a --at now --timeout 120 | tail -n 1 | sh"
run pbx-a "cd /mnt/old-data && test -e postgresql && test ! -e ${recordings#/srv/pbx/}"
follow undo "Get a deleted directory back" 2

TZ=$zone follow undo "Get a deleted directory back" 1
run pbx-a "diff -r '$guides' $recordings"
for _ in first again; do
    run pbx-a "$(printed undo "Get a deleted directory back" "sh voicemail")"
    accepted pbx-a "cat $box/*/*.wav | paste -sd ,"
    [ "$(cat "$T/said.log")" = "new,deleted,deleted too,heard" ] || die "the mailbox has: $(cat "$T/said.log")"
done
run pbx-a "$(printed ../reference/undo "Get a PostgreSQL table back" sh)"
[ "$(sql "$digest")" = "$before" ] || die "the table differs"
wait_for 30 "pgbench goes on" commits_exceed "$(commits)"
! has_ended $load || die "pgbench has ended"
say "the directory and the table are back, beside $(commits) commits"

# The backup's command waits for commits between its two copies, so it would hang under a hold.
cat > "$T/copy" << END
set -e
nbdcopy "\$REPLICATOR_URI_data" $T/first.img
timeout 300 runuser -u postgres -- $pgbin/pgbench -n -t 100 pbx
replctl mark "during the backup"
nbdcopy "\$REPLICATOR_URI_data" - | cmp - $T/first.img
END
run pbx-a "replctl backup -- sh $T/copy"
say "a backup holds no write, and its image stays the same"

TZ=$zone accepted pbx-a "replctl attach data $a --at 10:15"
expect_text "already shows"
label=$(sed -n '1s/.* shows data at //p' "$T/said.log")
run pbx-a "replctl attach --check data $a --at '$label'"
refused pbx-a "as it was at $label" "replctl attach data $a --at now"
refused pbx-a "as it was at" "replctl attach data $a"
refused pbx-a "as it was at" "replctl attach --check data $a"
refused pbx-a "choose another device" "replctl attach data $T/pbx-a/disk0 --at now"
refused pbx-a "its oldest point" "replctl attach data $T/pbx-a/disk2 --at -1h"
run pbx-a "replctl mark twice && replctl mark twice"
refused pbx-a "2 marks have this name" "replctl attach data $T/pbx-a/disk2 --at twice"
refused pbx-a "in use" "replctl detach --timeout 0 $a"
pg "pg_ctl stop -t 300 -D /srv/pbx/postgresql"
wait $load
# pg_ctl can return before the server has exited.
run pbx-a "timeout 60 sh -c 'while fuser -s /srv/pbx/postgresql; do sleep 0.1; done'"
run pbx-a "umount /srv/pbx && replctl detach $T/pbx-a/disk0 && replctl demote"
serve pbx-a
until_healthy pbx-a
say "a mounted point is not taken for the live volume"

pid=$(server pbx-a)
kill -KILL "$pid" || die "the point has no server"
wait_for 10 "the server ends" has_ended "$pid"
refused pbx-a "its server has stopped" "replctl attach data $a --at '$label'"
follow undo "Get a deleted directory back" 2
run pbx-a "replctl detach $a && test ! -L $a && rmdir /run/replicator-points"
all_followed undo

accepted pbx-b "systemctl stop repld@pbx && replctl attach data $b --at latest --read-only"
expect_text "may be behind"
store=/var/lib/replicator/pbx/data.img
run pbx-b "nbdcopy nbd+unix://?socket=\$(echo /run/replicator-points/*/nbd.sock) - | cmp - $store"
run pbx-b "nbdcopy $b - | cmp - $store"
pid=$(server pbx-b)
[ -n "$pid" ] || die "the point has no server"
run pbx-b "replctl detach $b"
wait_for 10 "detach ends the server" has_ended "$pid"
say "the newest point of a stopped Secondary equals its store"
