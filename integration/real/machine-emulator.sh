# shellcheck shell=bash disable=SC2154,SC2034
# Lets a host of machines.sh run in QEMU's emulator. It then has Debian's own kernel and initramfs, an
# ext4 as its root, and the disks that a hypervisor gives. It is about ten times slower than this
# machine. Source this file after asterisk/installed.sh.

debian_name=emulated
debian_suites=("${debian_suites[0]}")
debian_packages=(systemd systemd-sysv dbus udev iproute2 procps kmod e2fsprogs nbd-client zstd linux-image-amd64)
# Further options of QEMU for the next boot, such as disks.
emulator_options=()

# give_emulator NAME: for a host that is still off
give_emulator() {
    local etc=$T/$1/changes/etc number=${number_of[$1]} unit
    need qemu-system-x86_64 mkfs.ext4 losetup
    mkdir -p "$T/$1/share/jobs" "$etc/systemd/system/multi-user.target.wants"
    printf '%s\n' '/dev/disk/by-label/root / ext4 defaults' 'share /share 9p trans=virtio,msize=65536,X-mount.mkdir,x-systemd.after=systemd-modules-load.service' > "$etc/fstab"
    install -D "$here/machine-guest.sh" "$T/$1/changes/usr/local/sbin/machine-guest"
    cat > "$etc/systemd/system/jobs.service" << END
[Service]
ExecStartPre=/bin/sh -c 'ip address add 10.0.0.$number/24 dev eth0 && ip address add 192.0.2.1$number/24 dev eth1'
ExecStartPre=/bin/sh -c 'ip link set eth0 up && ip link set eth1 up && ip route add default via 192.0.2.1'
ExecStart=/usr/local/sbin/machine-guest jobs
WorkingDirectory=/root
END
    ln -s ../jobs.service "$etc/systemd/system/multi-user.target.wants/"
    # These units would take most of a boot. The initramfs loads the drivers, so udev needs only the disks.
    for unit in timers.target getty.target {ldconfig,e2scrub_reap,systemd-{logind,hwdb-update,journal-catalog-update}}.service; do
        ln -s /dev/null "$etc/systemd/system/$unit"
    done
    mkdir -p "$etc"/{modules-load.d,systemd/system/systemd-udev-trigger.service.d}
    echo 9pnet_virtio > "$etc/modules-load.d/share.conf"
    printf '[Service]\nExecStart=\nExecStart=udevadm trigger --action=add --subsystem-match=block\n' > "$etc/systemd/system/systemd-udev-trigger.service.d/disks.conf"
    truncate -s 8G "$T/$1/root.disk"
    mkfs.ext4 -q -L root -E nodiscard -d "$debian" "$T/$1/root.disk" &&
        unshare --mount --wd="$T/$1" sh -c 'mount -o loop root.disk root && cp -a changes/. root && umount root' || die "cannot make the root of $1"
    touch "$T/$1/emulated"
}

# boot_emulator NAME: replaces this subshell with the emulator
boot_emulator() {
    local cable cables=() boot=$T/debian/boot
    for cable in 0 1; do
        outside ip tuntap add "$1-$cable" mode tap && outside ip link set "$1-$cable" master "br$cable" up || exit
        cables+=(-netdev "tap,id=net$cable,ifname=$1-$cable,script=no,downscript=no")
        cables+=(-device "virtio-net-pci,netdev=net$cable,romfile=,mac=02:00:00:00:0$cable:0${number_of[$1]}")
    done
    # The emulator runs the whole host on one processor, so it needs priority to meet its time-outs.
    in_group "$1" nsenter -t "$(< "$T/switch")" -n nice -n -10 qemu-system-x86_64 -accel tcg -machine q35 -m 1G -nodefaults -nographic \
        -serial stdio -no-reboot -kernel "$boot"/vmlinuz-* -initrd "$boot"/initrd.img-* \
        -append "root=LABEL=root rw console=ttyS0 quiet panic=-1 net.ifnames=0 cryptomgr.notests mitigations=off" \
        -drive "file=$T/$1/root.disk,format=raw,if=virtio,cache=unsafe" -virtfs "local,path=$T/$1/share,mount_tag=share,security_model=none" \
        "${cables[@]}" "${emulator_options[@]}"
}

# reboot_emulator NAME: shuts the host down cleanly, and boots it with the present $emulator_options
reboot_emulator() {
    run "$1" "systemd-run -q --on-active=1 --timer-property=AccuracySec=1ms systemctl start poweroff.target" < /dev/null
    wait_for 60 "$1 shuts down" is_empty "$1"
    power_off "$1"
    power_on "$1" < /dev/null
}

# install_programs NAME...: copies the programs and their units to hosts that are on
install_programs() {
    local n
    for n in "$@"; do
        put "$n" /usr/sbin "$bin"/{repld,replctl}
        put "$n" /usr/lib/systemd/system "$here"/../../tools/packaging/systemd/*
        run "$n" "chmod 644 /usr/lib/systemd/system/repl*" < /dev/null
    done
}
