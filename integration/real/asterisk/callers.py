#!/usr/bin/python3
"""Phones for the tests of planned stops.

callers.py random ADDRESS SEED   makes calls with gaps between them. For each it prints "kept" or
                                 "ended", and the times of its answer and of its last audio
callers.py direct ADDRESS        holds a call to Bob, who echoes it. Prints like held_call.py, and
                                 "direct" once the audio no longer goes to the server
"""

import random
import re
import select
import socket
import sys
import threading
import time

from held_call import Call, Phone, find

CALL_SECONDS = (1.0, 6.0)
GAP_SECONDS = (0.1, 2.5)
BOB_PORT = 5072


def accept(request: str, sip: socket.socket, media: socket.socket) -> bytes:
    """Returns the response 200, which names the socket for the audio."""
    (host, port), media_port = sip.getsockname(), media.getsockname()[1]
    copied = "".join(re.findall(r"^(?:Via|From|Call-ID|CSeq):.*\n", request, re.MULTILINE))
    to = find("^To:(.*)", request)
    body = (
        f"v=0\r\no=phone 1 2 IN IP4 {host}\r\ns=-\r\nc=IN IP4 {host}\r\n"
        f"t=0 0\r\nm=audio {media_port} RTP/AVP 0\r\n"
    )
    return (
        f"SIP/2.0 200 OK\r\n{copied}To: {to}{'' if 'tag=' in to else ';tag=1'}\r\n"
        f"Contact: <sip:{host}:{port}>\r\nContent-Type: application/sdp\r\n"
        f"Content-Length: {len(body)}\r\n\r\n{body}"
    ).encode()


def run_bob(host: str) -> None:
    """Accepts every request, and echoes the audio."""
    sip, media = socket.socket(type=socket.SOCK_DGRAM), socket.socket(type=socket.SOCK_DGRAM)
    sip.bind((host, BOB_PORT))
    media.bind((host, 0))
    while True:
        for ready in select.select([sip, media], [], [])[0]:
            data, sender = ready.recvfrom(65536)
            if ready is media:
                media.sendto(data, sender)
            elif not data.startswith(b"ACK"):
                sip.sendto(accept(data.decode(), sip, media), sender)


class DirectPhone(Phone):
    """Sends its audio wherever the server asks."""

    def __init__(self, server: str) -> None:
        super().__init__(server, follows_sdp=True)
        self.uri = f"sip:103@{server}"
        threading.Thread(target=run_bob, args=self.sip.getsockname()[:1], daemon=True).start()

    def on_message(self, message: str) -> None:
        if not message.startswith("INVITE"):
            super().on_message(message)
        elif find("^Call-ID:(.*)", message) == self.call.token:
            self.media_host = find(r"^c=IN IP4 (\S+)", message)
            self.call.media_port = int(find(r"^m=audio (\d+)", message))
            self.sip.send(accept(message, self.sip, self.media))
            if self.media_host != self.server:
                print("direct", flush=True)

    def request(self, method: str, sequence: int, to: str, body: str = "") -> None:
        # OPTIONS would end a direct call that a real phone keeps, so it is sent only while
        # the audio goes through the server.
        if method != "OPTIONS" or self.media_host == self.server:
            super().request(method, sequence, to, body)


class RandomPhone(Phone):
    """Hangs up, and dials again, after random times."""

    def __init__(self, server: str, seed: int) -> None:
        super().__init__(server)
        self.random = random.Random(seed)
        self.answered_at = self.change_at = 0.0

    def finish(self, result: str) -> None:
        """Reports an answered call, and begins a gap."""
        now = time.monotonic()
        if self.answered_at:
            unix = time.time() - now
            print(result, unix + self.answered_at, unix + self.audio_at, flush=True)
        self.call, self.answered_at = Call(), 0.0
        self.change_at = now + self.random.uniform(*GAP_SECONDS)

    def end(self, reason: str) -> None:
        self.finish("ended")

    def on_audio(self, now: float) -> None:
        self.audio_at = now

    def on_message(self, message: str) -> None:
        if self.call.token in message and re.match(r"(?s)SIP/2.0 200.*CSeq: \d+ BYE", message):
            self.finish("kept")
        super().on_message(message)

    def tick(self, now: float) -> None:
        if self.call.media_port and not self.answered_at:
            self.answered_at, self.change_at = now, now + self.random.uniform(*CALL_SECONDS)
        if self.answered_at and now >= self.change_at:
            self.request("BYE", self.call.sequence + 1, self.call.to)
        elif self.answered_at or now >= self.change_at:
            super().tick(now)


if __name__ == "__main__":
    mode, address = sys.argv[1:3]
    (DirectPhone(address) if mode == "direct" else RandomPhone(address, int(sys.argv[3]))).run()
