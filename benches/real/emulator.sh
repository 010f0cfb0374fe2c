# shellcheck shell=bash disable=SC2154
# Runs a real kernel in QEMU's emulator, where each instruction takes one nanosecond. The guest's
# clock therefore counts instructions, whatever the host's load is. Source this file after lib.sh.

# make_root MODULES PATH...: begins the guest's root in $T/root. It gets busybox, and the kernel
# modules for encryption and below each PATH.
make_root() {
    local version=${1##*/} module
    need qemu-system-x86_64 busybox depmod xz
    root=$T/root
    mkdir -p "$root"/{bin,sbin,dev,proc,run,sys,tmp} "$root/lib/modules/$version"
    add_programs "$(command -v busybox)"
    busybox --list | grep -vx busybox | while read -r word; do ln -s busybox "$root/bin/$word"; done
    ln -s ../bin/busybox "$root/sbin/modprobe"
    (cd "$1/kernel" && find crypto lib arch/x86/crypto "${@:2}" -name '*.ko.xz') | while read -r module; do
        mkdir -p "$root/lib/modules/$version/kernel/${module%/*}"
        xz -dc "$1/kernel/$module" > "$root/lib/modules/$version/kernel/${module%.xz}"
    done
    depmod -b "$root" "$version" 2> /dev/null
}

# add_programs FILE...: copies the programs to the guest's /bin, and their libraries
add_programs() {
    local library
    cp --remove-destination "$@" "$root/bin/" || die "cannot copy $*"
    ldd "$@" 2> /dev/null | grep -o '/[^ :]*\.so[^ :]*' | sort -u | while read -r library; do
        mkdir -p "$root${library%/*}"
        cp -L "$library" "$root$library"
    done
}

# pack_root INIT
pack_root() {
    cp "$1" "$root/init"
    (cd "$root" && find . | busybox cpio -o -H newc) > "$T/initrd" 2> /dev/null
}

# emulate KERNEL WORK: boots the guest with $work set. The guest's lines that begin with "=> " go to
# $T/WORK, and the last one must be "done".
#
# The emulator counts each byte of a "rep movsb" as an instruction. Without the features ERMS and FSRM,
# the kernel and the C library copy in words and vectors.
emulate() {
    timeout 1200 qemu-system-x86_64 -accel tcg -icount shift=0,sleep=off -cpu max,-erms,-fsrm -m 3G -nographic -no-reboot -nic none -kernel "$1" -initrd "$T/initrd" \
        -append "console=ttyS0 quiet panic=-1 work=$2" < /dev/null > "$T/$2.log" 2>&1
    tr -d '\r' < "$T/$2.log" | sed -n 's/^.*=> //p' > "$T/$2"
    grep -q '^done' "$T/$2" || die "$2: the guest did not get to its end"
}
