#!/usr/bin/python3
"""Answers each SIP request on UDP port 5090 with 200, unless the file OUTAGE exists.

carrier.py OUTAGE
"""

import contextlib
import socket
import sys
from pathlib import Path

COPIED = (b"Via:", b"From:", b"To:", b"Call-ID:", b"CSeq:", b"Contact:", b"Expires:")


def main(outage: Path) -> None:
    """Runs until it is killed."""
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("192.0.2.1", 5090))
        while True:
            request, client = server.recvfrom(9000)
            lines = [line for line in request.splitlines() if line.startswith(COPIED)]
            answer = [b"SIP/2.0 200 OK", *lines, b"Content-Length: 0", b"", b""]
            if not outage.exists():
                with contextlib.suppress(OSError):
                    server.sendto(b"\r\n".join(answer), client)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
