#!/usr/bin/python3
"""Holds a call to the echo of the server ADDRESS, and dials again whenever the server ends it.

With --follow-sdp after ADDRESS, the audio goes to the address in the server's answer.
The phone never hangs up, however long the silence. It prints these lines:

    audio SECONDS   echo has arrived; SECONDS is the longest gap since the previous such line
    ended REASON    the server has hung up, or no longer has the call
"""

import hashlib
import re
import secrets
import select
import socket
import struct
import sys
import time
from contextlib import suppress
from dataclasses import dataclass, field

PACKET_SECONDS = 0.02
PACKET_SAMPLES = 160
RETRY_SECONDS = 0.2
REPORT_SECONDS = 0.5


def find(pattern: str, message: str) -> str:
    """Returns the pattern's group in the message, or an empty string."""
    match = re.search(pattern, message, re.MULTILINE)
    return match[1].strip() if match else ""


def digest(*parts: str) -> str:
    """Returns a hash of SIP's digest authentication."""
    return hashlib.md5(":".join(parts).encode()).hexdigest()


@dataclass
class Call:
    """One dialog. The server has answered once `media_port` is set."""

    token: str = field(default_factory=lambda: secrets.token_hex(8))
    sequence: int = 1
    authorization: str = ""
    to: str = ""
    media_port: int = 0


class Phone:
    """Alice's phone."""

    transport = "UDP"
    label = "held"

    def __init__(self, server: str, *, follows_sdp: bool = False) -> None:
        self.server = self.media_host = server
        self.follows_sdp = follows_sdp
        self.uri = f"sip:700@{server}"
        self.sip = socket.socket(type=socket.SOCK_DGRAM)
        self.sip.connect((server, 5060))
        self.sip.setblocking(False)
        self.media = socket.socket(type=socket.SOCK_DGRAM)
        self.media.bind((self.sip.getsockname()[0], 0))
        self.media.setblocking(False)
        self.call = Call()
        self.packets = 0
        self.longest_gap_seconds = 0.0
        self.audio_at = self.reported_at = self.asked_at = time.monotonic()

    def request(self, method: str, sequence: int, to: str, body: str = "") -> None:
        """Sends a request. The same arguments make it a retransmission."""
        host, port = self.sip.getsockname()
        call = self.call
        branch = f"z9hG4bK{call.token}-{sequence}-{call.media_port}"
        content_type = "Content-Type: application/sdp\r\n" if body else ""
        self.sip.send(
            f"{method} {self.uri} SIP/2.0\r\n"
            f"Via: SIP/2.0/{self.transport} {host}:{port};branch={branch}\r\n"
            f'From: "{self.label}" <sip:alice@{self.server}>;tag={call.token}\r\n'
            f"To: {to}\r\nCall-ID: {call.token}\r\nCSeq: {sequence} {method}\r\n"
            f"Contact: <sip:alice@{host}:{port}>\r\nMax-Forwards: 70\r\n"
            f"{call.authorization}{content_type}"
            f"Content-Length: {len(body)}\r\n\r\n{body}".encode()
        )

    def invite(self) -> None:
        """Dials the echo."""
        host, port = self.media.getsockname()
        offer = (
            f"v=0\r\no=alice 1 1 IN IP4 {host}\r\ns=-\r\nc=IN IP4 {host}\r\n"
            f"t=0 0\r\nm=audio {port} RTP/AVP 0\r\n"
        )
        self.request("INVITE", self.call.sequence, f"<{self.uri}>", offer)

    def authorize(self, challenge: str) -> None:
        """Repeats the INVITE with Alice's password."""
        realm, nonce = find('realm="(.*?)"', challenge), find('nonce="(.*?)"', challenge)
        response = digest(digest("alice", realm, "secret"), nonce, digest("INVITE", self.uri))
        self.call.authorization = (
            f'Authorization: Digest username="alice", realm="{realm}", nonce="{nonce}", '
            f'uri="{self.uri}", response="{response}"\r\n'
        )
        self.call.sequence += 1
        self.invite()

    def end(self, reason: str) -> None:
        """Reports the end of an answered call, and prepares the next one."""
        if self.call.media_port:
            print("ended", reason, flush=True)
        self.call = Call()

    def on_message(self, message: str) -> None:
        """Handles a SIP message from the server."""
        call = self.call
        if find("^Call-ID:(.*)", message) != call.token:
            return
        status = int(find(r"\ASIP/2.0 (\d+)", message) or 0)
        invite = int(find(r"^CSeq: (\d+) INVITE", message) or 0)
        to = find("^To:(.*)", message)
        if message.startswith("BYE"):
            self.end("the server has hung up")
            self.sip.send(("SIP/2.0 200 OK\r\n" + message.partition("\r\n")[2]).encode())
        elif status == 481:
            self.end("the server no longer has the call")
        elif invite and status == 200:
            call.to, call.media_port = to, int(find(r"^m=audio (\d+)", message))
            if self.follows_sdp:
                self.media_host = find("^c=IN IP4 (.*)", message)
            self.request("ACK", invite, to)
        elif invite == call.sequence and status > 200 and not call.media_port:
            self.request("ACK", invite, to)
            if status == 401 and not call.authorization:
                self.authorize(message)
            else:
                self.call = Call()

    def on_audio(self, now: float) -> None:
        """Measures the gap before a packet of the echo."""
        self.longest_gap_seconds = max(self.longest_gap_seconds, now - self.audio_at)
        self.audio_at = now
        if now - self.reported_at >= REPORT_SECONDS:
            print(f"audio {self.longest_gap_seconds:.2f}", flush=True)
            self.longest_gap_seconds, self.reported_at = 0.0, now

    def tick(self, now: float) -> None:
        """Sends audio. During a silence, also dials or asks whether the call still exists."""
        call = self.call
        if now - max(self.audio_at, self.asked_at) >= RETRY_SECONDS:
            self.asked_at = now
            if call.media_port:
                call.sequence += 1
                self.request("OPTIONS", call.sequence, call.to)
            else:
                self.invite()
        if call.media_port:
            self.packets += 1
            samples = self.packets * PACKET_SAMPLES
            header = struct.pack("!BBHII", 0x80, 0, self.packets % 2**16, samples % 2**32, 1)
            speech = secrets.token_bytes(PACKET_SAMPLES)
            self.media.sendto(header + speech, (self.media_host, call.media_port))

    def run(self) -> None:
        """Runs until the process is killed."""
        due = time.monotonic()
        while True:
            wait_seconds = max(0.0, due - time.monotonic())
            ready = select.select([self.sip, self.media], [], [], wait_seconds)[0]
            now = time.monotonic()
            # ICMP errors and full queues are a normal part of an outage.
            with suppress(OSError):
                if self.sip in ready:
                    self.on_message(self.sip.recv(65536).decode())
                if self.media in ready and self.media.recvfrom(2048)[1][1] == self.call.media_port:
                    self.on_audio(now)
                if now >= due:
                    due = max(due + PACKET_SECONDS, now)
                    self.tick(now)


if __name__ == "__main__":
    Phone(sys.argv[1], follows_sdp="--follow-sdp" in sys.argv).run()
