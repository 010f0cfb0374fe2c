#!/usr/bin/python3
"""Gives calls random histories, through failovers: histories.py ADDRESS SEED CALLS FAILOVERS

Prints "ready" and the number of calls before each failover, and reads a line after it.
At the end, prints one line for each call: "kept" or "LOST", and its history.
A call is kept if both phones hear each other after each failover and each step, and if the last
hang-up reaches the other phone.
"""

import itertools
import random
import re
import select
import selectors
import socket
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from urllib.parse import quote

from desk_phones import FIRST, TONES, Phone, find, md5, tag, values

TICK_SECONDS = 0.1
BOUND_SECONDS = 30
# The stock server accepts 30 new legs in a second.
STAGGER_SECONDS = 0.2
# The manual does not cover a change in the last second before a failover.
STORE_SECONDS = 1.0

Address = tuple[str, int]
Steps = Iterator[None]


class LostError(Exception):
    """A call has not done what its users expect."""


def until(what: str, holds: Callable[[], object]) -> Steps:
    """Waits for a condition."""
    deadline = time.monotonic() + BOUND_SECONDS
    while not holds():
        if time.monotonic() > deadline:
            raise LostError(what)
        yield


def pause(seconds: float) -> Steps:
    """Lets the users talk."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        yield


def address_in(uri: str) -> Address:
    """Returns the host and the port of a URI."""
    return find(r"sip:(?:[^@>]*@)?([\d.]+)", uri), int(find(r"\.\d+:(\d+)", uri) or 5060)


class Proxy:
    """A loose router that reaches only its two neighbours. It may repeat Record-Route within a call."""

    def __init__(self, inner: Address, outer: Address, repeats: bool) -> None:
        self.inner, self.outer, self.repeats = inner, outer, repeats
        self.port = socket.socket(type=socket.SOCK_DGRAM)
        self.port.bind((inner[0], 0))
        self.address: Address = self.port.getsockname()
        self.senders: dict[str, Address] = {}

    def on_readable(self, _now: float) -> None:
        """Forwards a message."""
        data, sender = self.port.recvfrom(65536)
        first, rest = data.decode().split("\r\n", 1)
        branch, own = find(r";branch=([^;,\s]+)", rest), f"{self.address[0]}:{self.address[1]}"
        if first.startswith("SIP/2.0 100"):
            return
        if first.startswith("SIP/"):
            rest = re.sub(r"(?m)^Via:.*\n", "", rest, count=1)
            self.port.sendto(f"{first}\r\n{rest}".encode(), self.senders[branch])
            return
        route, to = values("Route", rest), self.outer if sender == self.inner else self.inner
        if route:
            if address_in(route.pop(0)) != self.address:
                return
            to = address_in(route[0] if route else first)
        elif tag(find("^To:(.*)", rest)) and not first.startswith("ACK"):
            return
        branch = f"z9hG4bK{md5(own, branch)[:12]}"
        self.senders[branch] = sender
        added = f"Via: SIP/2.0/UDP {own};branch={branch}\r\n" + "".join(f"Route: {hop}\r\n" for hop in route)
        if self.repeats or not tag(find("^To:(.*)", rest)):
            added += f"Record-Route: <sip:{own};lr>\r\n"
        rest = re.sub(r"(?m)^Route:.*\n", "", rest)
        if {sender, to} <= {self.inner, self.outer, self.address}:
            self.port.sendto(f"{first}\r\n{added}{rest}".encode(), to)


class Office:
    """All phones and proxies."""

    def __init__(self, server: str) -> None:
        self.server, self.selector = server, selectors.DefaultSelector()
        self.phones: list[Phone] = []

    def add_phone(self, proxies: list[bool]) -> tuple[Phone, int]:
        """Returns a phone that does not register, and the port at which the server reaches it."""
        phone = Phone(FIRST + len(self.phones), self.server, "udp")
        phone.pending = None
        self.phones.append(phone)
        for source in phone.port, phone.media:
            self.selector.register(source, selectors.EVENT_READ, partial(phone.on_readable, source))
        chain, entry = [], phone.port.getsockname()
        for repeats in proxies:
            chain.append(Proxy(entry, phone.next_hop, repeats))
            entry = chain[-1].address
            self.selector.register(chain[-1].port, selectors.EVENT_READ, chain[-1].on_readable)
        for inner, outer in itertools.pairwise(chain):
            inner.outer = outer.address
        if chain:
            phone.next_hop = chain[0].address
            phone.port.connect(phone.next_hop)
        return phone, entry[1]

    def run(self, tasks: list[Steps]) -> None:
        """Serves the sockets until all tasks have ended."""
        while tasks := [task for task in tasks if next(task, True) is None]:
            for phone in self.phones:
                phone.tick(time.monotonic())
            due = time.monotonic() + TICK_SECONDS
            while (now := time.monotonic()) < due:
                for key, _ in self.selector.select(due - now):
                    key.data(now)


class Call:
    """A conversation, whose phones change with each transfer."""

    def __init__(self, office: Office, seed: str) -> None:
        self.office, self.random = office, random.Random(seed)
        self.media = self.random.choice(["relayed", "relayed", "bypass", "released"])
        self.history, self.fault = [self.media], ""
        self.ends: list[Phone] = []

    def add_phone(self) -> tuple[Phone, str]:
        """Returns a new phone, and its number."""
        proxies = [self.random.random() < 0.5 for _ in range(self.random.choice([0, 0, 1, 2]))]
        # The manual lists the other order as a limit: only the proxy next to the server repeats.
        proxies.sort(reverse=True)
        if self.media != "relayed" and len(proxies) > 1:
            # Even without a failover, the server would send the ACK of a forwarded re-INVITE astray.
            proxies = [False, False]
        phone, port = self.office.add_phone(proxies)
        self.history.append(f"{phone.number}" + "".join("/proxy" + "-repeats" * repeats for repeats in proxies))
        return phone, f"{self.media}-port-{port}"

    def talk(self, ends: list[Phone]) -> Steps:
        """Waits for new audio in both directions, and for the end of all transactions."""
        yield from pause(STORE_SECONDS)
        since = time.monotonic()

        def hears(phone: Phone, other: Phone) -> bool:
            is_busy = phone.pending or phone.unacknowledged
            return not is_busy and phone.heard_at > since and phone.heard == FIRST + other.number % TONES

        yield from until("no audio", lambda: hears(*ends) and hears(*ends[::-1]))

    def connect(self, ends: list[Phone]) -> Steps:
        """Lets a new phone call another one, and puts both into `ends`."""
        (caller, _), (called, number) = self.add_phone(), self.add_phone()
        if caller.next_hop[0] == caller.server and self.random.random() < 0.3:
            caller.own = "192.168.77.5:5060"
            self.history.append("nat")
        ends += caller, called
        caller.dial(number)
        yield from self.talk(ends)
        if self.media == "released":
            yield from until("not released", lambda: all(phone.reinvites for phone in ends))
            yield from self.talk(ends)

    def hold(self, phone: Phone) -> Steps:
        """Begins a hold."""
        phone.hold()
        yield from until("no hold", lambda: phone.state == "holding")
        yield from pause(STORE_SECONDS)

    def transfer(self, side: int, is_attended: bool) -> Steps:
        """Replaces one phone. An attended transfer uses a further phone as the second line."""
        phone, lines = self.ends[side], list[Phone]()
        if is_attended:
            yield from self.hold(phone)
            yield from self.connect(lines)
            second, target = lines[0].call, lines[1]
            assert second
            replaces = quote(f"{second.call_id};to-tag={tag(second.remote)};from-tag={tag(second.local)}")
            uri = f"sip:other@{phone.server}?Replaces={replaces}"
        else:
            target, number = self.add_phone()
            uri = f"sip:{number}@{phone.server}"
        if phone.call:
            phone.request(phone.call, "REFER", f"Refer-To: <{uri}>\r\nReferred-By: {phone.name}\r\n")
        self.ends[side] = target
        yield from self.talk(self.ends)
        for line in phone, *lines[:1]:
            line.hang_up()

    def live(self) -> Steps:
        """Takes some random steps, and may end on hold."""
        if not self.ends:
            yield from self.connect(self.ends)
        steps = ["hold", "hold", "timer-invite", "timer-update"]
        steps += ["transfer-blind", "transfer-attended"] * (self.media == "relayed")
        for step in self.random.choices(steps, k=self.random.randrange(3)):
            side = self.random.randrange(2)
            phone = self.ends[side]
            self.history.append(f"{step}:{'ab'[side]}")
            if step == "hold":
                yield from self.hold(phone)
                phone.resume()
            elif step.startswith("transfer"):
                yield from self.transfer(side, step == "transfer-attended")
            elif phone.call:
                timer = f"Supported: timer\r\nSession-Expires: 600;refresher={self.random.choice(['uac', 'uas'])}\r\n"
                phone.request(phone.call, step.removeprefix("timer-").upper(), timer)
            yield from self.talk(self.ends)
        if self.random.random() < 0.15:
            side = self.random.randrange(2)
            self.history.append(f"waiting:{'ab'[side]}")
            yield from self.hold(self.ends[side])
        for phone in self.ends:
            phone.mark()

    def come_back(self) -> Steps:
        """Checks the call after a failover."""
        self.history.append("FAILOVER")
        yield from until("no new INVITE", lambda: all(phone.reinvites for phone in self.ends))
        for phone in self.ends:
            if phone.state == "holding":
                phone.resume()
        yield from self.talk(self.ends)

    def end(self) -> Steps:
        """Hangs up one side."""
        if not all(phone.call for phone in self.ends):
            raise LostError("ended early")
        self.random.choice(self.ends).hang_up()
        yield from until("no hang-up", lambda: not any(phone.call for phone in self.ends))

    def attempt(self, steps: Steps, delay_seconds: float = 0) -> Steps:
        """Takes the steps unless the call is lost."""
        try:
            if not self.fault:
                yield from pause(delay_seconds)
                yield from steps
        except LostError as error:
            self.fault = f"({error}: {', '.join(phone.describe(time.monotonic()).strip() for phone in self.ends)})"
            print("LOST", *self.history, self.fault, file=sys.stderr)
            for phone in self.ends:
                phone.hang_up()


def failover(calls: list[Call]) -> Steps:
    """Waits while the caller of this program causes a failover."""
    yield from pause(STORE_SECONDS)
    print("ready", sum(not call.fault for call in calls), flush=True)
    while not select.select([sys.stdin], [], [], 0)[0]:
        yield
    input()


def main(server: str, seed: str, count: int, failovers: int) -> None:
    """Runs all calls side by side."""
    office = Office(server)
    calls = [Call(office, f"{seed} {index}") for index in range(count)]
    for _ in range(failovers):
        office.run([call.attempt(call.live(), index * STAGGER_SECONDS) for index, call in enumerate(calls)])
        office.run([failover(calls)])
        office.run([call.attempt(call.come_back()) for call in calls])
    office.run([call.attempt(call.end()) for call in calls])
    for call in calls:
        print("LOST" if call.fault else "kept", *call.history, call.fault)


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], int(sys.argv[3]), int(sys.argv[4]))
