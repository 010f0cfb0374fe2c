"""Writes all that passes on the network of this namespace to a file, until it is told to end: capture.py FILE READY"""

import contextlib
import signal
import socket
import sys
import time

# What was sent before the end is still on its way for a moment, and there may always be more.
LAST_SECONDS = 0.5


def main():
    link = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.ntohs(3))
    link.setsockopt(socket.SOL_SOCKET, 33, 256 << 20)  # SO_RCVBUFFORCE
    link.settimeout(0.1)
    ends = []
    signal.signal(signal.SIGTERM, lambda *_: ends.append(time.monotonic() + LAST_SECONDS))
    with open(sys.argv[1], "wb") as file:
        open(sys.argv[2], "w").close()
        while not ends or time.monotonic() < ends[0]:
            try:
                file.write(link.recv(1 << 17))
            except TimeoutError:
                pass
        # On a busy machine, packets from before the end may still be queued.
        link.setblocking(False)
        with contextlib.suppress(BlockingIOError):
            while True:
                file.write(link.recv(1 << 17))


if __name__ == "__main__":
    main()
