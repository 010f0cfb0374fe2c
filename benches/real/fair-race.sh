#!/bin/bash
# Counts all instructions of one request at depth 1, for DRBD and for repld: those of the client, of
# both nodes and of the kernel. It also compares a trivial server behind NBD and behind ublk. A
# second table adds a modelled disk and network. docs/internals/performance.md explains the method.
#
#   benches/real/fair-race.sh [--profile]
#
# --profile counts nothing, and prints where the instructions of repld's write go.
. "$(dirname "$0")/../../integration/real/lib.sh"
benches=$(realpath "$(dirname "$0")")
. "$benches/emulator.sh"
. "$here/guest-kernel.sh"
case $* in
    '') work=count ;;
    --profile) work=profile && need perf ;;
    *) echo "usage: fair-race.sh [--profile]" >&2; exit 2 ;;
esac
need cc drbdmeta mkfs.ext4 nbd-client strip
[ -e /usr/include/liburing.h ] || skip "no liburing.h; apt-get install liburing-dev"
scratch

# The kernel of Debian 13 has DRBD, NBD and ublk.
fetch_kernel trixie trixie-amd64 '?name(^linux-image-[0-9])?reverse-depends(?exact-name(linux-image-amd64))'
make_root "$kernel_root"/usr/lib/modules/* drivers/block fs/{configfs,ext4,jbd2,mbcache.ko.xz}
cc -O2 -Wall -Wextra -Werror -o "$T/race" "$benches/fair-race.c" -luring || die "cc"
strip --strip-debug -o "$T/repld" "$bin/repld" && strip -o "$T/replctl" "$bin/replctl" || die "strip"
# shellcheck disable=SC2046
add_programs "$T"/{race,repld,replctl} /lib/drbd/drbdsetup-84 $(command -v drbdmeta mkfs.ext4 nbd-client)
[ $work = count ] || add_programs "$(command -v perf)"
pack_root "$benches/fair-race-guest.sh"
emulate "$(echo "$kernel_root"/boot/vmlinuz-*)" $work

if [ $work = profile ]; then
    grep -vx 'done' "$T/profile"
    exit
fi
awk '
    # The time of a request in microseconds. A round trip carries the bytes of the loopback device.
    function write_us(s, p) { return work[s, "write"] / per_us + disk_write[p] + (s == "disk" ? 0 : trip[p] + bytes[s] * 8 / bits_per_us[p]) }
    function read_us(s, p) { return work[s, "read"] / per_us + disk_read[p] }
    BEGIN {
        per_us = 2000
        name[1] = "NVMe, 10 Gbit/s"; disk_write[1] = 30; disk_read[1] = 80; trip[1] = 50; bits_per_us[1] = 10000
        name[2] = "SATA, 1 Gbit/s"; disk_write[2] = 300; disk_read[2] = 150; trip[2] = 200; bits_per_us[2] = 1000
    }
    NF == 4 { work[$1, $2] = $3 }
    $2 == "write" { order[++systems] = $1; bytes[$1] = $4 }
    END {
        print "| measured | instructions of a durable write | of a read | network bytes of a write |\n|---|--:|--:|--:|"
        for (i = 1; i <= systems; i++) { s = order[i]; printf "| %s | %d | %d | %d |\n", s, work[s, "write"], work[s, "read"], bytes[s] }
        print "\n| modelled | system | write, us | x DRBD | read, us | x DRBD |\n|---|---|--:|--:|--:|--:|"
        for (p = 1; p <= 2; p++) for (i = 1; i <= systems; i++) if ((s = order[i]) ~ /^(disk|drbd|repld)/)
            printf "| %s | %s | %.0f | %.2f | %.0f | %.2f |\n", name[p], s, write_us(s, p), write_us("drbd", p) / write_us(s, p), read_us(s, p), read_us("drbd", p) / read_us(s, p)
        for (i = split("read write", jobs); i > 0; i--) {
            saved = work["trivial-nbd", jobs[i]] - work["trivial-ublk", jobs[i]]
            printf "\nublk saves %d instructions of a %s: %.0f %% of those of repld-tls-undo.", saved, jobs[i], 100 * saved / work["repld-tls-undo", jobs[i]]
        }
        print ""
    }' "$T/count"
