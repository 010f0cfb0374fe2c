#!/usr/bin/python3
"""Sends SIP OPTIONS to ADDRESS until the server handles one, and prints the time of its answer."""

import socket
import sys
import time

PERIOD_SECONDS = 0.02
LIMIT_SECONDS = 300


def request(server: str, own: str) -> bytes:
    """Returns a request with a new transaction."""
    token = time.monotonic_ns()
    return (
        f"OPTIONS sip:{server} SIP/2.0\r\n"
        f"Via: SIP/2.0/UDP {own};branch=z9hG4bK{token}\r\n"
        f"From: <sip:alice@{server}>;tag={token}\r\n"
        f"To: <sip:{server}>\r\n"
        f"Call-ID: {token}\r\n"
        "CSeq: 1 OPTIONS\r\nMax-Forwards: 70\r\nContent-Length: 0\r\n\r\n"
    ).encode()


def main(server: str) -> None:
    """Accepts only answers from the server's address, as a phone behind NAT does."""
    deadline = time.monotonic() + LIMIT_SECONDS
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as phone:
        phone.connect((server, 5060))
        phone.settimeout(PERIOD_SECONDS)
        host, port = phone.getsockname()
        while time.monotonic() < deadline:
            try:
                phone.send(request(server, f"{host}:{port}"))
                # The challenge shows that Asterisk has finished its start.
                if phone.recv(4096).startswith(b"SIP/2.0 401"):
                    print(f"{time.time():.6f}")
                    return
            except OSError:
                pass
            time.sleep(PERIOD_SECONDS)
    sys.exit(f"{server} has not answered for {LIMIT_SECONDS} s")


if __name__ == "__main__":
    main(sys.argv[1])
