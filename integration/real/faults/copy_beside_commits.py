"""The clients of limited-disk.sh: copy_beside_commits.py DATABASE-URI RECORDINGS-URI SYSFS-OF-A-DISK...

A commit is judged by the data that the disks move while it waits, because a busy machine changes its time.
"""

import os
import sys
import time
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median

import nbd  # type: ignore[import-not-found,import-untyped,unused-ignore]

MIB = 1 << 20
# The kernel's device has this many requests of this size in flight.
DEPTH, REQUEST_BYTES = 32, 128 << 10
# This is half of a write-back. A disk of 125 MB/s moves it in 60 ms.
WAITED_BYTES_MAX = 7 * MIB


def copy(uri: str) -> float:
    """Writes the whole volume, and returns the rate in MiB/s."""
    volume = nbd.NBD()
    volume.connect_uri(uri)
    piece = nbd.Buffer.from_bytearray(bytearray(os.urandom(REQUEST_BYTES)))
    offsets = deque(range(0, volume.get_size(), REQUEST_BYTES))
    sent: deque[int] = deque()
    began = time.monotonic()
    while offsets or sent:
        if offsets and len(sent) < DEPTH:
            sent.append(volume.aio_pwrite(piece, offsets.popleft()))
        elif volume.aio_command_completed(sent[0]):
            sent.popleft()
        else:
            volume.poll(-1)
    return int(volume.get_size()) / MIB / (time.monotonic() - began)


def moved_bytes(disk: str) -> int:
    fields = Path(disk, "stat").read_text().split()
    return 512 * (int(fields[2]) + int(fields[6]))


def main(database_uri: str, recordings_uri: str, *disks: str) -> int:
    database, block = nbd.NBD(), os.urandom(4096)
    database.connect_uri(database_uri)
    database.pwrite(block, 0)
    times_ms, waited_bytes = [], 0
    with ThreadPoolExecutor() as pool:
        rate = pool.submit(copy, recordings_uri)
        while not rate.done():
            before, began = {disk: moved_bytes(disk) for disk in disks}, time.monotonic()
            database.pwrite(block, 0)
            times_ms.append(1000 * (time.monotonic() - began))
            waited_bytes = max(waited_bytes, *(moved_bytes(disk) - before[disk] for disk in disks))
            time.sleep(0.01)
    print(
        f"{rate.result():.1f} MiB/s; {len(times_ms)} commits, median {median(times_ms):.0f} ms, "
        f"longest {max(times_ms):.0f} ms, behind up to {waited_bytes / MIB:.1f} MiB"
    )
    return int(waited_bytes > WAITED_BYTES_MAX)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
