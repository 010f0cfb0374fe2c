#!/usr/bin/python3
"""The medium of queued-disk.sh: shows IMAGE at the file MOUNTPOINT, with a limited bandwidth.

    queued_disk.py IMAGE MOUNTPOINT MB_PER_SECOND|cloud

Reads and writes share the bandwidth, and are served in their order. The limits of nbdkit and of
control groups count the two apart. The program speaks FUSE itself, and ends with its mount.

"cloud" is a cloud's ordinary volume: 125 MB/s, and 3,000 operations of up to 256 KiB a second.
SIGUSR1 lifts the limits, so that a test can prepare its data quickly, and SIGUSR2 restores them.
"""

import ctypes
import errno
import math
import os
import signal
import stat
import struct
import sys
import time

# The requests, from linux/fuse.h.
FORGET, GETATTR, OPEN, READ, WRITE, STATFS, RELEASE, FSYNC = 2, 3, 14, 15, 16, 17, 18, 20
INIT, INTERRUPT, BATCH_FORGET = 26, 36, 42
BIG_WRITES, MAX_PAGES = 1 << 5, 1 << 22
DIRECT_IO = 1
HEADER_BYTES = WRITE_HEADER_BYTES = 40
REQUEST_BYTES_MAX = 1 << 20

# The disk makes up for this much delay, so that a busy machine does not lower its bandwidth.
CATCH_UP_SECONDS = 0.005

CLOUD_MB_PER_SECOND, CLOUD_OPERATIONS_PER_SECOND = 125, 3000
OPERATION_BYTES_MAX = 256 << 10


class Limit:
    def __init__(self, per_second: float) -> None:
        self.per_second = per_second
        self.busy_until = 0.0

    def take(self, now: float, amount: int) -> float:
        """Returns the time at which the disk has done that much more."""
        self.busy_until = max(self.busy_until, now - CATCH_UP_SECONDS) + amount / self.per_second
        return self.busy_until


class Medium:
    def __init__(self, image: str, mb_per_second: float, operations_per_second: float) -> None:
        self.image = os.open(image, os.O_RDWR)
        self.bandwidth = Limit(mb_per_second * 1e6)
        self.operations = Limit(operations_per_second)
        self.is_limited = True

    def on_signal(self, number: int, _frame: object) -> None:
        self.is_limited = number == signal.SIGUSR2

    def take_time(self, length: int) -> None:
        if not self.is_limited:
            return
        now = time.monotonic()
        done = max(self.bandwidth.take(now, length), self.operations.take(now, math.ceil(length / OPERATION_BYTES_MAX)))
        if done > now:
            time.sleep(done - now)

    def answer(self, kind: int, body: memoryview) -> bytes:
        if kind in (READ, WRITE):
            offset, length = struct.unpack_from("8xQI", body)
            self.take_time(length)
            if kind == READ:
                return os.pread(self.image, length, offset)
            return struct.pack("I4x", os.pwrite(self.image, body[WRITE_HEADER_BYTES:], offset))
        if kind == INIT:
            pages = REQUEST_BYTES_MAX // os.sysconf("SC_PAGE_SIZE")
            return struct.pack("II4xI4xI4xH34x", 7, 31, BIG_WRITES | MAX_PAGES, REQUEST_BYTES_MAX, pages)
        if kind == GETATTR:
            valid_seconds, inode, links = 86400, 1, 1
            size = os.fstat(self.image).st_size
            return struct.pack("Q8xQQ44xII20x", valid_seconds, inode, size, stat.S_IFREG | 0o600, links)
        if kind == OPEN:
            return struct.pack("8xI4x", DIRECT_IO)
        if kind == STATFS:
            return bytes(80)
        if kind in (FSYNC, RELEASE):
            return b""
        raise OSError(errno.ENOSYS, "not supported")


def mount(mountpoint: str) -> int:
    channel = os.open("/dev/fuse", os.O_RDWR)
    options = f"fd={channel},rootmode={stat.S_IFREG:o},user_id=0,group_id=0,allow_other"
    if ctypes.CDLL(None, use_errno=True).mount(b"disk", os.fsencode(mountpoint), b"fuse", 0, options.encode()):
        sys.exit(f"cannot mount {mountpoint}: {os.strerror(ctypes.get_errno())}")
    return channel


def serve(channel: int, medium: Medium) -> None:
    request = memoryview(bytearray(REQUEST_BYTES_MAX + 4096))
    while True:
        length = os.readv(channel, [request])
        kind, number = struct.unpack_from("4xIQ", request)
        if kind in (FORGET, INTERRUPT, BATCH_FORGET):
            continue
        try:
            code, reply = 0, medium.answer(kind, request[HEADER_BYTES:length])
        except OSError as error:
            code, reply = -(error.errno or errno.EIO), b""
        os.writev(channel, [struct.pack("IiQ", 16 + len(reply), code, number), reply])


def main(image: str, mountpoint: str, limits: str) -> None:
    if limits == "cloud":
        medium = Medium(image, CLOUD_MB_PER_SECOND, CLOUD_OPERATIONS_PER_SECOND)
    else:
        medium = Medium(image, float(limits), math.inf)
    for number in (signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(number, medium.on_signal)
    try:
        serve(mount(mountpoint), medium)
    except OSError as error:
        if error.errno != errno.ENODEV:
            raise


if __name__ == "__main__":
    main(*sys.argv[1:])
