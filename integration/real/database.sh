# shellcheck shell=bash disable=SC2154
# Helpers that run PostgreSQL on ext4 on a volume. Source this file after lib.sh.

need_root
need nbdfuse fusermount3 losetup mkfs.ext4 e2fsck runuser
pgbin=$(ls -d /usr/lib/postgresql/*/bin 2> /dev/null | sort -V | tail -n 1)
[ -n "$pgbin" ] || skip "no PostgreSQL server"
[ -e /dev/fuse ] || skip "no /dev/fuse"
losetup -f > /dev/null 2>&1 || skip "no loop devices"
scratch

fs=$T/fs
mkdir -p "$fs" "$T/out"
chown postgres "$T/out"
pg() { runuser -u postgres -- "$@"; }
sql() { pg "$pgbin/psql" -h "$T/out" -d postgres -qAtX -v ON_ERROR_STOP=1 "$@"; }

# format_volume NODE: makes the file system
format_volume() {
    attach "$1" db
    mkfs.ext4 -q -F "$loop" || die "mkfs.ext4"
    detach
}

# start_postgres SECONDS: starts PostgreSQL on the mounted file system, and creates the database if
# it is missing
start_postgres() {
    [ -d "$fs/pg" ] || { install -d -o postgres -m 700 "$fs/pg"; pg "$pgbin/initdb" -D "$fs/pg" -A trust -k \
        --wal-segsize=4 --no-instructions > "$T/initdb.log" || die "initdb: $(tail "$T/initdb.log")"; }
    # Run the server as our own job, so that a killed server is reaped. Its pid must be free for the
    # next start, as it would be on another machine.
    runuser -u postgres -- "$pgbin/postgres" -D "$fs/pg" -c listen_addresses= -c "unix_socket_directories=$T/out" \
        -c shared_buffers=32MB -c max_wal_size=48MB -c checkpoint_timeout=30s >> "$T/out/postgres.log" 2>&1 < /dev/null &
    postgres_job=$!
    wait_for "$1" "PostgreSQL answers" pg "$pgbin/pg_isready" -q -h "$T/out"
}

# no_postgres: kills all processes that work in PostgreSQL's directory, and succeeds if there were
# none
no_postgres() {
    local pids
    mapfile -t pids < <(find /proc/[0-9]*/cwd -maxdepth 0 -lname "$fs/pg" 2> /dev/null | tr -dc '0-9\n')
    [ ${#pids[@]} = 0 ] || { kill -KILL "${pids[@]}" 2> /dev/null; false; }
}

# kill_postgres [JOB...]: kills PostgreSQL after the loss of its device, and waits for the jobs.
# The kill is repeated because the postmaster starts new processes when the disk fails. A survivor
# would open its files by path, and so write to the next file system mounted there.
kill_postgres() {
    wait_for 60 "PostgreSQL is gone" no_postgres
    wait "$@" "$postgres_job" 2> /dev/null
    umount -l "$fs" || die "umount -l"
}

# up NODE: mounts the volume there and starts PostgreSQL on it
up() {
    attach "$1" db
    mount "$loop" "$fs" || die "mount on $1"
    at_end "umount -l '$fs'"
    start_postgres 60
    at_end no_postgres
}

# crash [JOB...]: kills PostgreSQL and removes the mount and the device, without a clean shutdown
crash() {
    kill_postgres "$@"
    detach
}

# The note of a row has 1 to note_max times 32 bytes.
note_max=40

# insert ROUND CLIENT: inserts rows, and prints one line for each acknowledged commit
insert() {
    local n
    for n in $(seq $(($1 * 1000000 + 1)) $(($1 * 1000000 + 200000))); do
        echo "insert into calls values ($2, $n, repeat(md5('$n'), 1 + $n % $note_max)) returning client || ' ' || n;"
    done | sql
}

# present FILE: checks that the table has every row listed in the file, and that all rows are intact
present() {
    sql -c "select client || ' ' || n from calls" | sort > "$T/out/present" || die "select"
    comm -23 "$1" "$T/out/present" > "$T/out/lost"
    [ ! -s "$T/out/lost" ] || die "$(wc -l < "$T/out/lost") acknowledged rows are lost, such as $(head -n 3 "$T/out/lost" | tr '\n' ';')"
    [ "$(sql -c "select count(*) from calls where note <> repeat(md5(n::text), (1 + n % $note_max)::int)")" = 0 ] || die "rows with another content"
}

# books_agree: checks that pgbench's balances match its history
books_agree() {
    local sums
    sums=$(sql -c 'select (select sum(abalance) from pgbench_accounts) = (select coalesce(sum(delta), 0) from pgbench_history)
        and (select sum(bbalance) from pgbench_branches) = (select coalesce(sum(delta), 0) from pgbench_history)
        and (select sum(tbalance) from pgbench_tellers) = (select coalesce(sum(delta), 0) from pgbench_history)')
    [ "$sums" = t ] || die "pgbench's sums differ"
}

# amcheck: checks every block of the tables and indexes
amcheck() {
    pg "$pgbin/pg_amcheck" -h "$T/out" --install-missing --heapallindexed -d postgres > "$T/out/amcheck" 2>&1 ||
        die "pg_amcheck: $(head -n 20 "$T/out/amcheck")"
}

consistent() {
    books_agree
    amcheck
}

# down: stops PostgreSQL, checks the file system, and detaches the volume
down() {
    pg "$pgbin/pg_ctl" -D "$fs/pg" -w -m fast stop > /dev/null || die "PostgreSQL does not stop"
    wait "$postgres_job"
    umount "$fs" || die "umount"
    e2fsck -fn "$loop" > "$T/fsck" 2>&1 || die "e2fsck: $(cat "$T/fsck")"
    detach
}
