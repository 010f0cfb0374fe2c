#!/bin/bash
# Tests that an undo file keeps its points through an update, the way back, and `replctl upgrade`.
# After each step, that version reads every point, and compares it with the image that was written.
#
#   RELEASED=COMMIT   the older version; the default is the last release
#   PACK=FILE         only packs the files of the current version, for integration/simulator/released
. "$(dirname "$0")/../lib.sh"
/usr/bin/python3 -c 'import nbd' 2> /dev/null || skip "no python3-libnbd"
[[ -w /dev/fuse && -w /dev/loop-control ]] || skip "no FUSE or no loop devices"
need nbdfuse
scratch

. "$here/release/released-build.sh"
. "$here/release/update-steps.sh"
names=(pbx-a) new=$bin old=$released/ci round=0
if [ -n "${PACK:-}" ]; then old=$new; else build_released; fi

# points KEY: prints that key of each point, oldest first
points() {
    ctl pbx-a undo --points --json | /usr/bin/python3 -c '
import json, sys
for point in json.load(sys.stdin)["points"]: print(point[sys.argv[1]])' "$1"
}
has_new_point() { newest=$(points seq | tail -1) && [ -n "$newest" ] && [ ! -e "$T/image.$newest" ]; }
keep_image() {
    wait_for 30 "round $round has a point" has_new_point
    cp "$T/image" "$T/image.$newest"
}
mark() {
    ctl pbx-a mark "$1" >> "$T/commands.log" 2>&1 || die "no mark"
    keep_image
}
# image_at SEQ: prints the volume at that record
image_at() {
    local seq=$1
    while ((seq > 0)) && [ ! -e "$T/image.$seq" ]; do seq=$((seq - 1)); done
    cat "$T/image.$seq"
}
# overwrite ROUNDS BLOCKS: each round makes a point, and every second one is a mark
overwrite() {
    local end=$((round + $1))
    while ((round < end)); do
        round=$((round + 1))
        /usr/bin/python3 -c '
import nbd, sys
number, count = map(int, sys.argv[3:])
first = number * 37 % (256 - count)
data = b"".join((b"%d %d" % (number, b) if (number + b) % 50 else b"").ljust(4096, b"\0") for b in range(first, first + count))
client = nbd.NBD()
client.connect_uri(sys.argv[1])
client.pwrite(data, first * 4096)
with open(sys.argv[2], "r+b") as image:
    image.seek(first * 4096)
    image.write(data)' "$(uri pbx-a db)" "$T/image" "$round" "$2" || die "no write"
        { ctl pbx-a suspend-io && ctl pbx-a resume-io; } >> "$T/commands.log" 2>&1 || die "no write-back"
        keep_image
        ((round % 2)) || mark "round $round"
    done
}
# check_points: no point of the last check is lost, and all are exact
check_points() {
    local record
    points record > "$T/now"
    ! grep -vxFf "$T/now" "$T/before" || die "these points are lost"
    mv "$T/now" "$T/before"
    for record in $(< "$T/before"); do
        ctl pbx-a attach db "$T/device" --at "$record" >> "$T/commands.log" 2>&1 || die "$record is not attached"
        image_at "${record#*.}" | cmp - "$T/device" || die "$record differs"
        ctl pbx-a detach "$T/device" >> "$T/commands.log" 2>&1 || die "$record is not detached"
    done
    say "$1: $(wc -l < "$T/before") points are exact"
}
start_with() {
    bin=$1
    start pbx-a
    promote pbx-a
}
shares_data() { grep -qaP 'RPLUNDOC\x02' "$T/pbx-a/data/undo.rings"; }

bin=$old
MORE_CONFIG=$'[undo]\nsize = "16MiB"' cluster 16MiB db=1MiB
at_end "ctl pbx-a detach $T/device"
promote pbx-a
truncate -s 1M "$T/image" "$T/image.0"
mark empty
# Both rings wrap. A larger write would have two records, and could get a point in between.
overwrite 45 120
points record > "$T/before"
points seq > "$T/points"
kill9 pbx-a
if [ -n "${PACK:-}" ]; then
    while read -r seq; do image_at "$seq"; done < "$T/points" > "$T/images"
    tar -cJSf "$PACK" -C "$T" points images -C pbx-a/data meta journal sums db.img undo.rings || die "tar"
    exit
fi

start_with "$new"
overwrite 2 4
check_points "after the update"
kill9 pbx-a
start_with "$old"
overwrite 2 4
check_points "back on $commit"
kill9 pbx-a
start_with "$new"
list_steps pbx-a
(($(released_level) == $(current_level))) || take_step "feature level"
has_no_steps pbx-a
overwrite 4 4
shares_data || die "the rings share no data after replctl upgrade"
check_points "after replctl upgrade"
