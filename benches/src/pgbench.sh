#!/bin/bash
# Runs pgbench on ext4 on an NBD export. The kernel may lack an NBD client, so every system is
# mounted through nbdfuse and a loop device. pgbench.rs starts this script in its own namespaces,
# which removes any leftover processes and mounts at the end.
# usage: pgbench.sh URI DIR CLIENTS SECONDS
set -euo pipefail
uri=$1 dir=$2 clients=$3 seconds=$4

bin=$(dirname "$(find /usr/lib/postgresql -name pgbench -path '*/bin/*' | sort -V | tail -n 1)")
cd "$dir"
as_postgres() { runuser -u postgres -- "$@"; }
serve() { # DATA
    as_postgres "$bin/pg_ctl" -D "$1" -w -l "$dir/log" start \
        -o "-c listen_addresses= -c unix_socket_directories=$dir -c shared_buffers=32MB -c max_wal_size=48MB" > /dev/null
}
pgbench() { as_postgres "$bin/pgbench" -h "$dir" "$@" postgres; }

# The database is created once and then copied, so every system and round starts with the same data.
if [ ! -d made ]; then
    chown postgres .
    as_postgres "$bin/initdb" -D new -A trust --no-sync --wal-segsize=4 --no-instructions > /dev/null
    serve new
    pgbench -i -q -s "$clients" 2> /dev/null
    as_postgres "$bin/pg_ctl" -D new -w stop > /dev/null
    mv new made
fi

mkdir -p export files
rm -f pid transactions*
nbdfuse -P pid export/disk "$uri" &
nbdfuse=$!
until [ -s pid ]; do
    kill -0 $nbdfuse
    sleep 0.01
done
# Behave like /dev/nbd0: 4096-byte sectors, and whole requests sent concurrently. The page cache
# would send them one page at a time.
loop=$(losetup --find --show --direct-io=on --sector-size 4096 export/disk)
trap 'losetup --detach "$loop"' EXIT
# No trim and few inodes, so that the stores stay allocated for the following jobs.
mkfs.ext4 -q -E nodiscard -N 8192 "$loop"
mount "$loop" files
# The kernel defers this detach until the file system is unmounted.
losetup --detach "$loop"
trap - EXIT
cp -a made files/database
sync -f files

serve files/database
pgbench -n -c "$clients" -T 1 > /dev/null
pgbench -n -c "$clients" -T "$seconds" --log --log-prefix=transactions
mv transactions.* transactions
as_postgres "$bin/pg_ctl" -D files/database -w -m immediate stop > /dev/null
umount files
fusermount3 -u export
wait $nbdfuse
