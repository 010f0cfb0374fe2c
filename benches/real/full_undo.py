"""Builds an undo file with a full hourly ring, for point-cost.sh, and prints its number of chunks.

    full_undo.py SMALL TARGET GIB office|bulk

SMALL is a node's own file with the mark "old", which becomes the oldest point. Only the indexes are
written, because an attach reads no saved data. docs/internals/format.md has the layout.

office: chunks of 8 to 104 blocks in scattered runs of 8, and a point every 160 MiB.
bulk:   one copy over all data, in write-backs of 128 MiB, without a further point.
"""

import os
import random
import struct
import sys
import zlib
from collections.abc import Iterator
from pathlib import Path

BLOCK = 4096
TABLE_BLOCKS = 4096
MIB = 256
# blkid reads both ends of the volume, so no entry names those.
FIRST, END = 1024 * MIB, 99 * 1024 * MIB
ENTRY = struct.Struct("<QHHI")


def seal(structure: bytearray) -> int:
    structure[12:16] = bytes(4)
    checksum = zlib.crc32(structure)
    struct.pack_into("<I", structure, 12, checksum)
    return checksum


def office() -> Iterator[list[int]]:
    rng = random.Random(1)
    while True:
        starts = sorted(rng.randrange(FIRST, END, 8) for _ in range(rng.randint(1, 13)))
        yield [start + n for start in starts for n in range(8)]


def bulk() -> Iterator[list[int]]:
    for window in range(FIRST, END, 128 * MIB):
        end = window + 128 * MIB
        for start in range(window, end, 252):
            yield list(range(start, min(start + 252, end)))


def main(small: bytes, target: int, blocks: int, is_bulk: bool) -> None:
    headers = (small[at : at + BLOCK] for at in (0, 2 * BLOCK))
    header = bytearray(max(headers, key=lambda copy: int.from_bytes(copy[16:24], "little")))
    at = small.index(b"\x03old") - 256
    point = bytearray(small[at : at + 512])
    rings = 4 + 2 * TABLE_BLOCKS
    start = rings + (blocks - rings) // 8
    head = chain = points = chunks = 0
    for saved in bulk() if is_bulk else office():
        if start + head + 1 + len(saved) > blocks:
            break
        if points == 0 or (not is_bulk and head >= points * 160 * MIB):
            struct.pack_into("<QQI", point, 24, points, head, chain)
            seal(point)
            os.pwrite(target, point, (4 + TABLE_BLOCKS) * BLOCK + 512 * points)
            point[256:260] = bytes(4)
            points += 1
        fields = (b"RPLUNDOC", 1, len(saved), header[24:32], head, point[56:64], chain)
        entries = b"".join([ENTRY.pack(block, 0, 1, 2) for block in saved])
        index = bytearray(struct.pack("<8sHH4x8sQ8sI20x", *fields) + entries).ljust(BLOCK, b"\0")
        chain = seal(index)
        os.pwrite(target, index, (start + head) * BLOCK)
        head += 1 + len(saved)
        chunks += 1
    struct.pack_into("<Q", header, 48, blocks * BLOCK)
    struct.pack_into("<64x6QI", header, 128, 0, points, 0, head, 0, 0, chain)
    seal(header)
    os.pwrite(target, header * 4, 0)
    os.ftruncate(target, blocks * BLOCK)
    os.fsync(target)
    print(chunks)


if __name__ == "__main__":
    source, path, gib, pattern = sys.argv[1:]
    with Path(path).open("wb") as file:
        main(Path(source).read_bytes(), file.fileno(), int(gib) * 1024 * MIB, pattern == "bulk")
