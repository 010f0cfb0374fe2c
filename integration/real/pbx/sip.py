"""Scripted phones for sip.sh. The argument is the directory that holds kamailio.cfg."""

import hashlib
import os
import re
import signal
import socket
import subprocess
import sys
import time
import unittest
from pathlib import Path

PLACE = Path(sys.argv.pop(1))
PROXY = ("127.0.0.1", 5060)
ROUTE = "<sip:127.0.0.1;lr>"
BOUND_SECONDS = 30


def wait_for(what, condition):
    end = time.monotonic() + BOUND_SECONDS
    while not (result := condition()):
        assert time.monotonic() < end, f"timed out: {what}"
        time.sleep(0.05)
    return result


def md5(text):
    return hashlib.md5(text.encode("latin-1")).hexdigest()


def header(message, name):
    return re.search(f"\r\n{name}: *(.*?)\r\n", message)[1]


def records(call_id):
    query = f"select caller || ' ' || callee from acc_cdrs where callid = $${call_id}$$ order by id"
    psql = ["psql", "-XAt", "-U", "kamailio", "kamailio", "-c", query]
    return subprocess.check_output(psql, text=True).splitlines()


class Kamailio:
    def start(self):
        control = PLACE / "control"
        command = ["kamailio", "-DD", "-E", "-Y", PLACE, "-f", PLACE / "kamailio.cfg"]
        for name, value in [
            ("DOMAIN", "pbx.example"),
            ("ADDRESS", PROXY[0]),
            ("CONTROL", f"unix:{control}"),
        ]:
            command += ["-A", f'{name}="{value}"']
        with open(PLACE / "kamailio.log", "a") as log:
            self.process = subprocess.Popen(
                command, stdout=log, stderr=log, start_new_session=True
            )
        wait_for("Kamailio starts", self.answers)

    def answers(self):
        assert self.process.poll() is None, "Kamailio does not start"
        probe = Phone("probe")
        with probe.socket:
            probe.socket.settimeout(0.1)
            probe.request("OPTIONS", "sip:pbx.example", {"Call-ID": "probe"})
            try:
                return probe.final_code() == 200
            except TimeoutError:
                return False

    def kill(self):
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
        wait_for("Kamailio's port is free", self.port_is_free)

    @staticmethod
    def port_is_free():
        with socket.socket(type=socket.SOCK_DGRAM) as probe:
            try:
                probe.bind(PROXY)
            except OSError:
                return False
        return True


class Phone:
    """Messages are Latin-1 strings, so that a test can send any byte."""

    def __init__(self, name):
        self.name, self.sequence = name, 0
        self.socket = socket.socket(type=socket.SOCK_DGRAM)
        self.socket.bind(("127.0.0.1", 0))
        self.socket.settimeout(BOUND_SECONDS)
        self.address = f"127.0.0.1:{self.socket.getsockname()[1]}"
        self.uri = f"sip:{name}@{self.address}"
        self.received = []

    def send(self, first_line, headers):
        lines = [first_line, *headers, "Content-Length: 0", "", ""]
        self.socket.sendto("\r\n".join(lines).encode("latin-1"), PROXY)

    def receive(self, pattern):
        while True:
            self.received.append(self.socket.recv(65535).decode("latin-1"))
            if re.match(pattern, self.received[-1], re.DOTALL):
                return self.received[-1]

    def request(self, method, uri, headers):
        self.sequence += method != "ACK"
        self.branch = f"z9hG4bK{os.urandom(8).hex()}"
        defaults = {
            "Via": f"SIP/2.0/UDP {self.address};branch={self.branch}",
            "Max-Forwards": "70",
            "From": f"<sip:{self.name}@pbx.example>;tag=from",
            "To": f"<{uri}>",
            "CSeq": f"{self.sequence} {method}",
            "Contact": f"<{self.uri}>",
        }
        lines = [
            f"{name}: {value}" for name, value in (defaults | headers).items() if value
        ]
        self.send(f"{method} {uri} SIP/2.0", lines)

    def final_reply(self):
        return self.receive(f"SIP/2.0 [2-6].*{self.branch}")

    def final_code(self):
        return int(self.final_reply().split()[1])

    def authenticated(self, method, uri, headers):
        self.request(method, uri, headers)
        nonce = re.search('nonce="(.*?)"', self.final_reply())[1]
        secret = md5(f"{self.name}:pbx.example:secret")
        response = md5(f"{secret}:{nonce}:{md5(f'{method}:{uri}')}")
        digest = f'Digest username="{self.name}", realm="pbx.example", nonce="{nonce}", uri="{uri}", response="{response}"'
        name = "Authorization" if method == "REGISTER" else "Proxy-Authorization"
        self.request(method, uri, headers | {name: digest})

    def register(self):
        headers = {"To": f"<sip:{self.name}@pbx.example>", "Call-ID": self.name}
        self.authenticated("REGISTER", "sip:pbx.example", headers)
        assert self.final_code() == 200

    def next_request(self, method, call_id):
        return self.receive(f"{method} .*Call-ID: {re.escape(call_id)}\r\n")

    def answer(self, request, tag=None):
        copied = [
            line
            for line in request.split("\r\n")
            if re.match("Via|Record-Route|From|Call-ID|CSeq", line)
        ]
        to = header(request, "To")
        to = to if ";tag=" in to else f"{to};tag={tag or self.name}"
        self.send("SIP/2.0 200 OK", [*copied, f"To: {to}", f"Contact: <{self.uri}>"])


class Call:
    """An answered call from alice."""

    def __init__(self, callee, call_id, user=None, headers=None, rejected_tag=None):
        self.callee, self.call_id = callee, call_id
        alice.authenticated(
            "INVITE",
            f"sip:{user or callee.name}@pbx.example",
            {"Call-ID": call_id} | (headers or {}),
        )
        invite = callee.next_request("INVITE", call_id)
        if rejected_tag:
            callee.answer(invite, rejected_tag)
        callee.answer(invite)
        reply = alice.final_reply()
        self.headers = {name: header(reply, name) for name in ["From", "To", "Call-ID"]}
        self.headers["Route"] = header(reply, "Record-Route")
        alice.request("ACK", callee.uri, self.headers)
        callee.next_request("ACK", call_id)

    def ask(self, method, headers=None):
        alice.request(method, self.callee.uri, self.headers | (headers or {}))
        self.callee.answer(self.callee.next_request(method, self.call_id))
        assert alice.final_code() == 200


class Rules(unittest.TestCase):
    def assert_records(self, call_id, expected):
        wait_for(
            f"the record of {call_id}", lambda: len(records(call_id)) >= len(expected)
        )
        self.assertEqual(records(call_id), expected)

    def assert_not_relayed(self, method, headers):
        """The proxy answers 481. It answers no ACK, so a later request shows what bob got."""
        before = len(bob.received)
        alice.request(method, bob.uri, headers | {"Subject": "forged"})
        if method != "ACK":
            self.assertEqual(alice.final_code(), 481)
        Call(bob, os.urandom(8).hex()).ask("BYE")
        self.assertEqual(
            [message for message in bob.received[before:] if "forged" in message], []
        )

    def test_the_record_names_the_accounts_whatever_the_headers_say(self):
        variants = [
            ("bob", {"To": "<sip:carol@pbx.example>"}),
            ("bob", {"To": f"<sip:{'b' * 70}@pbx.example>"}),
            ("bob", {"To": "<sip:pbx.example>"}),
            ("bob", {"To": "<sip:m\xc3\xbcller@pbx.example>"}),
            ("bob", {"From": '"carol \xff" <sip:alice@elsewhere.example>;tag=1'}),
            ("BOB", {}),
            ("%62ob", {}),
        ]
        for number, (user, headers) in enumerate(variants):
            call_id = f"names-{number}'\\@[::1]"
            Call(bob, call_id, user, headers).ask("BYE")
            self.assert_records(call_id, ["alice bob"])

    def test_a_caller_cannot_use_another_account_in_from(self):
        alice.authenticated(
            "INVITE",
            "sip:bob@pbx.example",
            {"Call-ID": "from", "From": "<sip:carol@pbx.example>;tag=1"},
        )
        self.assertEqual(alice.final_code(), 407)

    def test_a_call_that_the_database_cannot_store_is_refused(self):
        long = "x" * 256
        variants = [
            {"Call-ID": long},
            {"Call-ID": "/" * 80},
            {"Call-ID": "latin-\xe9"},
            {"Call-ID": "nul-\0-\xff"},
            {"To": f"<sip:{long}@pbx.example>"},
            {"To": "<sip:bob@pbx.example;x=\xff>"},
            {"From": f"<sip:alice@pbx.example;x={long}>;tag=1"},
            {"From": f"<sip:alice@pbx.example>;tag={long}"},
            {"From": "<sip:alice@pbx.example>"},
            {"Contact": f"<{alice.uri};x={long}>"},
            {"Contact": None},
            {"CSeq": f"{'0' * 30}1 INVITE"},
            {
                "Record-Route": f"<sip:127.0.0.1;lr;x={long}>\r\nRecord-Route: <sip:127.0.0.1;lr;y={long}>"
            },
        ]
        requests = [("sip:bob@pbx.example", headers) for headers in variants]
        requests.append(
            (f"sip:bob@pbx.example;x={long}", {"To": "<sip:bob@pbx.example>"})
        )
        for number, (uri, headers) in enumerate(requests):
            alice.authenticated(
                "INVITE", uri, {"Call-ID": f"refused-{number}"} | headers
            )
            self.assertEqual(
                alice.receive(f"SIP/2.0 .*{alice.branch}").split()[1], "400", headers
            )

    def test_a_second_call_with_the_same_call_id_has_its_own_record(self):
        first, second = Call(bob, "twice"), Call(carol, "twice")
        first.ask("BYE")
        self.assert_records("twice", ["alice bob"])
        second.ask("BYE")
        self.assert_records("twice", ["alice bob", "alice carol"])

    def test_a_bye_without_the_route_parameters_is_recorded(self):
        Call(bob, "bare-route").ask("BYE", {"Route": ROUTE})
        self.assert_records("bare-route", ["alice bob"])

    def test_only_requests_of_a_known_call_are_relayed(self):
        unknown = {
            "Call-ID": "unknown",
            "To": "<sip:bob@pbx.example>;tag=1",
            "Route": ROUTE,
        }
        for method in ["INVITE", "MESSAGE", "BYE", "ACK"]:
            self.assert_not_relayed(method, unknown)
        call = Call(bob, "known")
        self.assert_not_relayed("INFO", call.headers | {"Call-ID": "other"})
        self.assert_not_relayed("INFO", call.headers | {"To": unknown["To"]})
        self.assert_not_relayed(
            "BYE", call.headers | {"Route": "<sip:127.0.0.1;lr;did=broken>"}
        )
        call.ask("INFO")
        call.ask("BYE")
        self.assert_not_relayed("INVITE", call.headers)
        self.assert_records("known", ["alice bob"])

    def test_a_call_is_known_and_recorded_after_a_crash(self):
        call = Call(
            bob,
            "crash",
            headers={"To": "<sip:carol@pbx.example>"},
            rejected_tag="t" * 200,
        )
        kamailio.kill()
        kamailio.start()
        call.ask("INFO")
        call.ask("BYE")
        self.assert_records("crash", ["alice bob"])


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(130))
    kamailio = Kamailio()
    alice, bob, carol = Phone("alice"), Phone("bob"), Phone("carol")
    kamailio.start()
    try:
        bob.register()
        carol.register()
        unittest.main(failfast=True)
    finally:
        kamailio.kill()
