# shellcheck shell=bash disable=SC2154
# Runs a real kernel in QEMU's emulator, where each instruction takes the same time. The guest's
# clock therefore counts instructions, whatever the host's load is. Source this file after lib.sh.

# make_root MODULES PATH...: begins the guest's root in $T/root. It gets busybox, and the kernel
# modules below each PATH. Those lose their type information and signatures, which are slow to check.
make_root() {
    local version=${1##*/} module
    need qemu-system-x86_64 busybox depmod objcopy xz
    root=$T/root
    mkdir -p "$root"/{bin,sbin,dev,proc,run,sys,tmp} "$root/lib/modules/$version"
    add_programs "$(command -v busybox)"
    busybox --list | grep -vx busybox | while read -r word; do ln -s busybox "$root/bin/$word"; done
    ln -s ../bin/busybox "$root/sbin/modprobe"
    (cd "$1/kernel" && find "${@:2}" -name '*.ko.xz') | while read -r module; do
        mkdir -p "$root/lib/modules/$version/kernel/${module%/*}"
        xz -dc "$1/kernel/$module" > "$root/lib/modules/$version/kernel/${module%.xz}"
        objcopy -R .BTF "$root/lib/modules/$version/kernel/${module%.xz}"
    done
    depmod -b "$root" "$version" 2> /dev/null
}

# add_modules FILE...: adds modules that were built outside the kernel's tree
add_modules() {
    local modules=("$root"/lib/modules/*) module built_for
    local version=${modules[0]##*/}
    for module; do
        read -r built_for _ < <(modinfo -F vermagic "$module")
        [ "$built_for" = "$version" ] || die "$module is for Linux $built_for, but the guest runs $version; build it with the package linux-headers-$version"
        objcopy --strip-debug -R .BTF "$module" "${modules[0]}/kernel/${module##*/}" || die "cannot copy $module"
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

# unpacked_kernel VMLINUZ: prints the path of a kernel that the emulator need not decompress
unpacked_kernel() {
    local offset
    offset=$(LC_ALL=C grep -abom 1 $'\x28\xb5\x2f\xfd' "$1" | head -n 1 | cut -d : -f 1)
    # zstd complains about the bytes after its frame.
    tail -c +$((offset + 1)) "$1" | zstd -dc > "$T/vmlinux" 2> /dev/null
    if [ -s "$T/vmlinux" ]; then echo "$T/vmlinux"; else echo "$1"; fi
}

# speed_up VMLINUX INSTRUCTIONS-PER-NS: QEMU runs at most one instruction per nanosecond, so the guest
# must take its two clocks for that much faster. Linux gets the TSC's frequency from an option. For the
# HPET's, it divides the femtoseconds of a second by the period, and that constant is multiplied here.
speed_up() {
    python3 - "$@" << 'END' || die "cannot change the HPET's frequency in $1"
import pathlib, sys
kernel, rate = pathlib.Path(sys.argv[1]), int(sys.argv[2])
old, new = (b"\x48\xb8" + (factor * 10**15).to_bytes(8, "little") for factor in (1, rate))
code = kernel.read_bytes()
assert code.count(old) == 1, f"{code.count(old)} instructions load the constant"
kernel.write_bytes(code.replace(old, new))
END
    clock_options="tsc_early_khz=${2}000000 tsc=reliable"
}

guest_lines() { tr -d '\r' < "$T/$1.log" | sed -n 's/^.*=> //p'; }

# emulate KERNEL WORK [QEMU-OPTION...]: boots the guest with $work set. The guest's lines that begin
# with "=> " go to $T/WORK, and the last one must be "done". Those with "-> " are shown as progress.
#
# The emulator counts each byte of a "rep movsb" as an instruction. Without the features ERMS and FSRM,
# the kernel and the C library copy in words and vectors. The calibration of the APIC timer would take
# half of the boot, so the kernel uses the HPET. Without random addresses, a program is translated once.
emulate() {
    local line
    timeout --foreground 6h qemu-system-x86_64 -accel tcg -icount shift=0,sleep=off -cpu max,-erms,-fsrm,-la57 -m 3G -nographic -no-reboot -nic none \
        -kernel "$1" -initrd "$T/initrd" -append "console=ttyS0 quiet panic=-1 cryptomgr.notests noapictimer no_timer_check norandmaps ${clock_options:-} work=$2" "${@:3}" < /dev/null 2>&1 |
        tee "$T/$2.log" | while IFS=$'\r' read -r line; do [[ $line != '-> '* ]] || say "${line#-> }" >&2; done
    guest_lines "$2" > "$T/$2"
    grep -q '^done' "$T/$2" || die "$2: the guest did not get to its end"
}
