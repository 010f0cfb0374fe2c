#!/usr/bin/python3
"""Appends numbered blocks to a file, or checks them.

writer.py write FILE         syncs each block, and then prints its number and its seconds
writer.py check FILE COUNT   fails unless the first COUNT blocks are intact
"""

import hashlib
import itertools
import os
import sys
import time
from pathlib import Path

BLOCK_BYTES = 4096
PAUSE_SECONDS = 0.04


def block(number: int) -> bytes:
    """Returns the contents of a block."""
    return hashlib.shake_128(str(number).encode()).digest(BLOCK_BYTES)


def write(path: Path) -> None:
    """Writes until it is killed."""
    with path.open("wb", buffering=0) as file:
        os.fsync(os.open(path.parent, os.O_RDONLY))
        for number in itertools.count():
            began = time.monotonic()
            file.write(block(number))
            os.fsync(file.fileno())
            print(number, f"{time.monotonic() - began:.3f}", flush=True)
            time.sleep(PAUSE_SECONDS)


def check(path: Path, count: int) -> None:
    """Exits with the first block that is wrong."""
    with path.open("rb") as file:
        for number in range(count):
            if file.read(BLOCK_BYTES) != block(number):
                sys.exit(f"block {number} of {count} is lost")


if __name__ == "__main__":
    if sys.argv[1] == "write":
        write(Path(sys.argv[2]))
    else:
        check(Path(sys.argv[2]), int(sys.argv[3]))
