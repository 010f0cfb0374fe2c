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
. "$benches/emulator.sh"
kernel=$(ls "${1:?usage: kernel-tls.sh DIR}"/usr/lib/modules/*/vmlinuz) || die "no vmlinuz in $1/usr/lib/modules"
need fio cargo
scratch

make_root "${kernel%/vmlinuz}" crypto lib arch/x86/crypto net/tls
for crate in data-path nbd-server; do
    (cd "$here/../.." && cargo test --locked --profile ci -p $crate --lib --no-run) 2> "$T/build.log" || die "the tests do not build"
    cp "$here/../../$(sed -n 's/^ *Executable.*(\(.*\))$/\1/p' "$T/build.log")" "$T/$crate-tests"
done
add_programs "$T"/{data-path,nbd-server}-tests "$bin/repld" "$bin/replctl" "$(command -v fio)"
pack_root "$benches/kernel-tls-guest.sh"

emulate "$kernel" tests
grep -q '^passed' "$T/tests" || die "the test of encrypted connections"
say "connections are encrypted by the kernel, which renewed keys $(sed -n 's/^renewed //p' "$T/tests") times"
printf '| a second has 10^9 instructions | 4 KiB writes, depth 1 | depth 32 | 128 KiB, depth 8 |\n|---|--:|--:|--:|\n'
for work in kernel repld clear; do
    emulate "$kernel" $work
    case $work in
        kernel) grep -q '^connections [1-9]' "$T/kernel" || die "the kernel has no connection" ;;
        *) ! grep -q '^connections [1-9]' "$T/$work" || die "$work: the kernel has a connection" ;;
    esac
    printf '| %s | %s |\n' "$work" "$(sed -n 's/^writes //p' "$T/$work" | paste -sd'|' | sed 's/|/ | /g')"
done
