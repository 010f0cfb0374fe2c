#!/usr/bin/python3
"""Plays the phones 1000 to 1019 of a stock FreeSWITCH: desk_phones.py ADDRESS STATE-FILE

Each line of the input is a command for one phone:

    NUMBER register udp|tcp|tls [CERTIFICATE]    NUMBER hold      NUMBER hang_up
    NUMBER dial DESTINATION                      NUMBER resume    NUMBER forget      NUMBER mark

A phone answers each call, sends a tone of its own, and never hangs up by itself. "forget" ends
a call without a message, and "mark" resets the counters. The state file has one line per phone:

    NUMBER STATE HEARD-PHONE LONGEST-SILENCE-SECONDS RE-INVITES INVITES-OF-ENDED-CALLS
"""

import hashlib
import os
import re
import secrets
import select
import socket
import ssl
import struct
import sys
import time
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

PASSWORD = "test-secret"
FIRST = 1000
TICK_SECONDS = 0.02
RETRY_SECONDS = 0.5
SAMPLES = 160
LOUDEST = 16


def find(pattern: str, message: str) -> str:
    """Returns the pattern's first group, or an empty string."""
    return "".join(re.findall(pattern, message, re.MULTILINE)[:1]).strip()


def tag(party: str) -> str:
    """Returns the tag in a From or To header."""
    return find(r";tag=([^;>]*)", party)


def md5(*parts: str) -> str:
    """Returns a hash for digest authentication."""
    return hashlib.md5(":".join(parts).encode()).hexdigest()


@dataclass
class Dialog:
    """A call or a registration."""

    local: str
    remote: str
    target: str
    call_id: str = field(default_factory=lambda: secrets.token_hex(8))
    sequence: int = 0
    remote_sequence: int = 0
    media: tuple[str, int] | None = None
    direction: str = "sendrecv"


class Phone:
    """A phone with one line. It also accepts connections, but for TLS only with a certificate."""

    def __init__(self, number: int, server: str, transport: str, certificate: str = "") -> None:
        self.number, self.server, self.transport = number, server, transport
        self.media = socket.socket(type=socket.SOCK_DGRAM)
        self.media.connect((server, 5060))
        self.host = self.media.getsockname()[0]
        self.media = socket.socket(type=socket.SOCK_DGRAM)
        self.media.bind((self.host, 0))
        self.port = socket.socket(type=socket.SOCK_DGRAM if transport == "udp" else socket.SOCK_STREAM)
        self.port.bind((self.host, 0))
        self.streams: dict[socket.socket, str] = {}
        if certificate:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(certificate)
            self.port = context.wrap_socket(self.port, server_side=True)
        if transport != "udp":
            self.port.listen()
            self.send("")
        contact = next(iter(self.streams)) if transport == "tls" and not certificate else self.port
        self.own = f"{self.host}:{contact.getsockname()[1]}"
        self.name = f"<sip:{number}@{server}>"
        self.state = "unregistered"
        self.call: Dialog | None = None
        self.pending: tuple[Dialog, str, float] | None = None
        self.packets = self.heard = 0
        self.heard_at = 0.0
        self.mark()
        self.request(Dialog(f"{self.name};tag=1", self.name, f"sip:{server}"), "REGISTER")

    def mark(self) -> None:
        """Resets the counters."""
        self.silence_seconds, self.reinvites, self.ghosts = 0.0, 0, 0

    def dial(self, destination: str) -> None:
        """Begins a call."""
        uri = f"sip:{destination}@{self.server}"
        self.call = Dialog(f"{self.name};tag={secrets.token_hex(4)}", f"<{uri}>", uri)
        self.state = "dialling"
        self.request(self.call, "INVITE")

    def hold(self, direction: str = "sendonly") -> None:
        """Offers another direction of the audio."""
        if self.call:
            self.call.direction = direction
            self.request(self.call, "INVITE")

    def resume(self) -> None:
        """Ends a hold."""
        self.hold("sendrecv")

    def hang_up(self) -> None:
        """Ends the call."""
        if self.call:
            self.request(self.call, "BYE")
        self.forget()

    def forget(self) -> None:
        """Drops the call's state."""
        self.call, self.state, self.heard = None, "idle", 0

    def send(self, message: str) -> None:
        """Sends on the newest connection, or opens one."""
        if self.transport == "udp":
            self.port.sendto(message.encode(), (self.server, 5060))
            return
        if not self.streams:
            stream = socket.create_connection((self.server, 5060 + (self.transport == "tls")), 2)
            if self.transport == "tls":
                context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
                context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
                stream = context.wrap_socket(stream)
            stream.setblocking(False)
            self.streams[stream] = ""
        list(self.streams)[-1].sendall(message.encode())

    def ending(self, call: Dialog | None) -> str:
        """Returns the last headers of a message, and the description of the call's audio."""
        contact = f"Contact: <sip:{self.number}@{self.own};transport={self.transport}>\r\n"
        if not call:
            return f"{contact}Content-Length: 0\r\n\r\n"
        body = (
            f"v=0\r\no=- 1 {call.sequence} IN IP4 {self.host}\r\ns=-\r\nc=IN IP4 {self.host}\r\n"
            f"t=0 0\r\nm=audio {self.media.getsockname()[1]} RTP/AVP 0\r\na={call.direction}\r\n"
        )
        return f"{contact}Content-Type: application/sdp\r\nContent-Length: {len(body)}\r\n\r\n{body}"

    def compose(self, dialog: Dialog, method: str, branch: str, headers: str) -> str:
        """Returns a request. `headers` has To and CSeq."""
        return (
            f"{method} {dialog.target} SIP/2.0\r\n"
            f"Via: SIP/2.0/{self.transport.upper()} {self.own};rport;branch={branch}\r\n"
            f"From: {dialog.local}\r\nCall-ID: {dialog.call_id}\r\nMax-Forwards: 70\r\n{headers}"
        ) + self.ending(dialog if method == "INVITE" else None)

    def request(self, dialog: Dialog, method: str, more: str = "") -> None:
        """Begins a transaction, which the next tick sends."""
        dialog.sequence += 1
        headers = f"To: {dialog.remote}\r\nCSeq: {dialog.sequence} {method}\r\n{more}"
        if method == "REGISTER":
            headers += "Expires: 3600\r\n"
        self.pending = dialog, self.compose(dialog, method, f"z9hG4bK{secrets.token_hex(8)}", headers), 0

    def connect_audio(self, call: Dialog, message: str) -> None:
        """Takes the server's addresses from an offer or an answer."""
        call.target = find(r"^Contact:.*?<(.*?)>", message) or call.target
        call.media = find("^c=IN IP4 (.*)", message), int(find(r"^m=audio (\d+)", message))
        self.state = "talking" if call.direction == "sendrecv" else "holding"

    def on_response(self, status: int, message: str) -> None:
        """Acknowledges a final response, and continues its transaction."""
        sequence, method = find("^CSeq:(.*)", message).split()
        branch, to = find(r";branch=(\w+)", message), find("^To:(.*)", message)
        if method == "INVITE" and self.call and self.call.call_id in message:
            if status == 200:
                self.call.remote = to
                self.connect_audio(self.call, message)
            headers = f"To: {to}\r\nCSeq: {sequence} ACK\r\n"
            self.send(self.compose(self.call, "ACK", branch + "a" * (status == 200), headers))
        if not self.pending or branch not in self.pending[1]:
            return
        (dialog, sent, _), self.pending = self.pending, None
        if status in (401, 407) and "Authorization" not in sent:
            realm, nonce = find('realm="(.*?)"', message), find('nonce="(.*?)"', message)
            proof = md5(md5(str(self.number), realm, PASSWORD), nonce, md5(method, dialog.target))
            self.request(
                dialog,
                method,
                f'{"Proxy-" * (status == 407)}Authorization: Digest username="{self.number}", '
                f'realm="{realm}", nonce="{nonce}", uri="{dialog.target}", response="{proof}"\r\n',
            )
        elif status != 200:
            self.call, self.state = None, f"refused-{status}"
        elif method == "REGISTER":
            self.state = "idle"

    def on_request(self, method: str, message: str) -> None:
        """Answers a request. One within a call must have both tags, and be in order."""
        to, sender, call_id = (find(f"^{name}:(.*)", message) for name in ("To", "From", "Call-ID"))
        sequence, status = int(find(r"^CSeq: (\d+)", message)), 200
        if method == "INVITE" and not tag(to):
            self.call = self.call or Dialog(f"{to};tag={secrets.token_hex(4)}", sender, "", call_id, 0, sequence)
            to = self.call.local
        call = self.call
        if not tag(to):
            pass
        elif not call or (call.call_id, tag(call.local), tag(call.remote)) != (call_id, tag(to), tag(sender)):
            status = 481
            self.ghosts += method == "INVITE"
        elif sequence < call.remote_sequence:
            status = 500
        elif method == "BYE":
            self.forget()
        elif method == "INVITE":
            self.reinvites += sequence > call.remote_sequence
            call.remote_sequence = sequence
            self.connect_audio(call, message)
        copied = "".join(re.findall(r"^(?:Via|From|Call-ID|CSeq):.*\n", message, re.MULTILINE))
        ending = self.ending(call if (method, status) == ("INVITE", 200) else None)
        print(f"{time.strftime('%T')} {self.number} answers {method} with {status}", flush=True)
        self.send(f"SIP/2.0 {status} Answer\r\n{copied}To: {to}\r\n{ending}")

    def on_message(self, message: str) -> None:
        """Handles a SIP message."""
        first, second = message.split()[:2]
        if first not in ("SIP/2.0", "ACK"):
            self.on_request(first, message)
        elif first == "SIP/2.0" and int(second) >= 200:
            self.on_response(int(second), message)

    def on_readable(self, source: socket.socket, now: float) -> None:
        """Reads audio, a message or a new connection."""
        if source is self.media:
            audio = source.recv(2048)[12:]
            sender = (audio[0] & 0x7F) - LOUDEST
            if self.call and len(set(audio)) == 2 and 0 <= sender < 20:
                if self.heard:
                    self.silence_seconds = max(self.silence_seconds, now - self.heard_at)
                self.heard, self.heard_at = FIRST + sender, now
        elif self.transport == "udp":
            self.on_message(source.recv(65536).decode())
        elif source is self.port:
            stream = source.accept()[0]
            stream.setblocking(False)
            self.streams[stream] = ""
        else:
            self.read_stream(source)

    def read_stream(self, stream: socket.socket) -> None:
        """Handles the complete messages of a connection."""
        data = b""
        with suppress(ConnectionError, ssl.SSLEOFError):
            data = stream.recv(65536)
        text = self.streams.pop(stream) + data.decode()
        while data:
            text = self.streams[stream] = text.lstrip()
            head, gap, _ = text.partition("\r\n\r\n")
            length = len(head + gap) + int(find(r"^Content-Length: (\d+)", head) or 0)
            if not gap or len(text) < length:
                return
            self.on_message(text[:length])
            text = text[length:]

    def tick(self, now: float) -> None:
        """Sends the tone, and an unanswered request."""
        if self.pending and now >= self.pending[2]:
            self.pending = *self.pending[:2], now + RETRY_SECONDS
            self.send(self.pending[1])
        if self.call and self.call.media and self.state == "talking":
            self.packets += 1
            level = LOUDEST + self.number - FIRST
            header = struct.pack("!BBHII", 0x80, 0, self.packets % 2**16, self.packets * SAMPLES, self.number)
            self.media.sendto(header + bytes([level] * 8 + [level | 0x80] * 8) * 10, self.call.media)

    def describe(self, now: float) -> str:
        """Returns the line for the state file."""
        heard = self.heard if now - self.heard_at < RETRY_SECONDS else 0
        return f"{self.number} {self.state} {heard} {self.silence_seconds:.2f} {self.reinvites} {self.ghosts}\n"


def main(server: str, state: Path) -> None:
    """Runs until the process is killed. The last line of the state counts the commands."""
    phones: dict[str, Phone] = {}
    due, ticks, commands = time.monotonic(), 0, 0
    while True:
        sockets = {
            source.fileno(): (phone, source)
            for phone in phones.values()
            for source in (phone.media, phone.port, *phone.streams)
        }
        time.sleep(max(0.0, due - time.monotonic()))
        now = time.monotonic()
        due, ticks = max(due + TICK_SECONDS, now), ticks + 1
        # A second round keeps a backlog of audio from lasting.
        for _ in range(2):
            for descriptor in select.select(list(sockets), [], [], 0)[0]:
                phone, source = sockets[descriptor]
                with suppress(OSError, KeyError):
                    phone.on_readable(source, now)
        for line in os.read(0, 65536).decode().splitlines() if select.select([0], [], [], 0)[0] else []:
            number, verb, *arguments = line.split()
            commands += 1
            if verb == "register":
                phones[number] = Phone(int(number), server, *arguments)
            else:
                getattr(phones[number], verb)(*arguments)
        for phone in phones.values():
            with suppress(OSError):
                phone.tick(now)
        if ticks % 5 == 0:
            draft = state.with_suffix(".new")
            draft.write_text("".join(p.describe(now) for p in phones.values()) + f"commands {commands}\n")
            draft.replace(state)


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
