# shellcheck shell=sh disable=SC2154
# Measures the processor, the disks and the links before the first row. Each must have its stated speed.

# The time that the kernel and the client may add to a disk's command or to a round trip.
overhead_us=20

# expect SUBJECT KEY LOW HIGH COMMAND...
expect() {
    subject=$1 key=$2 low=$3 high=$4
    shift 4
    must "$@" > /tmp/figures
    while read -r name value; do [ "$name" != "$key" ] || break; done < /tmp/figures
    [ "${value%.*}" -ge "$low" ] && [ "${value%.*}" -le "$high" ] || fail "$subject: $key is $value, and not $low to $high"
}

# expect_time SUBJECT MICROSECONDS COMMAND...
expect_time() {
    subject=$1 us=$2
    shift 2
    expect "$subject" median_ns $((us * 1000)) $(((us + overhead_us) * 1000)) "$@"
}

# expect_rate SUBJECT MIB-PER-S COMMAND...: the command gets the MiB of a quarter of a second
expect_rate() {
    subject=$1 mib=$2
    shift 2
    expect "$subject" mib_per_s $((mib * 85 / 100)) $((mib * 115 / 100)) "$@" $((mib / 4))
}

# expect_operations SUBJECT PER-S: DRBD passes on the writes of the page cache, and repld makes
# direct ones. Both must get the whole rate.
# shellcheck disable=SC2046
expect_operations() {
    expect "$1, direct" count_per_s $(($2 * 98 / 100)) $(($2 * 101 / 100)) load crowd /dev/disk-a 600
    make_ext4 /dev/disk-a /mnt 64M
    for file in $(logs 8); do quietly load copy "$file" 1; done
    expect "$1, commits" count_per_s $(($2 * 98 / 100)) $(($2 * 101 / 100)) load commit 0 600 $(logs 8)
    must umount /mnt
}

check_hardware() {
    quietly load check
    expect processor per_us $((instructions_per_ns * 990)) $((instructions_per_ns * 1010)) load spin
    for kind in nvme sata cloud gp3 slow crawling; do
        add_disk a $kind
        expect_time "disk $kind" "$command_us" load read /dev/disk-a 1 21
        expect_rate "disk $kind" "$disk_mib_per_s" load scan /dev/disk-a
        expect "disk $kind" kib 256 256 sed 's/^/kib /' /sys/block/disk-a/queue/max_sectors_kb
        [ $kind != gp3 ] || expect_operations "disk $kind" 3000
        remove_hardware
    done
    for kind in 10gbit 1gbit cloud; do
        add_link $kind
        expect_time "link $kind" $((one_way_us * 2)) load ping "$port_b" 21
        expect_rate "link $kind" $((gbit_per_s * 119)) load send "$port_b"
        remove_hardware
    done
}
