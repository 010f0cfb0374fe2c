#!/usr/bin/python3
"""Plays the phones 1000 to 1019 of a stock FreeSWITCH: desk_phones.py ADDRESS STATE-FILE

Each line of the input is a command for one phone:

    NUMBER register udp|tcp|tls [CERTIFICATE]    NUMBER hold      NUMBER hang_up
    NUMBER dial DESTINATION                      NUMBER resume    NUMBER forget      NUMBER mark
    NUMBER refuse STATUS                         NUMBER garble    NUMBER ring        NUMBER filter

A phone checks requests as RFC 3261 says. It answers each call, sends a tone of its own, and never
hangs up by itself. "forget" ends a call without a message, and "mark" resets the counters. "refuse"
sets the answer to each re-INVITE. "garble" offers SRTP, and sends audio that nobody can decrypt.
After "ring", a phone answers no call. After "filter", it admits only the server's SIP port, as NAT does.
The state file has one line per phone:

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
TONES = 100
USERS = 20


def find(pattern: str, message: str) -> str:
    """Returns the pattern's first group, or an empty string."""
    return "".join(re.findall(pattern, message, re.MULTILINE)[:1]).strip()


def values(name: str, message: str) -> list[str]:
    """Returns all values of a header that is a list."""
    lines = re.findall(f"^{name}:(.*)", message, re.MULTILINE)
    return [value.strip() for line in lines for value in line.split(",")]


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
    remote_direction: str = "sendrecv"
    version: int = 0
    route: list[str] = field(default_factory=list)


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
        self.user = str(FIRST + number % USERS)
        self.name = f"<sip:{self.user}@{server}>"
        self.next_hop = server, 5060
        self.profile, self.reinvite_status = "RTP/AVP 0", 200
        self.answers, self.cancelled_response = True, ""
        self.responses: dict[tuple[str, str], str] = {}
        # The CSeq of an accepted INVITE, whether it was a re-INVITE, and the response to repeat.
        self.unacknowledged: tuple[int, bool, str] | None = None
        self.repeat_at = 0.0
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

    def refuse(self, status: str) -> None:
        """Sets the answer to each re-INVITE."""
        self.reinvite_status = int(status)

    def ring(self) -> None:
        """Lets each call ring from now on."""
        self.answers = False

    def filter(self) -> None:
        """Takes SIP over UDP only from the port to which the phone sends."""
        self.port.connect(self.next_hop)

    def garble(self) -> None:
        """Offers SRTP from now on, without encrypting."""
        self.profile = f"RTP/SAVP 0\r\na=crypto:1 AES_CM_128_HMAC_SHA1_80 inline:{secrets.token_hex(20)}"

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
        self.call, self.state, self.heard, self.unacknowledged = None, "idle", 0, None

    def send(self, message: str) -> None:
        """Sends on the newest connection, or opens one."""
        if self.transport == "udp":
            self.port.sendto(message.encode(), self.next_hop)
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

    def ending(self, call: Dialog | None, offered: str = "sendrecv") -> str:
        """Returns the last headers of a message, and the description of the call's audio."""
        contact = f"Contact: <sip:{self.number}@{self.own};transport={self.transport}>\r\n"
        if not call:
            return f"{contact}Content-Length: 0\r\n\r\n"
        sends, receives = "recv" in offered, "send" in offered and "recv" in call.direction
        direction = ["inactive", "recvonly", "sendonly", "sendrecv"][2 * sends + receives]
        call.version += 1
        body = (
            f"v=0\r\no=- 1 {call.version} IN IP4 {self.host}\r\ns=-\r\nc=IN IP4 {self.host}\r\n"
            f"t=0 0\r\nm=audio {self.media.getsockname()[1]} {self.profile}\r\na={direction}\r\n"
        )
        return f"{contact}Content-Type: application/sdp\r\nContent-Length: {len(body)}\r\n\r\n{body}"

    def compose(self, dialog: Dialog, method: str, branch: str, headers: str) -> str:
        """Returns a request. `headers` has To and CSeq."""
        headers += "".join(f"Route: {hop}\r\n" for hop in dialog.route)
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
        """Takes the server's addresses from a message. After an INVITE without an offer, the ACK has them."""
        call.target = find(r"^Contact:.*?<(.*?)>", message) or call.target
        if "\nm=audio" not in message:
            return
        call.media = find("^c=IN IP4 (.*)", message), int(find(r"^m=audio (\d+)", message))
        call.remote_direction = find("^a=(sendonly|recvonly|inactive)", message) or "sendrecv"
        self.state = "talking" if call.direction == "sendrecv" else "holding"

    def on_response(self, status: int, message: str) -> None:
        """Acknowledges a final response, and continues its transaction."""
        sequence, method = find("^CSeq:(.*)", message).split()
        branch, to = find(r";branch=(\w+)", message), find("^To:(.*)", message)
        if method == "INVITE" and self.call and self.call.call_id in message:
            if status == 200 and int(sequence) == self.call.sequence:
                if not tag(self.call.remote):
                    self.call.route = values("Record-Route", message)[::-1]
                self.call.remote = to
                self.connect_audio(self.call, message)
            headers = f"To: {to}\r\nCSeq: {sequence} ACK\r\n"
            self.send(self.compose(self.call, "ACK", branch + "a" * (status == 200), headers))
        if not self.pending or branch not in self.pending[1]:
            return
        (dialog, sent, _), self.pending = self.pending, None
        if status in (401, 407) and "Authorization" not in sent:
            realm, nonce = find('realm="(.*?)"', message), find('nonce="(.*?)"', message)
            proof = md5(md5(self.user, realm, PASSWORD), nonce, md5(method, dialog.target))
            self.request(
                dialog,
                method,
                f'{"Proxy-" * (status == 407)}Authorization: Digest username="{self.user}", '
                f'realm="{realm}", nonce="{nonce}", uri="{dialog.target}", response="{proof}"\r\n',
            )
        elif status >= 300:
            self.call, self.state = None, f"refused-{status}"
        elif method == "REGISTER":
            self.state = "idle"

    def check(self, method: str, message: str) -> int:
        """Returns the status for a request in a call. The numbers are sections of RFC 3261."""
        to, sender, call_id = (find(f"^{name}:(.*)", message) for name in ("To", "From", "Call-ID"))
        call, vias = self.call, values("Via", message)
        if not call or (call.call_id, tag(call.local), tag(call.remote)) != (call_id, tag(to), tag(sender)):
            self.ghosts += method == "INVITE"
            return 481  # 12.2.2
        # 8.1.1.7 and 18.2.1: the sender names itself and its transport, and only a receiver adds more.
        if not re.match(rf"SIP/2.0/{self.transport.upper()} {self.server}\b.*;branch=z9hG4bK", vias[-1]):
            return 400
        if re.search(";(received|rport)=", vias[0]) or len(vias) <= len(call.route):  # 12.2.1.1
            return 400
        sequence = int(find(r"^CSeq: (\d+)", message))
        if sequence <= call.remote_sequence:
            return 500  # 12.2.2
        call.remote_sequence = sequence
        if method == "INVITE" and self.pending and self.pending[1].startswith("INVITE"):
            return 491  # 14.2
        return self.reinvite_status if method == "INVITE" else 200

    def respond(self, method: str, message: str) -> str:
        """Acts on a new request, and returns the response."""
        to, sender, call_id = (find(f"^{name}:(.*)", message) for name in ("To", "From", "Call-ID"))
        sequence, is_in_call = int(find(r"^CSeq: (\d+)", message)), bool(tag(to))
        status = self.check(method, message) if is_in_call else 200
        if method == "INVITE" and not is_in_call and not self.answers:
            to, status = f"{to};tag={secrets.token_hex(4)}", 180
        elif method == "INVITE" and not is_in_call:
            to, status = f"{to};tag={secrets.token_hex(4)}", 486 if self.call else 200
            self.call = self.call or Dialog(to, sender, "", call_id, 0, sequence, route=values("Record-Route", message))
        print(f"{time.strftime('%T')} {self.number} answers {method} with {status}", file=sys.stderr)
        copied = "".join(re.findall(r"^(?:Via|Record-Route|From|Call-ID|CSeq):.*\n", message, re.MULTILINE))
        response = f"SIP/2.0 {status} Answer\r\n{copied}To: {to}\r\n"
        if self.call and (method, status) == ("INVITE", 200):
            self.connect_audio(self.call, message)
            response += self.ending(self.call, self.call.remote_direction)
            self.unacknowledged, self.repeat_at = (sequence, is_in_call, response), time.monotonic() + RETRY_SECONDS
            return response
        if status == 180:
            self.state, self.cancelled_response = "ringing", response.replace("180", "487", 1) + self.ending(None)
        if (method, self.state) == ("CANCEL", "ringing"):
            self.send(self.cancelled_response)
            self.forget()
        if (method, status) == ("BYE", 200):
            self.forget()
        return response + self.ending(None)

    def on_request(self, method: str, message: str) -> None:
        """Answers a request. One with a known branch is a retransmission, whatever else it says."""
        if method != "ACK":
            transaction = method, find(r";branch=([^;,\s]+)", message)
            if transaction not in self.responses:
                self.responses[transaction] = self.respond(method, message)
            self.send(self.responses[transaction])
        elif self.unacknowledged and self.unacknowledged[0] == int(find(r"^CSeq: (\d+)", message)):
            if self.call:
                self.connect_audio(self.call, message)
            self.reinvites += self.unacknowledged[1]
            self.unacknowledged = None

    def on_message(self, message: str) -> None:
        """Handles a SIP message."""
        first, second = message.split()[:2]
        if first != "SIP/2.0":
            self.on_request(first, message)
        elif int(second) >= 200:
            self.on_response(int(second), message)

    def on_readable(self, source: socket.socket, now: float) -> None:
        """Reads audio, a message or a new connection."""
        if source is self.media:
            audio = source.recv(2048)[12:]
            sender = (audio[0] & 0x7F) - LOUDEST
            if self.call and len(set(audio)) == 2 and 0 <= sender < TONES:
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
        """Sends the tone, and each message that lacks its answer."""
        if self.unacknowledged and now >= self.repeat_at:
            self.repeat_at = now + RETRY_SECONDS
            self.send(self.unacknowledged[2])
        if self.pending and now >= self.pending[2]:
            self.pending = *self.pending[:2], now + RETRY_SECONDS
            self.send(self.pending[1])
        if self.call and self.call.media and self.state == "talking" and "recv" in self.call.remote_direction:
            self.packets += 1
            level = LOUDEST + self.number % TONES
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
