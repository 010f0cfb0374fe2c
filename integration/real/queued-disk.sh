# shellcheck shell=bash disable=SC2154
# A disk like a real one: a block device with 64 places in its queue and a set bandwidth, which can
# stall. A disk's name is the path of a link to its device. Source this file after lib.sh.

queue_places=64
# The kernel does not count a request that waits for a flush, although it has a place.
queue_full=62

# make_queued_disk DISK SIZE MB-PER-SECOND|cloud [MKFS...]: the contents are in DISK.image
make_queued_disk() {
    # Even a stat of a stalled medium hangs, so its name is hidden from patterns.
    local device medium=${1%/*}/.${1##*/}.medium
    need_root
    need_fuse
    need losetup /usr/bin/python3
    truncate -s "$2" "$1.image" && : > "$medium" || die "cannot create $1.image"
    [ $# = 3 ] || "${@:4}" "$1.image" || die "$4"
    # A real disk needs no processor time, so this one must not wait for any.
    (nice -n -15 /usr/bin/python3 -S "$here/queued_disk.py" "$1.image" "$medium" "$3" > "$1.log" 2>&1 < /dev/null & echo $! > "$1.pid")
    at_end "umount --lazy $medium"
    wait_for 10 "the medium of $1 is mounted" test -s "$medium"
    device=$(losetup --find --show --direct-io=on "$medium") || skip "no loop device"
    ln -s "$device" "$1"
    at_end "resume_queued_disk $1; losetup --detach $device"
    set_queue "$1" scheduler none
    set_queue "$1" nr_requests $queue_places
}

sysfs_of() { echo "/sys/block/$(basename "$(readlink "$1")")"; }

# set_queue DISK NAME VALUE: the setting would outlast the loop device, so it is restored
set_queue() {
    local file
    file=$(sysfs_of "$1")/queue/$2
    at_end "resume_queued_disk $1; echo $(sed 's/.*\[\(.*\)\].*/\1/' "$file") > $file"
    echo "$3" > "$file" || skip "cannot set $file"
}

# mount_queued_disk DISK DIRECTORY
mount_queued_disk() {
    mount -o X-mount.mkdir "$1" "$2" || skip "cannot mount $1"
    at_end "resume_queued_disk $1; umount --lazy $2"
}

stall_queued_disk() { kill -STOP "$(< "$1.pid")" || die "cannot stall $1"; }
resume_queued_disk() { kill -CONT "$(< "$1.pid")"; }
lift_disk_limits() { kill -USR1 "$(< "$1.pid")" || die "cannot lift the limits of $1"; }
restore_disk_limits() { kill -USR2 "$(< "$1.pid")" || die "cannot limit $1"; }

# has_in_queue DISK COUNT: whether the device has at least that many requests
has_in_queue() { awk -v count="$2" '{ exit $1 + $2 < count }' "$(sysfs_of "$1")/inflight"; }

# fill_queue DISK: takes all places of a stalled disk, with reads that end when it resumes
fill_queue() {
    local place
    for ((place = 0; place < queue_places; place++)); do
        (dd if="$1" of=/dev/null iflag=direct bs=4k count=1 skip=$((16 * place)) status=none &)
    done
    wait_for 10 "the queue of $1 is full" has_in_queue "$1" $queue_full
}
