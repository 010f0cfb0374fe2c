#!/bin/bash
# The guest of hiding.sh. It is pbx-a, whose /etc and /var survive the reboot. pbx-b is a plain
# process with files as its stores.
#
#   volume     store on pbx-a                                contents
#   data       a disk, by the kernel's name                  ext4
#   pool       a disk, by its serial number                  a partition with LVM
#   part       a partition, by its label                     a RAID member
#   array      a RAID device                                 ext4
#   nameless   a disk whose serial number is set too late    ext4
#   late       a logical volume, added and removed later     ext4

before_systemd() {
    local dir
    mkdir /mnt/system
    mount /dev/ubda /mnt/system
    for dir in etc var; do
        [ -e /mnt/system/$dir ] || cp -a /$dir /mnt/system/
        mount --bind /mnt/system/$dir /$dir
    done
    ln -sf /mnt/share/source/target/release/* /usr/sbin/
    cp /mnt/share/source/tools/packaging/systemd/* /etc/systemd/system/
    mkdir -p /etc/{udev/rules.d,lvm,mdadm}
    # The serial number of "data" would match that of "other" if it were taken as a pattern.
    cat > /etc/udev/rules.d/59-serials.rules << 'END'
KERNEL=="ubd?", ATTR{size}=="65536", ENV{ID_SERIAL}="a \"disk*", SYMLINK+="disk/by-id/data"
KERNEL=="ubd?", ATTR{size}=="67584", ENV{ID_SERIAL}="a \"disk 2"
KERNEL=="ubd?", ATTR{size}=="69632", ENV{ID_SERIAL}="pool", SYMLINK+="disk/by-id/pool l1 l2 l3 l4 l5 l6 l7 l8 l9"
END
    # Like Google's rules, this one sets a serial number after ours have run.
    echo 'KERNEL=="ubde*|ubdf", ENV{ID_SERIAL}="late-%k"' > /etc/udev/rules.d/65-late-serials.rules
    modprobe -d /mnt/modules -a dm-mod raid1
    modprobe -d /mnt/modules nbd nbds_max=1
    ip link set lo up
}
. "$(dirname "$0")/guest-systemd.sh"

config=/etc/replicator/pbx.toml rules=/etc/udev/rules.d/63-replicator-stores-pbx.rules
b() { replctl --config /var/b.toml --node pbx-b "$@"; }
start_b() { repld --config /var/b.toml --node pbx-b >> $share/pbx-b.log 2>&1 & }
# list_volume NAME STORE: adds a volume to both configs
list_volume() {
    printf '[[volume]]\nname = "%s"\nsize = "16MiB"\nstore = "%s"\n' "$1" "$2" >> $config
    grep -v ^store $config > /var/b.toml
}
# with_volume NAME COMMAND: runs the command while the volume is /dev/nbd0
with_volume() { run pbx-a "replctl attach --block-size 512 $1 /dev/nbd0 && $2 && udevadm settle && replctl detach /dev/nbd0"; }
not() { ! "$@"; }
is_hidden() { [ "$(lsblk -dno FSTYPE "$1")" = replicator_store ]; }
has_label() { [ "/dev/disk/by-label/$1" -ef "$2" ]; }
is_settled() { udevadm settle && [ -e "$1" ]; }
has_followed() { [ ! -e /run/replicator/pbx.stores-changed ] && [ "$(systemctl is-active replicator-hide@pbx)" = inactive ]; }
restart_a() { must systemctl restart repld@pbx; within 60 has_followed; }
check() { try pbx-a "replctl check" || :; cat $T/said.log >&2; }
omits() { ! has_output "$1" || fail "a line matches \"$1\""; }
# advised PATTERN: prints the pattern's group in the last output
advised() { sed -nE "s#.*$1.*#\\1#p" $T/said.log; }

create_cluster() {
    run pbx-a "udevadm settle && vgcreate host /dev/ubde2 && lvcreate -L 20M -n late host &&
        mdadm --create --run /dev/md/array --level 1 --force -n 1 /dev/ubde3 && udevadm settle"
    cat > $config << 'END'
resource = "pbx"
journal = { size = "16MiB" }
policy = { memory = "64MiB", disk_timeout_ms = 60000, lease_ms = 8000 }
node = [
  { name = "pbx-a", address = "127.0.0.1:7001", data_dir = "/var/lib/replicator/pbx", run_dir = "/run/replicator/pbx" },
  { name = "pbx-b", address = "127.0.0.1:7002", data_dir = "/var/b", run_dir = "/run/b" },
]
END
    list_volume data /dev/ubdb
    list_volume pool /dev/disk/by-id/pool
    list_volume part /dev/disk/by-partlabel/part
    list_volume array /dev/md/array
    list_volume nameless /dev/ubdf
    run pbx-a "mkfs.ext4 -q -L old /dev/ubdb"
    printf '# old data\r\nLABEL=old /srv/old ext4 defaults\r\n' > /etc/fstab
    for option in --adopt --wipe; do refused pbx-a "waits for line 2 of /etc/fstab" "replctl create $option"; done
    must holds_label /dev/ubdb old
    : > /etc/fstab
    say "create refuses a disk that the boot needs"

    replctl create --wipe 2>&1 | tee $T/said.log >&2
    must is_hidden /dev/ubde1
    must is_hidden /dev/ubdb
    must not is_hidden /dev/ubdf
    expect_output 'ubdf.* does not match its rule'
    must b create
    start_b
    restart_a
    check
    omits 'udev.*update-step'
    advised 'ubdf.*add the line (.*) to /etc' > /etc/udev/rules.d/62-disk-names.rules
    run pbx-a "$(advised 'and run (udevadm.*) .exposed-store')"
    must is_hidden /dev/ubdf
    check
    omits 'cannot be hidden'
    say "create hides the stores, and its line hides a disk without a name"
}

fill_volumes() {
    local name
    within 60 replctl promote
    for name in data array nameless; do with_volume $name "mkfs.ext4 -q -L $name /dev/nbd0"; done
    with_volume pool "printf 'label: gpt\nname=inside\n' | flock /dev/nbd0 sfdisk -q /dev/nbd0 && udevadm settle &&
        vgcreate inner /dev/nbd0p1 && lvcreate -an -Zn -L 4M -n lv inner"
    with_volume part "mdadm --create --run /dev/md/inner --level 1 --force -n 1 /dev/nbd0 && udevadm settle && mdadm --stop /dev/md/inner"
    must replctl attach data /dev/nbd0
    within 60 holds_label /dev/ubdb data
    must udevadm trigger --settle /dev/nbd0 /dev/ubdb
    must has_label data /dev/nbd0
    printf '%s /srv/pbx ext4 %s\r\n' "UUID=\"$(blkid -p -o value -s UUID /dev/nbd0)\"" nofail /dev/disk/by-label/data defaults \
        LABEL=other defaults /dev/nbd0 noauto,_netdev > /etc/fstab
    run pbx-a "mount -t tmpfs boot /boot && touch -d yesterday /boot/initrd.img-$(uname -r)"
    check
    expect_output 'ubdd.* visible to the initramfs'
    omits 'ubdb.* visible to'
    expect_output 'line 1 of /etc/fstab .* can mount the store of volume data'
    expect_output 'line 2 of /etc/fstab .* stops the next boot'
    omits 'line [34] of|udev.*update-step'
    run pbx-a "mkdir /run/broken && ln -s /bin/false /run/broken/blkid"
    PATH=/run/broken:$PATH check
    expect_output 'cannot tell whether /etc/fstab names volume data: blkid'
    sed -i '2,$d; s/\r//' /etc/fstab
    run pbx-a "replctl detach /dev/nbd0 && replctl demote"
    say "a label leads to the attached volume, and check names the lines of fstab"
}
holds_label() { [ "$(blkid -p -o value -s LABEL "$1")" = "$2" ]; }

update_cluster() {
    run pbx-a "systemctl stop replicator-hide@pbx.path && rm $rules && udevadm control --reload && udevadm trigger --settle /dev/ubdb"
    must has_label data /dev/ubdb
    echo '/dev/disk/by-label/data /srv/old ext4 defaults' >> /etc/fstab
    must udevadm trigger --settle /dev/ubdd
    check
    run pbx-a "$(advised 'not hidden from udev.*: run (.*) .update-step')"
    must is_hidden /dev/ubdd
    must has_label data /dev/ubdb
    check
    expect_output 'ubdb.* needed at boot by line 2 of /etc/fstab'
    omits 'udev.*update-step'
    sed -i '2d' /etc/fstab
    run pbx-a "$(advised 'ubdb.* needed at boot.* and run (.*) .exposed-store')"
    must test ! -e /dev/disk/by-label/data
    say "the update step hides the stores of a running node, except one that the boot needs"

    echo 'KERNEL=="ubdb", SYMLINK+="disk/by-label/data"' > /etc/udev/rules.d/70-own.rules
    run pbx-a "udevadm control --reload && udevadm trigger --settle /dev/ubdb"
    check
    sed -i "s/^/$(advised 'add the condition (.*) to it'), /" /etc/udev/rules.d/70-own.rules
    run pbx-a "$(advised 'from a later rule.* and run (.*) .exposed-store')"
    must test ! -e /dev/disk/by-label/data
    rm /etc/udev/rules.d/70-own.rules
    say "check names a later rule that undoes the hiding"
}

add_and_remove_volume() {
    within 60 b promote
    list_volume late /dev/host/late
    within 60 b add-volume late
    within 60 is_hidden /dev/host/late
    run pbx-a "replctl adjust"
    must b attach late /dev/nbd0
    run pbx-a "mkfs.ext4 -q -L late /dev/nbd0 && udevadm settle && replctl detach /dev/nbd0"
    within 60 holds_label /dev/host/late late
    must udevadm trigger --settle /dev/host/late
    must not has_label late /dev/host/late
    must b remove-volume late --confirm late
    within 60 has_label late /dev/host/late
    head -n -4 $config > /run/config && cp /run/config $config
    must b demote
    say "a Secondary hides the store of a new volume, and releases it when the volume is removed"
}

is_all_hidden() {
    local link
    must udevadm settle
    for link in by-label/{data,array,nameless} by-partlabel/inside; do must test ! -e "/dev/disk/$link"; done
    for link in disk/by-id/{data,pool} l{1..9} disk/by-partlabel/part md/array ubdd1; do must is_hidden "/dev/$link"; done
    must test ! -e /dev/inner -a ! -e /dev/md/inner
    must not findmnt /dev/ubdc
    must has_label other /dev/ubdb
}

boot_renamed() {
    within 60 has_label late /dev/host/late
    is_all_hidden
    : > /etc/fstab
    say "after a boot without repld, nothing is linked, mounted or assembled from a store"
    restart_a
    must systemctl start replicator-hide@pbx
    check
    expect_output 'wrong-store'
    is_all_hidden
    say "the disk that has got a store's name is not hidden, although the config names it"

    expect_output 'ubdd.* visible to LVM'
    expect_output 'ubde1.* visible to mdadm'
    must vgs inner
    printf 'devices {\n%s\n}\n' "$(advised 'add (global_filter.*) to the section')" > /etc/lvm/lvm.conf
    advised 'add the line (ARRAY.*) to /etc' > /etc/mdadm/mdadm.conf
    must systemctl stop repld@pbx
    # udev now reads the partition table of "pool" again.
    within 30 is_settled /dev/replicator-stores/ubdd1
    run pbx-a "mdadm --assemble --scan; ! grep ubde1 /proc/mdstat && ! vgs inner && vgs host"
    sed -i 's|/dev/ubdb|/dev/disk/by-id/data|' $config
    check
    omits 'visible to'
    say "the printed lines keep LVM and mdadm away"
}

remove_package() {
    must install -D $share/show-stores /usr/lib/replicator/show-stores
    must sh $share/replicator.prerm upgrade
    must test -e $rules
    rm /etc/lvm/lvm.conf /etc/mdadm/mdadm.conf
    must sh $share/replicator.prerm remove
    within 30 has_label data /dev/ubdc
    within 30 has_label array /dev/md/array
    # This also shows that udev would have assembled the contents at boot.
    must udevadm trigger --settle --action=add /dev/ubdd1
    within 30 test -e /dev/inner/lv -a -e /dev/md/inner -a -e /dev/disk/by-partlabel/inside
    run pbx-a "udevadm settle && vgchange -an inner && mdadm --stop /dev/md/inner"
    say "the removal of the package ends the hiding"
}

keep_configured_link() {
    sed -i 's|by-id/data|by-label/data|' $config
    restart_a
    within 30 is_hidden /dev/ubdc
    must has_label data /dev/ubdc
    check
    expect_output 'keeps the link /dev/disk/by-label/data .* set store to /dev/disk/by-id/data'
    say "a link that the config uses stays"
}

write_from_outside() {
    run pbx-a "systemctl stop repld@pbx && mount -o X-mount.mkdir /dev/ubdc /srv/pbx && head -c 12M /dev/urandom > /srv/pbx/new"
    timeout 60 repld > $T/said.log 2>&1
    expect_output 'first save any files'
    check
    expect_output 'is mounted on /srv/pbx.* first save'
    must umount /srv/pbx
    restart_a
    check
    expect_output 'first save the files.*invalidate'
    refused pbx-a "this overwrites /dev/" "replctl invalidate"
    say "after writes to a store, the advice begins with saving those files"
}

if [ "$boot" = 1 ]; then
    create_cluster
    fill_volumes
    update_cluster
    add_and_remove_volume
else
    boot_renamed
    remove_package
    keep_configured_link
    write_from_outside
fi
run pbx-a "systemctl stop repld@pbx && ! journalctl -b -u systemd-udevd | grep replicator-stores"
sync
touch $share/passed
off
