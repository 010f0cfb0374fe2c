#!/usr/bin/python3
"""A cloud for the machines of cloud-site.sh: the calls of EC2 and Hetzner that move an address.

It runs in the switch's network namespace, and translates each host's private address to its public
one without any state. The Elastic IP replaces that public address. Files in DIRECTORY are faults:

    down            each call gets 503
    slow            each call takes 6 s; a change applies before its answer, which is then lost
    throttle        two of a host's three calls are refused
    expired-HOST    the host's key is refused
    read-only-HOST  the host may change nothing
    hold-HOST       the host's changes are accepted, and carried out when the file is removed

The files elastic, private and floating there name the owner of each address, and may be edited.
"""

import json
import re
import subprocess
import sys
import threading
import time
from collections import Counter
from contextlib import suppress
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingTCPServer
from urllib.parse import parse_qsl

HOSTS = {"pbx-a": 1, "pbx-b": 2}
ELASTIC, PRIVATE, FLOATING = "198.51.100.10", "10.1.1.100", "198.51.100.20"
INTERNET = "203.0.113.0/24"
SLOW_SECONDS = 6
LAG_SECONDS = 1
STATE = Path(sys.argv[1])
calls: Counter[str] = Counter()


class RefusedError(Exception):
    """The HTTP status, EC2's code and Hetzner's code of a refusal."""


def has(fault: str) -> bool:
    """Returns whether the fault is switched on."""
    return (STATE / fault).exists()


def owner(address: str) -> int | None:
    """Returns the number of the host that has the address."""
    return HOSTS.get((STATE / address).read_text().strip())


def translate() -> None:
    """Keeps the switch's rules in line with the owner of the Elastic IP."""
    applied = ""
    while True:
        holder = owner("elastic")
        pairs = [(f"10.1.{n}.10", ELASTIC if n == holder else f"198.51.100.1{n}") for n in (1, 2)]
        rules = f"ip saddr {INTERNET} ip daddr 10.1.0.0/16 drop\n" + "".join(
            f"ip daddr {public} ip daddr set {own}\n"
            f"ip saddr {own} ip daddr {INTERNET} ip saddr set {public}\n"
            for own, public in pairs
        )
        if rules != applied:
            table = (
                "table ip cloud\ndelete table ip cloud\ntable ip cloud {\n"
                f"chain passing {{ type filter hook prerouting priority raw\n{rules}}}\n"
                f"chain own {{ type route hook output priority raw\n{rules}}}\n}}\n"
            )
            subprocess.run(["nft", "-f", "-"], input=table.encode(), check=True, timeout=60)
            applied = rules
        time.sleep(0.1)


def assign(address: str, number: int, caller: str) -> None:
    """Accepts a change, and carries it out later. The last one wins."""
    name = list(HOSTS)[number - 1]

    def carry_out() -> None:
        time.sleep(LAG_SECONDS)
        while has(f"hold-{caller}"):
            time.sleep(0.1)
        draft = STATE / f"draft-{threading.get_ident()}"
        draft.write_text(name + "\n")
        draft.replace(STATE / address)
        print(f"{time.strftime('%T')} routed {address} to {name}", flush=True)

    print(f"{time.strftime('%T')} accepted {address} for {name}", flush=True)
    threading.Thread(target=carry_out, daemon=True).start()


def admit(caller: str, *, changes: bool) -> None:
    """Applies the faults to a call."""
    calls[caller] += 1
    if has("down"):
        raise RefusedError(503, "Unavailable", "service_error")
    if caller not in HOSTS or has(f"expired-{caller}"):
        raise RefusedError(401, "AuthFailure", "unauthorized")
    if has("throttle") and calls[caller] % 3:
        raise RefusedError(429, "RequestLimitExceeded", "rate_limit_exceeded")
    if changes and has(f"read-only-{caller}"):
        raise RefusedError(403, "UnauthorizedOperation", "token_readonly")


def interface(number: int | None) -> str:
    """Returns the element with a host's interface."""
    return f"<networkInterfaceId>eni-{number}</networkInterfaceId>" if number else ""


def ec2(caller: str, form: dict[str, str]) -> str:
    """Returns the contents of EC2's answer."""
    admit(caller, changes=not form["Action"].startswith("Describe"))
    match form:
        case {"DryRun": "true"}:
            raise RefusedError(412, "DryRunOperation", "")
        case {"Action": "DescribeAddresses", "PublicIp.1": ip} if ip == ELASTIC:
            item = f"<allocationId>eipalloc-1</allocationId>{interface(owner('elastic'))}"
            return f"<addressesSet><item>{item}</item></addressesSet>"
        case {"Action": "DescribeNetworkInterfaces"}:
            filters = {(v, form[k[:-4] + "Value.1"]) for k, v in form.items() if k[-4:] == "Name"}
            items = ""
            for n in HOSTS.values():
                traits = {("mac-address", f"02:00:00:00:01:0{n}"), ("subnet-id", "subnet-1")}
                if owner("private") == n:
                    traits.add(("addresses.private-ip-address", PRIVATE))
                if filters <= traits:
                    items += f"<item>{interface(n)}<subnetId>subnet-1</subnetId></item>"
            return f"<networkInterfaceSet>{items}</networkInterfaceSet>"
        case {"AllocationId": "eipalloc-1", "AllowReassociation": "true"}:
            assign("elastic", int(form["NetworkInterfaceId"][4:]), caller)
        case {"PrivateIpAddress.1": ip, "AllowReassignment": "true"} if ip == PRIVATE:
            assign("private", int(form["NetworkInterfaceId"][4:]), caller)
        case _:
            raise RefusedError(400, "InvalidAddress.NotFound", "")
    return "<return>true</return>"


def hetzner(caller: str, method: str, path: str, body: str) -> object:
    """Returns Hetzner's answer."""
    admit(caller, changes=method != "GET")
    floating = {"id": 7, "ip": FLOATING, "type": "ipv4", "server": owner("floating")}
    action = {"id": 9, "status": "success", "progress": 100}
    servers = [
        {"id": n, "name": f"server-{n}", "public_net": {"ipv4": {"id": n, "ip": f"10.1.{n}.10"}}}
        for n in HOSTS.values()
    ]
    match path.partition("?")[0].split("/")[2:]:
        case ["servers"]:
            return {"servers": servers}
        case ["servers", "1" | "2" as number]:
            return {"server": servers[int(number) - 1]}
        case ["floating_ips"] | ["floating_ips", "7"]:
            return {"floating_ips": [floating], "floating_ip": floating}
        case ["floating_ips", "7", "actions", "assign"]:
            assign("floating", json.loads(body)["server"], caller)
            return {"action": action}
        case ["actions", *_]:
            return {"action": action, "actions": [action]}
    raise RefusedError(404, "", "not_found")


class Api(BaseHTTPRequestHandler):
    """Both APIs. A host's dummy key contains its name."""

    def answer(self) -> None:
        """Answers one call."""
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        caller = "".join(re.findall("dummy-(pbx-.)", self.headers.get("Authorization", "")))
        is_hetzner, status = self.path.startswith("/v1/"), 200
        try:
            if is_hetzner:
                text = json.dumps(hetzner(caller, self.command, self.path, body))
            else:
                text = f"<Response>{ec2(caller, dict(parse_qsl(body)))}</Response>"
        except RefusedError as refusal:
            status, code, word = refusal.args
            error = f"<Error><Code>{code}</Code><Message>The test refuses.</Message></Error>"
            text = f"<Response><Errors>{error}</Errors></Response>"
            if is_hetzner:
                text = json.dumps({"error": {"code": word, "message": "the test refuses"}})
        print(time.strftime("%T"), caller, status, self.command, self.path, body, flush=True)
        if has("slow"):
            time.sleep(SLOW_SECONDS)
        # The caller may have been killed.
        with suppress(OSError):
            self.send_response_only(status)
            self.send_header("Content-Type", "application/json" if is_hetzner else "text/xml")
            self.end_headers()
            self.wfile.write(text.encode())

    do_GET = do_POST = do_PUT = answer


if __name__ == "__main__":
    # This address exists only in the switch's namespace, so the rules are set nowhere else.
    server = ThreadingTCPServer(("203.0.113.1", 8080), Api)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    translate()
