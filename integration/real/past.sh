# shellcheck shell=bash disable=SC2154
# Gives a cluster a past, on disks with a cloud's limits. Source this file after lib.sh. The
# functions act on the disks in $T.
. "$here/queued-disk.sh"

# mount_cloud_disk HOST DIRECTORY: mounts a new disk, which can also be frozen or filled
mount_cloud_disk() {
    make_queued_disk "$T/$1.disk" 6G cloud mkfs.ext4 -q
    mount_queued_disk "$T/$1.disk" "$2"
    at_end "fsfreeze -u $2"
}

# give_cloud_disk MACHINE: for a machine that is still off. A guest has only that disk.
give_cloud_disk() {
    has_own_kernel "$1" || { mount_cloud_disk "$1" "$T/$1/disk"; return; }
    mv "$T/$1/root.disk"{,.image} && make_queued_disk "$T/$1/root.disk" +0 cloud
}

cloud_disks() { find "$T"/*.disk "$T"/*/root.disk -maxdepth 0 -type l 2> /dev/null; }

# A guest reads its disk through this machine's cache, which would hide the limits.
empty_disk_caches() { cloud_disks | xargs -r blockdev --flushbufs || die "cannot empty the caches"; }

# without_limits COMMAND...
without_limits() {
    local disk
    for disk in $(cloud_disks); do lift_disk_limits "$disk"; done
    "$@"
    for disk in $(cloud_disks); do restore_disk_limits "$disk"; done
}

# age_cluster PRIMARY MOUNT-POINT [PROGRAM]: wraps each journal, and fills each undo file. The files
# of the mounted volume stay. A machine gets a copy of the program, and other hosts name theirs.
age_cluster() {
    [ $# = 3 ] || put "$1" /usr/local/sbin "$bin/age"
    without_limits run "$1" "${3:-age} $2"
    say "the cluster is $(tail -n 1 "$T/commands.log")"
}
