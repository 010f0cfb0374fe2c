#!/bin/bash
# Benchmarks DRBD against repld, and prints a Markdown table. Two User-mode Linux guests have their
# own disks and share a network, and fio runs in the first one. In each round all systems run each
# job back to back, in a rotating order. docs/internals/performance.md explains the results.
#
#   benches/real/beside-drbd.sh [--rounds N] [--seconds N] [--only JOB,...]
#
# The default is 5 rounds, with 2 seconds for each job. The jobs are durable-1, durable-32, long-32,
# write-1, write-32, read-1, read-32, and day, which is the load of a phone system on ext4.
# HOLD=FILE pauses after the setup until FILE exists, so that you can inspect the guests.
. "$(dirname "$0")/../../integration/real/lib.sh"
benches=$(realpath "$(dirname "$0")")
. "$here/guest.sh"
rounds=5 seconds=2 only=durable-1,durable-32,long-32,write-1,write-32,read-1,read-32,day
while [ $# -gt 0 ]; do
    case $1 in
        --rounds) rounds=$2 ;;
        --seconds) seconds=$2 ;;
        --only) only=$2 ;;
        *) echo "usage: beside-drbd.sh [--rounds N] [--seconds N] [--only JOB,...]" >&2; exit 2 ;;
    esac
    shift 2
done
need_root
need insmod taskset fio drbdadm nbd-client qemu-storage-daemon mkfs.ext4 ip tc /usr/bin/python3
need_guest
ls /usr/lib/uml/modules/*/kernel/drivers/block/drbd/drbd.ko > /dev/null 2>&1 || skip "no drbd.ko for User-mode Linux"
[ -e /dev/net/tun ] || skip "no /dev/net/tun"
if [ -z "${IN_NAMESPACE:-}" ]; then
    unshare -n true 2> /dev/null || skip "no network namespaces"
    exec env IN_NAMESPACE=1 unshare -n "$0" --rounds "$rounds" --seconds "$seconds" --only "$only"
fi
scratch

# config_of NAME ADDRESS ADDRESS ADDRESS: prints a config with the data nodes NAME-a and NAME-b, and
# the witness NAME-w. TLS is off, because DRBD does not encrypt either.
config_of() {
    local name=$1 n
    printf 'resource = "%s"\n\n[tls]\ninsecure = true\n\n[journal]\nsize = "256MiB"\n' "$name"
    volume_lines db 256MiB
    for n in a b w; do
        shift
        printf '\n[[node]]\nname = "%s-%s"\naddress = "%s"\ndata_dir = "%s/%%n"\nrun_dir = "%s/%%n/run"\n' "$name" $n "$1" "$nodes" "$nodes"
        [ $n != a ] || printf 'nbd_listen = "%s:10809"\n' "${1%:*}"
    done
    echo 'role = "witness"'
}

# The host is 10.77.0.254. All nodes of the resource "host" run there, with only the client in a
# guest.
ip link set lo up
ip link add repl type bridge
ip addr add 10.77.0.254/24 dev repl
ip link set repl up
nodes=$T/nodes
mkdir "$nodes"
config_of pbx 10.77.0.1:7789 10.77.0.2:7789 10.77.0.254:7789 |
    sed 's|^\[journal\]$|&\ndevice = "/dev/vdd"|; s|^\[\[volume\]\]$|&\nstore = "/dev/vdc"|' > "$T/pbx.toml"
config_of host 10.77.0.254:7790 10.77.0.254:7791 10.77.0.254:7792 > "$T/host.toml"
for n in pbx-w host-a host-b host-w; do
    config=$T/${n%-*}.toml
    ctl $n create || die "create of $n"
    start $n
done

# Each guest gets a disk for DRBD, an unreplicated disk, and the disks of repld, all fully
# allocated. User-mode Linux's own disk driver acknowledges flushes without performing them. So
# qemu-storage-daemon serves the disks, with direct I/O and real flushes.
# Each guest has one processor, and is pinned to one host processor. Every system call in a guest
# switches to another host process, and waking that on another processor is slow.
processors=0
for n in pbx-b pbx-a; do
    dir=$T/$n hardware=(qemu-storage-daemon) disks=()
    mkdir -p "$dir/share/results" "$dir/share/day"
    cp "$bin/repld" "$bin/replctl" "$T/pbx.toml" "$T/host.toml" "$benches/day-jobs.sh" "$dir/share/"
    for disk in drbd:260 alone:260 store:256 journal:256 rest:320; do
        file=$dir/${disk%:*}
        dd if=/dev/zero of="$file" bs=1M count="${disk#*:}" status=none || die "no room for the disks"
        hardware+=(--blockdev "driver=file,node-name=${disk%:*},filename=$file,cache.direct=on,aio=io_uring")
        hardware+=(--export "type=vhost-user-blk,id=${disk%:*},node-name=${disk%:*},writable=on,addr.type=unix,addr.path=$file.socket")
        disks+=("virtio_uml.device=$file.socket:2")
    done
    mkfs.ext4 -q -F -E nodiscard,lazy_itable_init=0,lazy_journal_init=0 "$dir/rest" || die "mkfs.ext4"
    "${hardware[@]}" > "$dir-disks.log" 2>&1 &
    at_end "kill $!"
    wait_for 10 "the disks of $n are there" [ -S "$file.socket" ]
    ip tuntap add $n mode tap || skip "no tap devices"
    ip link set $n master repl up
    T=$dir PROCESSOR=$((processors++ % $(nproc))) boot $n 1G "$benches/beside-drbd-guest.sh" "${disks[@]}" "vec0:transport=tap,ifname=$n,depth=128,gro=1" \
        "NODE=$n" "NODES=$nodes" "ROUNDS=$rounds" "RUN_SECONDS=$seconds" "JOBS=$only"
done
config=$T/host.toml
promote host-a

phase ready
say "ready"
if [ -n "${HOLD:-}" ]; then until [ -e "$HOLD" ]; do sleep 0.5; done; fi
touch "$share/go"
until_halted $((600 + rounds * 64 * (seconds + 5)))
[ "$only" = day ] || /usr/bin/python3 "$here/beside-drbd.py" "$share/results"
[[ ,$only, != *,day,* ]] || { echo && /usr/bin/python3 "$benches/day.py" "$share/day"; }
