#!/bin/bash
# Tests that mounts survive the loss of their server, with the kernel's NBD client in a User-mode
# Linux guest. A syncing writer on ext4 and PostgreSQL on XFS go through ten losses of the server
# and one of the holder. The two file systems also grow while mounted. Prints the pauses.
. "$(dirname "$0")/../lib.sh"
. "$here/guest.sh"
need_root
postgres=$(printf '%s\n' /usr/lib/postgresql/*/bin | tail -n 1)
need nbd-client mkfs.ext4 resize2fs mkfs.xfs xfs_growfs xfs_repair ip setpriv "$postgres/initdb"
need_guest
scratch

# Run initdb here, because the guest would take many times as long.
install -d -o postgres "$T/database"
(cd / && setpriv --reuid postgres --regid postgres --clear-groups "$postgres/initdb" --no-sync --data-checksums --wal-segsize 1 "$T/database") \
    > "$T/initdb.log" 2>&1 || die "initdb"
rm -r "$T/database/base/"{1,4} # the template databases are not needed
share_nodes
tar -C "$T" -cf "$T/share/database.tar" database
boot mount 768M "$here/kernel/mount-guest.sh" "ubda=$T/disk" "POSTGRES=$postgres"
until_halted 1200
