#!/bin/bash
# Measures the room that undo rings need for a phone system's day, and prints a Markdown table.
# PostgreSQL, a log and recordings run on two ext4 volumes, and nbdkit logs every block write.
# No repld takes part, so the table can also have a ring that the product lacks.
#
#   benches/real/undo-rings.sh [--phones N] [--calls N] [--hours N]
. "$(dirname "$0")/../../integration/real/lib.sh"
benches=$(realpath "$(dirname "$0")")
postgres=$(printf '%s\n' /usr/lib/postgresql/*/bin | sort -V | tail -n 1)
tables=/usr/share/kamailio/postgres
need_root
need nbdkit nbdfuse losetup mkfs.ext4 fstrim "$postgres/initdb" /usr/bin/python3
[ -d $tables ] || skip "no package kamailio-postgres-modules"
scratch

# volume NAME SIZE MOUNT_OPTIONS: mounts a new ext4 at $T/NAME, with its requests in $T/NAME.trace
volume() {
    local device
    mkdir "$T/$1" "$T/$1.fuse"
    nbdfuse -P "$T/$1.pid" "$T/$1.fuse/disk" --command \
        nbdkit -s --exit-with-parent --threads 1 --filter=log memory "$2" "logfile=$T/$1.trace" &
    at_end "umount --lazy '$T/$1.fuse'"
    wait_for 10 "nbdfuse serves $1" test -s "$T/$1.pid"
    device=$(losetup --find --show --direct-io=on --sector-size 4096 "$T/$1.fuse/disk") || die "losetup"
    at_end "losetup --detach $device"
    mkfs.ext4 -q -E nodiscard,lazy_itable_init=0 "$device" || die "mkfs.ext4"
    # Flushes change no block, and would only cost time.
    mount -o "nobarrier,$3" "$device" "$T/$1" || die "mount"
    at_end "umount --lazy '$T/$1'"
}
volume data 4G noatime
volume recordings 16G noatime,nodelalloc

as_postgres() { (cd / && runuser -u postgres -- "$postgres/$1" "${@:2}"); }
database=$T/data/postgresql
install -d -o postgres -m 0700 "$database" "$T/socket"
as_postgres initdb -D "$database" --no-sync --auth=trust --locale=C --wal-segsize=1 > "$T/initdb.log" || die "initdb"
# Checkpoints and vacuums follow the simulated time.
cat >> "$database/postgresql.conf" << END
listen_addresses = ''
unix_socket_directories = '$T/socket'
checkpoint_timeout = 1d
autovacuum = off
END
as_postgres pg_ctl -s -w -D "$database" -l "$database/log" start || die "PostgreSQL does not start"
at_end "as_postgres pg_ctl -w -D '$database' -m immediate stop"
export PGHOST=$T/socket PGUSER=postgres PATH=$postgres:$PATH
cat $tables/{standard,usrloc,dialog,acc}-create.sql | psql -Xq -v ON_ERROR_STOP=1 || die "Kamailio's tables"
/usr/bin/python3 "$benches/undo_rings.py" "$T" "$@"
