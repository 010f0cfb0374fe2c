#!/bin/bash
# PID 1 of the guest of thin.sh. The journals and stores of the config are links.
#
#   node    store in the cluster
#   pbx-a   a file, so that the Primary offers TRIM
#   pbx-b   a volume in the pool vg/pool, which is smaller than the store
#   pbx-c   a volume in the pool vg/raw, which does not clear new chunks
. "$(dirname "$0")/../guest-nodes.sh"

export DEVICES=/run/links LVM_SYSTEM_DIR=/run/lvm
mkdir -p $DEVICES $LVM_SYSTEM_DIR /run/lock /run/modules/lib
ln -s /usr/lib/uml/modules /run/modules/lib/
cat > $LVM_SYSTEM_DIR/lvm.conf << 'END'
activation { udev_sync = 0 udev_rules = 0 monitoring = 0 }
backup { backup = 0 archive = 0 }
devices { obtain_device_list_from_udev = 0 filter = [ "a|^/dev/ubdb$|", "r|.*|" ] }
global { thin_check_executable = "" }
END
must modprobe -d /run/modules -a dm-thin-pool dm-snapshot sd_mod

# place NAME PATH: makes PATH the journal or store that the config calls NAME
place() { ln -sfn "$2" "$DEVICES/$1"; }
volume() { must lvcreate -qq -V "$3" -T "vg/$1" -n "$2"; } # POOL NAME SIZE
used_kib() { echo $(($(dmsetup status "vg-$1-tpool" | awk '{ print $6 + 0 }') * 64)); }
# uses_at_most POOL KIB
uses_at_most() { [ "$(used_kib "$1")" -le "$2" ] || fail "vg/$1 has given out $(used_kib "$1") KiB, and not at most $2"; }
# follow PROGRAM FILE: runs the advised command of that program
follow() { accepted pbx-a "$(grep -oE "$1 [^.]* vg/[a-z]+" "$2" | tail -n 1)"; }
fill() { must dd if=/dev/urandom of="$1" bs="$2" seek="$3" count="$4" oflag=direct conv=notrunc status=none; }
contents() { dd if="$1" bs=1M count="$2" iflag=direct status=none | cksum; } # PATH MIB
is_zero() { [ "$(contents "$1" "$2")" = "$(contents $disk/zeroes "$2")" ]; }
forget() { rm -rf "${disk:?}/$1" "$disk/$1"-*; }
truncate -s 1G $disk/zeroes
for n in "${names[@]}"; do
    for file in journal db more; do place "$n-$file" "$disk/$n-$file"; done
done
write_config db=48MiB

must vgcreate -qq vg /dev/ubdb
must lvcreate -qq -L 32M --chunksize 64K --poolmetadataspare n -T vg/pool
must lvcreate -qq -L 32M --chunksize 64K --poolmetadataspare n --zero n -T vg/raw
volume pool b 256M
volume raw c 256M

place pbx-b-db /dev/vg/b
accepted pbx-b "replctl create"
uses_at_most pool 0
expect_output "warning: on pbx-b: the thin pool vg/pool has 32 MiB free.* 48 MiB"
try pbx-b "replctl check" || :
expect_output "^WARN +space .*vg/pool has 32 MiB free.*\[thin-pool\]"
say "create takes nothing from a pool, and check names a pool that cannot hold its store"

fill /dev/vg/b 1M 3 20
must lvcreate -qq --snapshot -n old vg/b
accepted pbx-b "replctl create --wipe"
uses_at_most pool $((20 << 10))
must is_zero /dev/vg/b 48
must lvremove -qq -y vg/old
uses_at_most pool 0
say "create --wipe gives the old data back, and needs no space beside a snapshot"

# The zeroing hangs in the middle of this store, which is a suspended volume.
volume pool middle 16M
printf '%s\n' "0 32768 linear /dev/vg/b 0" "32768 32768 linear /dev/vg/middle 0" "65536 32768 linear /dev/vg/b 65536" |
    must dmsetup create --noudevsync parts
must dmsetup mknodes parts
place pbx-b-db /dev/mapper/parts
accepted pbx-b "replctl create --wipe"
for mib in 3 20 40; do fill /dev/mapper/parts 1M $mib 1; done
must dmsetup suspend --noudevsync vg-middle
$share/replctl --config $config --node pbx-b create --wipe >&2 &
creating=$!
within 30 is_zero /dev/vg/b 16
must kill -KILL $creating
must dmsetup resume --noudevsync vg-middle
wait $creating
[ $? = 137 ] || fail "create has ended before the kill"
[ ! -e $disk/pbx-b/data/meta ] || fail "a store that was not zeroed to its end has metadata"
timeout 30 $share/repld --config $config --node pbx-b > /run/killed.log 2>&1
grep -q "replctl create" /run/killed.log || fail "repld does not refuse the node: $(< /run/killed.log)"
accepted pbx-b "replctl create --wipe"
must is_zero /dev/mapper/parts 48
must dmsetup remove --noudevsync parts
must lvremove -qq -y vg/middle
place pbx-b-db /dev/vg/b
accepted pbx-b "replctl create --wipe"
uses_at_most pool 0
say "a create that is killed while it zeroes leaves no node that starts, and can be repeated"

# refuses_journal PATH
refuses_journal() {
    local before
    before=$(used_kib pool)
    place pbx-a-journal "$1"
    refused pbx-a "the thin pool vg/pool has" "replctl create"
    uses_at_most pool "$before"
    [ ! -e $disk/pbx-a-db ] || fail "a refused create has made a store"
    try pbx-a "replctl check" || :
    expect_output "^FAIL +space .*vg/pool .*journal would take 64 MiB.*\[thin-pool\]"
}
volume pool journal 128M
refuses_journal /dev/vg/journal
must mkfs.ext4 -q -O ^has_journal -E lazy_itable_init=0 -N 64 /dev/vg/journal
must mount /dev/vg/journal /mnt/ext4
sync
refuses_journal /mnt/ext4/journal
must umount /mnt/ext4
must lvremove -qq -y vg/journal
place pbx-a-journal $disk/pbx-a-journal
say "a journal that cannot fit is refused before the first write, as a device and as a file"

place pbx-c-db /dev/vg/c
refused pbx-c "vg/raw does not clear new chunks" "replctl create --seed"
refused pbx-c "the thin pool vg/raw has 32 MiB free" "replctl create"
cp $T/refused.log $T/advice.log
follow lvchange $T/advice.log
accepted pbx-c "replctl create"
uses_at_most raw 0
must lvchange -qq -y --zero n vg/raw
try pbx-c "replctl check" || :
expect_output "^WARN +space .*vg/raw does not clear new chunks"
forget pbx-c
follow lvextend $T/advice.log
accepted pbx-c "replctl create"
[ "$(used_kib raw)" = $((48 << 10)) ] || fail "the store in vg/raw is not written in full"
try pbx-c "replctl check" || :
! has_output thin-pool || fail "check warns of a store that is written in full"
say "a pool that does not clear new chunks gets all zeroes or none, and both remedies work"

must lvcreate -qq --snapshot -n before vg/c
refused pbx-c "a snapshot may share" "replctl create --wipe"
[ -e $disk/pbx-c/data/meta ] || fail "a refused create has removed the node"
try pbx-c "replctl check" || :
expect_output "^WARN +space .*vg/raw .* can take another 48 MiB.*snapshot"
must lvremove -qq -y vg/before
accepted pbx-c "replctl create --wipe"
uses_at_most raw $((48 << 10))
say "the chunks that a snapshot shares need room, until it is removed"

accepted pbx-a "replctl create"
for n in "${names[@]}"; do start "$n"; done
for n in "${names[@]}"; do within 30 answers "$n"; done
promote pbx-a
within 30 settled pbx-a
attach() { must nbd-client -unix /run/pbx-a/nbd.sock -N db -b 4096 /dev/nbd0 > /dev/null; }
is_exact() { [ "$(contents "$1" "$2")" = "$image" ]; }
# are_exact MIB: waits until both thin stores are the volume's image
are_exact() {
    image=$(contents /dev/nbd0 "$1")
    within 15 is_exact /dev/vg/b "$1"
    within 15 is_exact /dev/vg/c "$1"
}
attach
fill /dev/nbd0 1M 8 2
fill /dev/nbd0 4K 5001 1
are_exact 48
must blkdiscard --force --offset 9M /dev/nbd0
are_exact 48
uses_at_most pool $((2048 + 64))
must nbd-client -d /dev/nbd0
say "a trim of the whole volume takes no space, and the stores stay exact"

refused pbx-a "no space on pbx-c: the thin pool vg/raw has" "replctl resize db 96MiB"
uses_at_most raw $((48 << 10))
follow lvextend $T/refused.log
within 30 try pbx-a "replctl resize db 96MiB"
expect_output "warning: on pbx-b: the thin pool vg/pool has .* can take"
within 30 says pbx-a "the stores of pbx-b can outgrow the thin pool vg/pool"
grep -q "the thin pool vg/pool has .* can take" /run/pbx-b.log || fail "pbx-b does not warn of its pool"
volume pool more 64M
place pbx-b-more /dev/vg/more
write_config db=96MiB more=64MiB
volume raw a 64M
place pbx-a-more /dev/vg/a
refused pbx-a "no space on pbx-a: the thin pool vg/raw has" "replctl add-volume more"
place pbx-a-more $disk/pbx-a-more
within 30 try pbx-a "replctl add-volume more"
uses_at_most pool $((2048 + 64))
attach
fill /dev/nbd0 4K 20001 1
are_exact 96
say "resize and add-volume take no space, or are refused if their zeroes cannot fit"

end TERM pbx-b
fill /dev/vg/b 4K 15001 1
accepted pbx-b "replctl create --wipe --seed"
start pbx-b
within 30 try pbx-a "echo pbx-b | replctl replace pbx-b"
are_exact 96
within 30 try pbx-a "replctl verify"
uses_at_most pool $((2048 + 3 * 64))
must nbd-client -d /dev/nbd0
for n in "${names[@]}"; do end TERM "$n"; done
say "a resync zeroes the old data of a seed, and nothing else"

# san_volume OPTION...: makes a new SCSI disk the store of pbx-a
san_volume() {
    modprobe -d /run/modules -r scsi_debug
    must modprobe -d /run/modules scsi_debug dev_size_mb=16 delay=0 "$@"
    within 10 test -b /dev/sda
    forget pbx-a
}
is_unmapped() { [ -z "$(< /sys/bus/pseudo/drivers/scsi_debug/map)" ]; }
place pbx-a-db /dev/sda
write_config db=16MiB
for unmapping in lbpu=1 lbpws=1; do
    san_volume lbprz=1 $unmapping
    fill /dev/sda 1M 4 1
    accepted pbx-a "replctl create"
    is_unmapped || fail "with $unmapping, create has mapped $(< /sys/bus/pseudo/drivers/scsi_debug/map)"
    must is_zero /dev/sda 16
done
san_volume lbprz=0 lbpu=1
# scsi_debug does not report its type of provisioning, so this page adds "thin".
printf '\0\xb2\0\4\0\x80\2\0' > /run/page
must mount --bind /run/page /sys/block/sda/device/vpd_pgb2
try pbx-a "replctl check" || :
expect_output "^WARN +space .*is thin, but does not promise"
accepted pbx-a "replctl create"
! is_unmapped || fail "create has relied on zeroes that the disk does not promise"
say "a SAN volume stays unmapped if it promises zeroes, and check names one that does not"

touch $share/passed
off
