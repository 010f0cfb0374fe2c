#!/bin/bash
# Tests QEMU's tools: converts, compares, maps and benchmarks images, and sends unusual requests
# with qemu-io.
. "$(dirname "$0")/../lib.sh"
need qemu-img qemu-io
scratch

cluster 192MiB db=64MiB recordings=32MiB
promote pbx-a
db=$(uri pbx-a db)

# Create a sparse image with small extents of data in many places.
truncate -s 64M "$T/image"
for at in 0 1 7 4096 4097 9000 16000; do
    head -c $((at % 5 * 30000 + 1000)) /dev/urandom | dd of="$T/image" bs=4096 seek="$at" conv=notrunc status=none
done
qemu-img convert -n -W -m 8 -f raw -O raw "$T/image" "$db" || die "qemu-img convert in"
qemu-img compare -f raw -F raw "$T/image" "$db" > "$T/out.log" || die "qemu-img compare: $(cat "$T/out.log")"
# The map must cover the image, report only zeroes as zero, and report less than 2 MiB as data.
qemu-img map --output=json -f raw "$db" | /usr/bin/python3 -c '
import json, sys
image, at, data = open(sys.argv[1], "rb").read(), 0, 0
for e in json.load(sys.stdin):
    assert e["start"] == at, e
    part = image[at : at + e["length"]]
    if e["zero"]: assert not any(part), e
    else: assert e["data"]; data += len(part)
    at += e["length"]
assert at == len(image) and data < 2 << 20, (at, data)' "$T/image" || die "qemu-img map: $(qemu-img map -f raw "$db")"
qemu-img convert -m 8 -W -f raw -O raw "$db" "$T/back" || die "qemu-img convert out"
cmp "$T/image" "$T/back" || die "what came back differs"
[ "$(stat -c %b "$T/back")" -lt 16384 ] || die "the copy is not sparse: $(stat -c %b "$T/back") blocks"
# Convert to qcow2, which must not store the holes.
qemu-img convert -f raw -O qcow2 "$db" "$T/back.qcow2" || die "qemu-img convert to qcow2"
qemu-img compare -f qcow2 -F raw "$T/back.qcow2" "$db" > "$T/out.log" || die "qemu-img compare: $(cat "$T/out.log")"
[ "$(stat -c %s "$T/back.qcow2")" -lt $((8 << 20)) ] || die "holes were copied to the qcow2 file"
say "an image in and out, holes stay holes"

for job in "-c 2000 -d 32 -s 4k -w" "-c 400 -d 8 -s 64k -w --flush-interval=16" "-c 2000 -d 32 -s 4k" "-c 50 -d 4 -s 2M"; do
    # shellcheck disable=SC2086
    qemu-img bench $job -f raw "$(uri pbx-a recordings)" > "$T/out.log" 2>&1 || die "qemu-img bench $job: $(cat "$T/out.log")"
done
qemu-io -f raw -c 'write -P 0xab 1000 3000' -c 'read -P 0xab 1000 3000' -c 'write -z 64k 64k' -c 'read -P 0 64k 64k' \
    -c 'write -f -P 1 4k 4k' -c 'write -z -u 1M 1M' -c 'read -P 0 1M 1M' -c 'write -z -n 2M 1M' -c 'discard 3M 1M' -c 'read -P 0 3M 1M' \
    -c 'aio_write -P 7 8M 1M' -c 'aio_write -P 8 9M 1M' -c 'aio_read 8M 64k' -c aio_flush -c flush -c 'read -P 7 8M 1M' -c 'read -P 8 9M 1M' \
    -c 'write -P 9 16777215 2' -c 'read -P 9 16777215 2' -c 'map' -c 'write -P 5 31M 1M' -c 'read -P 5 31M 1M' \
    "$(uri pbx-a recordings)" > "$T/out.log" 2>&1 || die "qemu-io: $(cat "$T/out.log")"
grep -q 'Pattern verification failed' "$T/out.log" && die "qemu-io: $(cat "$T/out.log")"
qemu-io -f raw -c 'read 32M 4k' "$(uri pbx-a recordings)" > "$T/out.log" 2>&1 && die "qemu-io read past the end"
say "benches, and requests of all kinds"

stop_cleanly pbx-a
say "stores are equal"
