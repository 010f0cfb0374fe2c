#!/bin/bash
# Tests and measures kernel TLS in an emulator, because it needs a newer kernel than most hosts
# have. First runs the tests of encrypted connections. Then measures three clusters: encrypted by
# the kernel, encrypted by repld, and unencrypted. One emulated instruction takes one nanosecond, so
# the results do not depend on the host's load.
#
#   benches/real/kernel-tls.sh DIR
#
# DIR has Debian's packages linux-binary-* and linux-modules-* of Linux 6.14 or later, unpacked with
# dpkg -x.
. "$(dirname "$0")/../../integration/real/lib.sh"
benches=$(realpath "$(dirname "$0")")
kernel=$(ls "${1:?usage: kernel-tls.sh DIR}"/usr/lib/modules/*/vmlinuz) || die "no vmlinuz in $1/usr/lib/modules"
modules=${kernel%/vmlinuz}
version=${modules##*/}
need qemu-system-x86_64 busybox fio depmod xz cargo
scratch

root=$T/root
mkdir -p "$root"/{bin,sbin,dev,proc,run,tmp} "$root/lib/modules/$version"
cp "$(command -v busybox)" "$root/bin/"
for word in awk cat cut grep ip ls mkdir modprobe mount poweroff rm sed seq sh sleep tail; do ln -s busybox "$root/bin/$word"; done
ln -s ../bin/busybox "$root/sbin/modprobe"
(cd "$modules" && find kernel/net/tls kernel/crypto kernel/lib kernel/arch/x86/crypto -name '*.ko.xz') | while read -r module; do
    mkdir -p "$root/lib/modules/$version/${module%/*}"
    xz -dc "$modules/$module" > "$root/lib/modules/$version/${module%.xz}"
done
depmod -b "$root" "$version" 2> /dev/null

(cd "$here/../.." && cargo test --locked --profile ci -p nbd-server --lib --no-run) 2> "$T/build.log" || die "the tests do not build"
tests=$here/../../$(sed -n 's/^ *Executable.*(\(.*\))$/\1/p' "$T/build.log")
cp "$tests" "$root/bin/tests"
for program in "$bin/repld" "$bin/replctl" "$(command -v fio)"; do cp "$program" "$root/bin/"; done
ldd "$root"/bin/{tests,repld,replctl,fio} | grep -o '/[^ :]*\.so[^ :]*' | sort -u | while read -r library; do
    mkdir -p "$root${library%/*}"
    cp -L "$library" "$root$library"
done
cp "$benches/kernel-tls-guest.sh" "$root/init"
(cd "$root" && find . | busybox cpio -o -H newc) > "$T/initrd" 2> /dev/null

# run WHAT: boots the guest for that run, and writes its result lines to $T/WHAT
run() {
    timeout 1200 qemu-system-x86_64 -accel tcg -icount shift=0,sleep=off -cpu max -m 3G -nographic -no-reboot -kernel "$kernel" -initrd "$T/initrd" \
        -append "console=ttyS0 quiet panic=-1 work=$1" < /dev/null > "$T/$1.log" 2>&1
    tr -d '\r' < "$T/$1.log" | sed -n 's/^.*=> //p' > "$T/$1"
    grep -q '^done' "$T/$1" || die "$1: the guest did not get to its end"
}

run tests
grep -q '^passed' "$T/tests" || die "the test of encrypted connections"
say "connections are encrypted by the kernel, which renewed keys $(sed -n 's/^renewed //p' "$T/tests") times"
printf '| a second has 10^9 instructions | 4 KiB writes, depth 1 | depth 32 | 128 KiB, depth 8 |\n|---|--:|--:|--:|\n'
for work in kernel repld clear; do
    run $work
    case $work in
        kernel) grep -q '^connections [1-9]' "$T/kernel" || die "the kernel has no connection" ;;
        *) ! grep -q '^connections [1-9]' "$T/$work" || die "$work: the kernel has a connection" ;;
    esac
    printf '| %s | %s |\n' "$work" "$(sed -n 's/^writes //p' "$T/$work" | paste -sd'|' | sed 's/|/ | /g')"
done
