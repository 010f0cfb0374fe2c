# shellcheck shell=sh disable=SC2034
# The disks and links of the race's hosts: a is active, b the standby, and c the witness or a third copy.

port_a=7790 port_b=7791 port_c=7792
disks=/sys/kernel/config/nullb
disk_mib=1024

set_up_kernel() {
    for module in crc32c-intel ext4 nbd sch_netem sch_prio cls_u32; do must modprobe $module; done
    must modprobe null_blk nr_devices=0
    must mount -t configfs configfs /sys/kernel/config
    # With these limits a small copy is written back like one that exceeds the memory.
    quietly sysctl -w vm.dirty_background_bytes=$((16 << 20)) vm.dirty_bytes=$((64 << 20))
}

# add_disk HOST KIND: creates /dev/disk-HOST. Each command takes the same time. A disk with a cache
# needs two for a durable write: the write, and a flush. Reads and writes share the bandwidth, which
# the kernel grants in steps of 20 ms. An instant disk serves only to count instructions.
#
# gp3 is Amazon's ordinary volume, with 3,000 operations a second. null_blk has no such limit, so
# that disk takes only two commands at once. No command has more than 256 KiB.
add_disk() {
    queue_depth=64
    case $2 in
        instant) command_us=0 cache_mib=0 disk_mib_per_s=0 ;;
        nvme) command_us=30 cache_mib=0 disk_mib_per_s=1500 ;;
        sata) command_us=150 cache_mib=64 disk_mib_per_s=500 ;;
        cloud) command_us=700 cache_mib=0 disk_mib_per_s=125 ;;
        gp3) command_us=665 cache_mib=0 disk_mib_per_s=125 queue_depth=2 ;;
        slow) command_us=2000 cache_mib=64 disk_mib_per_s=150 ;;
        crawling) command_us=10000 cache_mib=64 disk_mib_per_s=55 ;;
        *) fail "no disk $2" ;;
    esac
    mkdir "$disks/disk-$1"
    for setting in size=$disk_mib blocksize=4096 memory_backed=1 discard=1 fua=0 cache_size=$cache_mib mbps=$disk_mib_per_s max_sectors=512 \
        hw_queue_depth=$queue_depth irqmode=$((command_us > 0 ? 2 : 1)) completion_nsec=$((command_us * 1000)) power=1; do
        echo "${setting#*=}" > "$disks/disk-$1/${setting%=*}" || fail "$setting"
    done
    echo none > "/sys/block/disk-$1/queue/scheduler"
    # Linux's write-back throttling would give writes from the page cache only half of that short queue.
    [ "$2" != gp3 ] || echo 0 > "/sys/block/disk-$1/queue/wbt_lat_usec" || fail wbt_lat_usec
}

has_cache() { grep -q 'write back' "/sys/block/disk-$1/queue/write_cache"; }

# route BAND PRIORITY MATCH...
route() {
    band=$1 priority=$2
    shift 2
    for match; do
        must tc filter add dev lo parent 1: prio "$priority" protocol ip u32 match ip "${match%=*}" "${match#*=}" 0xffff flowid "1:$band"
    done
}

# add_link KIND: band 1 leads to the active host, band 2 away from it, and band 3 nowhere
add_link() {
    case $1 in
        instant) return ;;
        10gbit) one_way_us=25 gbit_per_s=10 ;;
        1gbit) one_way_us=100 gbit_per_s=1 ;;
        cloud) one_way_us=500 gbit_per_s=5 ;;
        *) fail "no link $1" ;;
    esac
    must tc qdisc add dev lo root handle 1: prio bands 3 priomap 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0
    for band in 1 2; do must tc qdisc add dev lo parent 1:$band netem delay ${one_way_us}us rate ${gbit_per_s}gbit limit 100000; done
    must tc qdisc add dev lo parent 1:3 netem loss 100%
    route 2 2 sport=$port_a dport=$port_b dport=$port_c
}

# drop_packets PORT...
drop_packets() { for port; do route 3 1 "sport=$port" "dport=$port"; done; }
pass_packets() { must tc filter del dev lo parent 1: prio 1; }

remove_hardware() {
    tc qdisc del dev lo root 2> /dev/null
    for disk in "$disks"/disk-*; do [ ! -d "$disk" ] || must rmdir "$disk"; done
}
