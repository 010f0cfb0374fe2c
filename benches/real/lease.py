"""Watches the phone system of lease.sh, and sums up the record.

lease.py watch SECONDS ADDRESS PRIMARY LOG...   prints the record: lines of a time, a kind and a text
lease.py report DIRECTORY                       sums up record.txt and SIPp's traces
"""

import contextlib
import os
import select
import socket
import statistics
import sys
import time
from collections import defaultdict
from itertools import pairwise
from pathlib import Path

PROBE_SECONDS = 0.1
# A phone repeats its request after this time, so a longer silence is an interruption.
SILENCE_SECONDS = 0.5
LOADS = ("load average", "cpu pressure in %", "io pressure in %")
# The times and texts of each kind of line.
Record = dict[str, list[tuple[float, str]]]


def note(kind: str, text: object = "") -> None:
    print(f"{time.time():.3f}\t{kind}\t{text}")


def options(phone: socket.socket, number: int) -> bytes:
    host, port = phone.getsockname()
    lines = [
        "OPTIONS sip:pbx.example SIP/2.0",
        f"Via: SIP/2.0/UDP {host}:{port};branch=z9hG4bK{number}",
        "From: <sip:probe@pbx.example>;tag=probe",
        "To: <sip:pbx.example>",
        f"Call-ID: probe-{number}",
        "CSeq: 1 OPTIONS",
        "Max-Forwards: 70",
        "Content-Length: 0",
    ]
    return "\r\n".join([*lines, "", ""]).encode()


def note_load() -> None:
    """Notes the load average, and the share of the last 10 s in which a task had to wait."""
    note("load average", f"{os.getloadavg()[0]:.2f}")
    for resource in ("cpu", "io"):
        # A kernel can be built or booted without pressure information.
        with contextlib.suppress(OSError):
            average = Path("/proc/pressure", resource).read_text().split()[1]
            note(f"{resource} pressure in %", average.removeprefix("avg10="))


def watch(seconds: float, address: str, serving: str, logs: list[Path]) -> None:
    """Probes the SIP server, and gives each new line of the logs a time and its host's name."""
    phone = socket.socket(type=socket.SOCK_DGRAM)
    phone.connect((address, 5060))
    offsets = {log: log.stat().st_size for log in logs}
    note("begin", serving)
    end, number = time.monotonic() + seconds, 0
    while (began := time.monotonic()) < end:
        if number % 10 == 0:
            note_load()
        number += 1
        for log, offset in offsets.items():
            if log.stat().st_size > offset:
                for line in log.read_bytes()[offset:].split(b"\n")[:-1]:
                    offsets[log] += len(line) + 1
                    note("log", f"{log.parts[-4]}: {line.decode(errors='replace')}")
        # During an outage, ICMP errors fail both calls.
        with contextlib.suppress(OSError):
            phone.send(options(phone, number))
        while (left := began + PROBE_SECONDS - time.monotonic()) > 0:
            with contextlib.suppress(OSError):
                if select.select([phone], [], [], left)[0] and phone.recv(4096).startswith(b"SIP/2.0 200 "):
                    note("answer")
        # A late watcher shows that the machine stalled, and not only the product.
        if -left > PROBE_SECONDS / 2:
            note("stall", f"{-left:.3f}")
    note("end")


def answered(trace: Path, method: str) -> int:
    """Counts the Call-IDs in a trace of SIPp whose request with this method got a 200."""
    rows = (line.split("\t") for line in trace.read_text(errors="replace").splitlines())
    return len({row[4] for row in rows if len(row) > 6 and method in row[5] and " 200 " in row[6]})


def explain(record: Record, since: float, until: float) -> None:
    """Prints an interruption with the load, the stalls and the product's messages around it."""
    begin = record["begin"][0][0]
    print(f"at {since - begin:.1f} s, no answer for {until - since:.2f} s")
    for kind in (*LOADS, "stall"):
        if values := [float(text) for at, text in record[kind] if since - 3 < at < until + 1]:
            print(f"  {kind}: {max(values)}")
    for at, text in record["log"]:
        if since - 3 < at < until and any(mark in text for mark in ("replctl: ", " WARN ", " ERROR ")):
            print(f"  {at - begin:.1f} {text}")


def report(directory: Path) -> None:
    record: Record = defaultdict(list)
    for line in (directory / "record.txt").read_text().splitlines():
        when, kind, text = line.split("\t", 2)
        record[kind].append((float(when), text))

    def hosts_that_logged(words: str) -> list[str]:
        return [text.split(":")[0] for _, text in record["log"] if words in text]

    times = [at for kind in ("begin", "answer", "end") for at, _ in record[kind]]
    gaps = [(since, until) for since, until in pairwise(times) if until - since > SILENCE_SECONDS]
    for gap in gaps:
        explain(record, *gap)
    serving = [record["begin"][0][1], *hosts_that_logged("virtual address added")]
    moves = sum(before != after for before, after in pairwise(serving))
    results = {
        "seconds": round(times[-1] - times[0]),
        "registrations": answered(directory / "phones.txt", "REGISTER"),
        "complete calls": answered(directory / "caller.txt", "BYE"),
        "false failovers": moves,
        "restarts on the same host": len(serving) - 1 - moves,
        "stops for a lost lease or role": len(hosts_that_logged("the lease was not renewed")),
        "demotions for a slow disk": len(hosts_that_logged("for this node's disks: demoting")),
        "interruptions": len(gaps),
        "seconds in interruptions": round(sum(until - since for since, until in gaps), 1),
        "longest silence in s": round(max(until - since for since, until in pairwise(times)), 2),
        "longest stall of the watcher in s": max((float(text) for _, text in record["stall"]), default=0),
    }
    for name, value in results.items():
        print(f"{name}: {value}")
    for kind in LOADS:
        if values := [float(text) for _, text in record[kind]]:
            print(f"{kind}: mean {statistics.mean(values):.1f}, highest {max(values):.1f}")


def main() -> None:
    match sys.argv[1:]:
        case ["watch", seconds, address, serving, *logs]:
            watch(float(seconds), address, serving, [Path(log) for log in logs])
        case ["report", directory]:
            report(Path(directory))
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
