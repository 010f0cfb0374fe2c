#!/usr/bin/python3
"""The writer of mount.sh: syncs every write, and checks afterwards what was acknowledged.

    write DIR LOG STOP   writes until the file STOP exists; LOG gets the time of each sync
    verify DIR LOG       checks the files in DIR against LOG
    pauses LOG LOSSES    prints the longest pause for each line of LOSSES

A line of LOSSES is "BEGIN END OUTAGE WHAT". BEGIN and END are seconds since the boot, as in
/proc/uptime. OUTAGE is "-" if the server was away for all of that time.
"""

import mmap
import os
import sys
import time
from itertools import pairwise
from pathlib import Path

BLOCK = 4096


def block(number: int) -> bytes:
    return b"%015d\n" % number * (BLOCK // 16)


def synced(log: str) -> list[float]:
    return [float(line) for line in Path(log).read_text().split()]


def write(directory: str, log: str, stop: str) -> None:
    """Appends to one file, which changes metadata, and overwrites the single block of another."""
    appended = os.open(f"{directory}/appended", os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
    latest = os.open(f"{directory}/latest", os.O_RDWR | os.O_CREAT | os.O_DIRECT)
    aligned = mmap.mmap(-1, BLOCK)
    number = 0
    with open(log, "w", buffering=1) as times:
        while not os.path.exists(stop):
            # A write of an earlier connection that landed late would show here.
            aligned[:] = bytes(BLOCK)
            os.preadv(latest, [aligned], 0)
            if number and aligned[:] != block(number - 1):
                sys.exit(f"the overwritten block is not version {number - 1}")
            aligned[:] = block(number)
            os.pwrite(latest, aligned, 0)
            os.write(appended, aligned)
            os.fsync(appended)
            print(f"{time.clock_gettime(time.CLOCK_BOOTTIME):.3f}", file=times)
            number += 1
            time.sleep(0.02)


def verify(directory: str, log: str) -> None:
    count = len(synced(log))
    if Path(directory, "appended").read_bytes() != b"".join(map(block, range(count))):
        sys.exit(f"the file is not the {count} blocks that were acknowledged")
    if Path(directory, "latest").read_bytes() != block(count - 1):
        sys.exit("the overwritten block is not the last version")
    print(count)


def pauses(log: str, losses: str) -> None:
    gaps = list(pairwise(synced(log)))
    for line in Path(losses).read_text().splitlines():
        first, second, away, what = line.split(" ", 3)
        begin, end = float(first), float(second)
        pause = max(after - before for before, after in gaps if after > begin and before < end)
        outage = end - begin if away == "-" else float(away)
        print(f"outage {outage:.1f} s, pause {pause:.1f} s: {what}")


match sys.argv[1:]:
    case ["write", directory, log, stop]:
        write(directory, log, stop)
    case ["verify", directory, log]:
        verify(directory, log)
    case ["pauses", log, losses]:
        pauses(log, losses)
    case _:
        sys.exit(__doc__)
