#!/bin/bash
# Measures a backup after 40 MiB of new recordings, beside GIB of old ones with 1 MiB each. It compares
# that with a backup that reads all files, as after a failover. It needs root and 2.2 times GIB of space.
#
#   benches/real/backup-cost.sh GIB [noise | silence]
#
# Silent old recordings are allocated but not written. They take no space and little time, but leave
# the repository small. The processor time is that of replctl and its children.
# shellcheck disable=SC2034
. "$(dirname "$0")/../../integration/real/lib.sh"
gib=${1:-} kind=${2:-noise} names=(pbx-a)
[[ $gib:$kind =~ ^[1-9][0-9]*:(noise|silence)$ ]] || { echo "usage: $0 GIB [noise | silence]" >&2; exit 2; }
need_root
need restic nbdfuse mkfs.ext4 /usr/bin/python3
scratch
export RESTIC_CACHE_DIR=$T/cache
printf '%s\n' "RESTIC_REPOSITORY=$T/repository" RESTIC_PASSWORD=test > "$T/restic.env"
# A process's counters include the children that it has waited for.
install -D /dev/stdin "$T/hook/restic" << END
#!/bin/bash
$(command -v restic) "\$@" || exit
awk -v verb="\$1" '/^rchar/ { print verb, \$2 }' /proc/\$\$/io >> $T/reads
END

a() { ctl pbx-a "$@" > "$T/said.log" 2>&1 || die "replctl $*"; }
# record DIRECTORY COUNT KIND
record() {
    /usr/bin/python3 -c '
import os, sys
folder, count, kind = sys.argv[1:]
os.mkdir(folder)
for number in range(int(count)):
    with open(f"{folder}/{number}.wav", "wb") as file:
        file.write(os.urandom(1 << 20)) if kind == "noise" else os.posix_fallocate(file.fileno(), 0, 1 << 20)
' "$T/live/$1" "$2" "$3" && sync -f "$T/live" || die "cannot record"
}
read_mib() { awk -v verb="$1" '$1 == verb { bytes += $2 } END { printf "%.0f", bytes / 2 ^ 20 }' "$T/reads"; }
measure() {
    local TIMEFORMAT='%R %U %S'
    record "$1" 40 noise
    : > "$T/reads"
    { time PATH=$T/hook:$PATH ctl pbx-a backup > "$T/said.log" 2>&1; } 2> "$T/time" || die "the backup"
    echo "| $gib GiB of $kind | $1 | $(read_mib backup) | $(read_mib check) | $(awk '{ printf "%.1f | %.1f", $2 + $3, $1 }' "$T/time") |"
}

MORE_CONFIG=$'lease_ms = 4500\n[undo]\nsize = "1GiB"' cluster 256MiB "data=$((gib * 11 / 10 + 1))GiB" > /dev/null
promote pbx-a
at_end "umount $T/live; ctl pbx-a detach --force $T/device"
a attach data "$T/device"
mkfs.ext4 -q "$T/device" && mount -o X-mount.mkdir "$T/device" "$T/live" || die "no file system"
record old $((gib * 1024)) "$kind"
a backup --enable
a backup
echo "| old recordings | reads | MiB for the backup | MiB for the check | processor, s | time, s |"
measure "changed files"
rm "$T/pbx-a/data/backup-baseline"
measure "all files"
