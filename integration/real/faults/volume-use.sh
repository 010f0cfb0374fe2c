#!/bin/bash
# Fills a mounted volume with data, and then with files. Status and metrics must agree with df and
# warn in time. The warning must not hold a shutdown, and the measurement must not hold the mount.
. "$(dirname "$0")/../lib.sh"
need_root
[ -n "${OWN_MOUNTS:-}" ] || OWN_MOUNTS=1 exec unshare --mount -- "$0" "$@"
need nbdfuse fusermount3 losetup mkfs.ext4 fallocate curl /usr/bin/python3
[ -e /dev/fuse ] || skip "no /dev/fuse"
scratch

MORE_CONFIG="lease_ms = 5000
[metrics]
listen = '$T/%n.metrics'" cluster 16MiB data=32MiB
promote pbx-a
files="$T/my \"files\""
mkdir "$files" "$T/bound"
at_end "ctl pbx-a detach --force --timeout 2 $T/disk"
at_end "umount -l $T/bound '$files'"
ctl pbx-a attach data "$T/disk" && mkfs.ext4 -q -N 128 "$T/disk" && mount "$T/disk" "$files" || die "no mount"
mkdir "$files/etc" && mount --bind "$files/etc" "$T/bound" || die "no bind mount"

# other_shows PATTERN...: whether the screen on another host matches all patterns
other_shows() { shows pbx-b "replctl status --all" "$@"; }
of_df() { df -B1 --output="$1" "$files" | tail -n 1 | xargs; }
in_json() {
    ctl pbx-a status --json | /usr/bin/python3 -c '
import json, sys
for f in json.load(sys.stdin)["file_systems"]:
    print(f["used_bytes"], f["available_bytes"], f["used_inodes"], f["available_inodes"])'
}
in_metrics() {
    curl -s --unix-socket "$T/pbx-a.metrics" http://localhost/metrics |
        grep -F "volume=\"data\",mount_point=\"${files//\"/\\\"}\"" | awk '{ print $NF }' | xargs
}
agrees() { [ "$("$1")" = "$(of_df used,avail,iused,iavail)" ]; }
fill() { fallocate -l $((room * $1 / 100)) "$files/recording" || die "fallocate"; }
room=$(of_df avail)

fill 83
wait_for 10 "a notice" other_shows "^pbx is ok" "data is running low on space" "data .* $(of_df pcent) .*$files on pbx-a"
wait_for 10 "the JSON agrees with df" agrees in_json
wait_for 10 "the metrics agree with df" agrees in_metrics
fill 95
wait_for 10 "a warning" other_shows "^pbx is degraded: pbx-a serves; the disk survives" "almost out of space.*volume-full"
cat "$T/said.log"
bash -c "$(grep '^    du ' "$T/said.log")" | grep -qF "$files" || die "the advice does not list the mount"
for n in pbx-a pbx-b; do wait_for 10 "$n may stop" ctl $n can-stop; done

rm "$files/recording"
for ((i = $(of_df iavail); i > 0; i--)); do : > "$files/$i"; done
wait_for 10 "a warning about inodes" other_shows "^pbx is degraded" "data is out of inodes"
say "status warns of space and of inodes"

# Measurements continue while the volume's writes wait.
rm "$files"/[0-9]* && sync -f "$files"
at_end "ctl pbx-a resume-io"
ctl pbx-a suspend-io --timeout 60 || die "suspend-io"
dd if=/dev/zero of="$files/late" bs=1M count=1 conv=fsync status=none &
writer=$!
wait_for 10 "a measurement during the hold" agrees in_json
ctl pbx-a resume-io && wait $writer || die "the held write"

umount "$T/bound" && umount "$files" || die "the mount is busy"
is_unlisted() { [ -z "$(in_json)" ] && other_shows "^pbx is ok"; }
wait_for 10 "the unmounted volume leaves the status" is_unlisted
say "the volume was measured during a hold, and unmounted"
