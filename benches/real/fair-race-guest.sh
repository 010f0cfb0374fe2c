#!/bin/sh
# PID 1 of the guest of fair-race.sh, in busybox. $work is "count" or "profile".
# shellcheck disable=SC2154
export PATH=/bin HOME=/tmp
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
mkdir -p /dev/shm /var/lock /var/lib/drbd /var/run/drbd
for dir in /tmp /run /dev/shm; do mount -t tmpfs tmpfs $dir; done
ip link set lo up

must() { "$@" || { echo "failed: $*"; tail /tmp/*.log; poweroff -f; }; }
# within SECONDS COMMAND...
within() {
    left=$(($1 * 5))
    shift
    until "$@"; do
        left=$((left - 1))
        must [ $left -gt 0 ]
        sleep 0.2
    done
}
for module in aesni-intel crc32c-intel ext4 nbd ublk_drv drbd; do must modprobe $module; done
# The null_blk disks complete requests in memory, through the same block layer as real ones.
must modprobe null_blk nr_devices=16 memory_backed=1 gb=1 bs=4096

sent_bytes() { cat /sys/class/net/lo/statistics/tx_bytes; }
# measure NAME DEVICE: prints "NAME JOB INSTRUCTIONS NETWORK-BYTES" for a write and for a read
measure() {
    must race fill "$2"
    sleep 7
    [ "$1" != repld-tls-undo ] || must ctl a mark filled > /dev/null
    if [ "$work" = profile ]; then
        must perf record -q -a -e cpu-clock:I -c 100000 -o /tmp/perf -- race write "$2" > /dev/null
        for key in dso sym; do
            perf report -i /tmp/perf --stdio -n --sort $key 2> /dev/null | grep % | head -n 60 | sed 's/^/=> /'
        done
        return
    fi
    for job in write read; do
        before=$(sent_bytes)
        result=$(must race $job "$2")
        echo "=> $1 $job ${result% *} $((($(sent_bytes) - before) / ${result#* }))"
    done
}

# drbd_side MINOR DISK PORT PEER-PORT
drbd_side() {
    must drbdmeta --force "$1" v08 "$2" internal create-md > /dev/null 2>&1
    must drbdsetup-84 new-resource "r$1"
    must drbdsetup-84 new-minor "r$1" "$1" 0
    must drbdsetup-84 attach "$1" "$2" "$2" internal
    must drbdsetup-84 connect "r$1" "ipv4:127.0.0.1:$3" "ipv4:127.0.0.1:$4" --protocol=C
}
drbd_says() { [ "$(grep -c "$1" /proc/drbd)" = 2 ]; }
race_drbd() {
    drbd_side 0 /dev/nullb1 7701 7702
    drbd_side 1 /dev/nullb2 7702 7701
    within 60 drbd_says cs:Connected
    must drbdsetup-84 new-current-uuid 0 --clear-bitmap
    within 60 drbd_says ds:UpToDate/UpToDate
    must drbdsetup-84 primary 0
    measure drbd /dev/drbd0
    for minor in 0 1; do must drbdsetup-84 down r$minor; done
}

ctl() { node=$1; shift; replctl --config "$config" --node "$node" "$@"; }
# race_repld NAME FIRST-DISK: two data nodes and a witness. Journals and stores are devices, like
# DRBD's disks.
race_repld() {
    config=/tmp/$1.toml disk=$2 pids=
    mkdir "/$1"
    must mkfs.ext4 -q -F -E nodiscard,lazy_itable_init=0,lazy_journal_init=0 -T largefile "/dev/nullb$disk"
    must mount -t ext4 "/dev/nullb$disk" "/$1"
    for link in a-journal a-store b-journal b-store; do
        disk=$((disk + 1))
        ln -sf /dev/nullb$disk /dev/$link
    done
    {
        printf 'resource = "pbx"\n[policy]\nmemory = "64MiB"\n[journal]\nsize = "128MiB"\ndevice = "/dev/%%n-journal"\n'
        printf '[[volume]]\nname = "db"\nsize = "32MiB"\nstore = "/dev/%%n-store"\n'
        [ "$1" = repld ] || printf '[undo]\nsize = "256MiB"\n'
        for node in a b c; do
            printf '[[node]]\nname = "%s"\naddress = "127.0.0.1:%s"\ndata_dir = "/%s/%%n"\nrun_dir = "/run/%s/%%n"\n' $node $((0x$node + 7780)) "$1" "$1"
        done
        echo 'role = "witness"'
    } > "$config"
    [ "$1" = repld ] || must ctl a certs new > /dev/null
    for node in a b c; do
        must ctl $node create > /dev/null
        repld --config "$config" --node $node 2> /tmp/$node.log &
        pids="$pids $!"
    done
    within 30 ctl a promote --timeout 5 > /dev/null 2>&1
    within 30 ctl a upgrade > /dev/null 2>&1
    must ctl a attach db /dev/nbd1 > /dev/null
    measure "$1" /dev/nbd1
    must ctl a detach /dev/nbd1 > /dev/null
    for pid in $pids; do kill -KILL "$pid"; done
}

has_size() { [ "$(cat "/sys/block/$1/size" 2> /dev/null)" = 65536 ]; }
must race copy /dev/nullb0
if [ "$work" = count ]; then
    measure disk /dev/nullb0
    race nbd /dev/nullb0 &
    within 10 has_size nbd0
    measure trivial-nbd /dev/nbd0
    race ublk /dev/nullb0 &
    within 10 has_size ublkb0
    measure trivial-ublk /dev/ublkb0
    race_drbd
    race_repld repld 3
fi
race_repld repld-tls-undo 8
echo "=> done"
poweroff -f
