"""The table of beside-drbd.sh, from what fio wrote: beside-drbd.py DIRECTORY, with a file ROUND.JOB.SYSTEM.json for each time"""

import json
import sys
from pathlib import Path
from statistics import median
from typing import NamedTuple

JOBS = {
    "durable-1": "durable write, depth 1",
    "durable-32": "durable write, depth 32",
    "long-32": "durable write, depth 32, five times as long",
    "write-1": "write, depth 1",
    "write-32": "write, depth 32",
    "read-1": "read, depth 1",
    "read-32": "read, depth 32",
}
SYSTEMS = {
    "drbd": "DRBD",
    "repld": "repld",
    "host": "repld outside of the guests",
    "disk": "the disk alone",
}


class Run(NamedTuple):
    per_second: float
    median_us: float
    p99_us: float


def read(path: Path) -> Run:
    job = json.loads(path.read_text())["jobs"][0]
    side = job["read" if job["read"]["total_ios"] else "write"]
    if job["error"] or not side["total_ios"]:
        sys.exit(f"{path.name}: fio failed, or did nothing")
    within = side["lat_ns"]["percentile"]
    return Run(side["iops"], within["50.000000"] / 1000, within["99.000000"] / 1000)


def table(directory: Path) -> None:
    print("| 4 KiB random I/O | system | per second | range | median us | p99 us | x DRBD |")
    print("|---|---|--:|--:|--:|--:|--:|")
    for job, title in JOBS.items():
        runs = {system: [read(path) for path in sorted(directory.glob(f"*.{job}.{system}.json"))] for system in SYSTEMS}
        if not runs["drbd"]:
            continue
        for system, name in SYSTEMS.items():
            speeds = [run.per_second for run in runs[system]]
            # Taken within a round: what else the machine does hardly changes it.
            ratio = median(speed / drbd.per_second for speed, drbd in zip(speeds, runs["drbd"], strict=True))
            print(
                f"| {title} | {name} | {median(speeds):.0f} | {min(speeds):.0f} to {max(speeds):.0f} "
                f"| {median(run.median_us for run in runs[system]):.0f} | {median(run.p99_us for run in runs[system]):.0f} | {ratio:.2f} |"
            )
            title = ""


def busy(directory: Path, job: str, system: str) -> float:
    """Which share of the time the first guest's processor had something to do."""
    shares = []
    for path in directory.glob(f"*.{job}.{system}.processor"):
        before, after = ([int(ticks) for ticks in line.split()[1:]] for line in path.read_text().splitlines())
        spent = [end - begin for begin, end in zip(before, after, strict=True)]
        shares.append(1 - sum(spent[3:5]) / sum(spent))  # But for idle and iowait.
    return median(shares)


def limit(directory: Path) -> str:
    shares = [f"{busy(directory, 'durable-32', system):.0%} with {SYSTEMS[system]}" for system in ("drbd", "repld", "disk")]
    return f"At depth 32, each write durable, the one processor of the guest that writes is busy for {', '.join(shares)}."


table(Path(sys.argv[1]))
if any(Path(sys.argv[1]).glob("*.durable-32.*")):
    print(f"\n{limit(Path(sys.argv[1]))}")
