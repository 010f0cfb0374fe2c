#!/usr/bin/python3 -B
"""Calls the echo over TLS, and hangs up once it has audio: tls_call.py ADDRESS CERTIFICATE LABEL.

The server must present the certificate in that PEM file.
"""

import select
import socket
import ssl
import sys
import time
from pathlib import Path

from held_call import PACKET_SECONDS, Phone, find

LIMIT_SECONDS = 30


class TlsPhone(Phone):
    """Alice's phone, with one TLS connection instead of UDP."""

    transport = "TLS"

    def __init__(self, server: str, label: str) -> None:
        super().__init__(server)
        self.label = label
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        self.sip = context.wrap_socket(socket.create_connection((server, 5061), LIMIT_SECONDS))
        self.certificate = self.sip.getpeercert(binary_form=True)
        self.stream = self.sip.makefile(newline="")

    def receive(self) -> str:
        """Returns the server's next message."""
        head = ""
        while not head.endswith("\r\n\r\n"):
            head += self.stream.readline() or sys.exit("the server has closed the connection")
        return head + self.stream.read(int(find("^Content-Length:(.*)", head) or 0))

    def call_once(self) -> None:
        """Makes the call."""
        self.invite()
        while not self.call.media_port:
            self.on_message(self.receive())
        end = time.monotonic() + LIMIT_SECONDS
        while not select.select([self.media], [], [], PACKET_SECONDS)[0]:
            if time.monotonic() > end:
                sys.exit("the call has no audio")
            self.tick(time.monotonic())
        self.request("BYE", self.call.sequence + 1, self.call.to)
        while not find(r"^CSeq: \d+ (BYE)", self.receive()):
            pass


if __name__ == "__main__":
    phone = TlsPhone(sys.argv[1], sys.argv[3])
    expected = ssl.PEM_cert_to_DER_cert(Path(sys.argv[2]).read_text())
    if phone.certificate != expected:
        sys.exit("the server presents another certificate")
    phone.call_once()
