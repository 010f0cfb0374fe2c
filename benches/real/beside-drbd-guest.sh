#!/bin/bash
# PID 1 of both guests of beside-drbd.sh. $NODE names this guest. pbx-a runs the benchmarks.
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin LANG=C
mount -t proc proc /proc 2> /dev/null
mount -t sysfs sys /sys 2> /dev/null
mount -t devtmpfs dev /dev 2> /dev/null
for dir in /run /mnt /var/lib/drbd; do mount -t tmpfs tmpfs $dir; done
share=/mnt/share
mkdir $share /run/lock
mount -t hostfs -o "$SHARE" none $share
touch $share/up
# shellcheck source=guest-words.sh
. "$share/guest-words.sh"
# shellcheck source=day-jobs.sh
. "$share/day-jobs.sh"

modules=/usr/lib/uml/modules/$(uname -r)/kernel
must insmod "$modules/lib/lru_cache.ko"
must insmod "$modules/drivers/block/drbd/drbd.ko"
must insmod "$modules/drivers/block/nbd.ko" nbds_max=3
must insmod "$modules/net/sched/sch_tbf.ko"
must insmod "$modules/drivers/block/virtio_blk.ko"
for disk in /sys/block/vd*; do echo "write back" > "$disk/cache_type" || fail "no flushes for $disk"; done
must hostname "$NODE"
must ip link set lo up
case $NODE in pbx-a) address=10.77.0.1 ;; *) address=10.77.0.2 ;; esac
must ip addr add $address/24 dev vec0
must ip link set vec0 up

# Use protocol C, and the buffer sizes that DRBD's guide recommends for throughput. No initial sync
# is needed, because both disks are all zeroes.
cat > /run/drbd.conf <<'END'
global { usage-count no; }
resource pbx {
    net { protocol C; max-buffers 8000; max-epoch-size 8000; }
    device /dev/drbd0;
    disk /dev/vda;
    meta-disk internal;
    on pbx-a { address 10.77.0.1:7788; }
    on pbx-b { address 10.77.0.2:7788; }
}
END
drbd() { drbdadm -c /run/drbd.conf "$@" >> $share/drbdadm.log 2>&1; }
must drbd create-md --force pbx
must drbd up pbx

# The journal and the store are block devices, like DRBD's disk. The other files are in this
# directory.
must mount /dev/vde "$NODES"
ctl() { $share/replctl --config $share/pbx.toml "$@"; }
must ctl create > /dev/null
$share/repld --config $share/pbx.toml > $share/repld.log 2>&1 &

if [ "$NODE" != pbx-a ]; then
    touch $share/ready
    # Wait until the host stops this guest.
    while :; do sleep 1000; done
fi

drbd_says() { grep -q "$1" /proc/drbd; }
within 30 drbd_says cs:Connected
must drbd new-current-uuid --clear-bitmap pbx
within 30 drbd_says ds:UpToDate/UpToDate
must drbd primary pbx
within 30 ctl promote --timeout 10 2> /dev/null
within 30 ctl upgrade > /dev/null
must ctl attach db /dev/nbd0
within 30 nbd-client 10.77.0.254 10809 -N db -b 4096 /dev/nbd1 > /dev/null 2>&1

declare -A devices=([disk]=/dev/vdb [drbd]=/dev/drbd0 [repld]=/dev/nbd0 [host]=/dev/nbd1)
systems=(disk drbd repld host)
declare -A jobs=(
    [write-1]="--rw=randwrite --iodepth=1" [write-32]="--rw=randwrite --iodepth=32"
    [durable-1]="--rw=randwrite --iodepth=1 --sync=dsync" [durable-32]="--rw=randwrite --iodepth=32 --sync=dsync"
    [long-32]="--rw=randwrite --iodepth=32 --sync=dsync --runtime=$((5 * RUN_SECONDS))"
    [read-1]="--rw=randread --iodepth=1" [read-32]="--rw=randread --iodepth=32"
)
# run_fio NAME DEVICE OPTION...
run_fio() {
    local name=$1 device=$2
    shift 2
    head -n 1 /proc/stat > "$share/results/$name.processor"
    must fio --name="$name" --filename="$device" --size=256M --ioengine=libaio --direct=1 --thread --lat_percentiles=1 --norandommap --eta=never \
        --output-format=json --output="$share/results/$name.json" "$@"
    head -n 1 /proc/stat >> "$share/results/$name.processor"
}
# rests SYSTEM: whether repld has applied its whole journal to the stores. Otherwise the write-back
# would slow down the next measurement.
rests() {
    local config
    case $1 in
        repld | plain) config=pbx ;;
        host) config=host ;;
        *) return 0 ;;
    esac
    $share/replctl --config $share/$config.toml --node $config-a status --all --json > /run/status && /usr/bin/python3 -S -c '
import json
nodes = [node["status"] for node in json.load(open("/run/status"))["nodes"]]
ends = {end for node in nodes if node["role"] != "Witness" for end in (node["seq"]["committed"], node["seq"]["applied"])}
raise SystemExit(len(ends) != 1)'
}

for system in "${systems[@]}"; do
    run_fio "fill-$system" "${devices[$system]}" --rw=write --bs=1M --iodepth=4
    within 60 rests "$system"
done

shape() {
    tc qdisc del dev vec0 root 2> /dev/null
    [ "$1" = unshaped ] || must tc qdisc add dev vec0 root tbf rate "$1" burst 256k latency 50ms
}
# commit NAME JOB...: measures a database's commits on the mounted file system
commit() {
    must fio --directory=/mnt/fs --thread --time_based "--runtime=$((2 * RUN_SECONDS))" --ramp_time=1 --lat_percentiles=1 --eta=never \
        --output-format=json "--output=$share/day/$1.json" "${commits[@]}" --sync=dsync --overwrite=1 "${@:2}"
}
written_bytes() { awk '{ print $7 * 512 }' "/sys/block/${1#/dev/}/stat"; }
# beside_copy DEVICE NAME JOB...: like `commit`, while large files are copied to that file system
beside_copy() {
    local bytes from=${EPOCHREALTIME/./}
    bytes=$(written_bytes "$1")
    rm -f /run/enough
    until [ -e /run/enough ]; do dd if=/dev/zero of=/mnt/fs/copy bs=1M count=160 status=none || exit; done &
    commit "${@:2}"
    echo $(($(written_bytes "$1") - bytes)) $(((${EPOCHREALTIME/./} - from) / 1000)) > "$share/day/$2.bytes"
    touch /run/enough
    must wait $!
    must rm /mnt/fs/copy
}
# day ROUND SYSTEM DEVICE: measures the load of a phone system on one ext4
day() {
    local link
    must mkfs.ext4 -q -F -b 4096 -T largefile -E nodiscard,lazy_itable_init=0,lazy_journal_init=0 "$3"
    must mount "$3" /mnt/fs
    for link in 1gbit unshaped; do
        shape $link
        commit "$1.alone.$2.$link"
        beside_copy "$3" "$1.day.$2.$link" "${calls[@]}"
        must sync -f /mnt/fs
        within 60 rests "$2"
    done
    must umount /mnt/fs
}

touch $share/ready
until [ -e $share/go ]; do sleep 0.2; done
for ((round = 1; round <= ROUNDS; round++)); do
    for job in ${JOBS//,/ }; do
        [ "$job" != day ] || continue
        for system in "${systems[@]}"; do
            read -ra options <<< "${jobs[$job]}"
            run_fio "$round.$job.$system" "${devices[$system]}" --bs=4k --time_based --runtime="$RUN_SECONDS" --ramp_time=1 --randseed="$round" "${options[@]}"
            within 60 rests "$system"
        done
        systems=("${systems[@]:1}" "${systems[0]}")
    done
    say "round $round of $ROUNDS"
done
if [[ ,$JOBS, = *,day,* ]]; then
    # The copied files are small here. With these limits they are written back like files that
    # exceed the memory.
    echo $((16 << 20)) > /proc/sys/vm/dirty_background_bytes
    echo $((64 << 20)) > /proc/sys/vm/dirty_bytes
    mkdir /mnt/fs
    for ((round = 1; round <= ROUNDS; round++)); do
        day $round drbd /dev/drbd0
        day $round repld /dev/nbd0
        # nbd-client leaves the queue as the kernel sets it up, with a write cache.
        must ctl detach /dev/nbd0
        must nbd-client -unix "$NODES/pbx-a/run/nbd.sock" -N db -b 4096 /dev/nbd2 > /dev/null
        day $round plain /dev/nbd2
        must nbd-client -d /dev/nbd2
        must ctl attach db /dev/nbd0
        say "day $round of $ROUNDS"
    done
fi
touch $share/passed
off
