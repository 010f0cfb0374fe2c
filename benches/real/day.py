"""The table of a phone system's day, from fio's results.

    day.py DIRECTORY

The directory has a file ROUND.SITUATION.SYSTEM.LINK.json for each run. A file with the suffix
.bytes beside it has the bytes and the milliseconds of background work that fio did not do itself.
"""

import json
import sys
from pathlib import Path
from statistics import median
from typing import NamedTuple

SITUATIONS = {
    "alone": "nothing",
    "calls": "100 calls",
    "copy": "a copy",
    "shared": "a copy on the same volume",
    "day": "100 calls and a copy",
    "zeroing": "zeroing",
    "verify": "a verification",
    "catch-up": "a node that catches up",
    "resync": "a resync",
    "copy-alone": "(the copy alone)",
}
SYSTEMS = {"repld": "repld"}
LINKS = {"1gbit": "1 Gbit/s", "unshaped": "unshaped"}
MIB = 1 << 20


class Run(NamedTuple):
    """The figures of one run. A run without commits or without background work has None there."""

    median_ms: float | None
    p99_ms: float | None
    longest_ms: float | None
    mib_per_second: float | None


def read(path: Path) -> Run:
    """Reads one result of fio."""
    text = path.read_text()
    # fio's NBD engine prints lines before the JSON.
    jobs = {job["jobname"]: job for job in json.loads(text[text.index("{") :])["jobs"]}
    if any(job["error"] for job in jobs.values()):
        sys.exit(f"{path.name}: fio has failed")
    rate = jobs["copy"]["write"]["bw_bytes"] / MIB if "copy" in jobs else None
    if (background := path.with_suffix(".bytes")).exists():
        moved, milliseconds = map(int, background.read_text().split())
        rate = moved / MIB * 1000 / milliseconds
    if "commits" not in jobs:
        return Run(None, None, None, rate)
    latency = jobs["commits"]["write"]["lat_ns"]
    if "percentile" not in latency:
        sys.exit(f"{path.name}: no commit has completed")
    within = latency["percentile"]
    return Run(within["50.000000"] / 1e6, within["99.000000"] / 1e6, latency["max"] / 1e6, rate)


def middle(values: list[float | None], digits: int) -> str:
    """Formats the median over the rounds."""
    known = [value for value in values if value is not None]
    return f"{median(known):.{digits}f}" if known else "-"


def main(directory: Path) -> None:
    """Prints the table."""
    print("| link | commits beside | system | median ms | p99 ms | longest ms | copied MiB/s |")
    print("|---|---|---|--:|--:|--:|--:|")
    for link, speed in LINKS.items():
        for situation, title in SITUATIONS.items():
            for system, name in SYSTEMS.items():
                paths = directory.glob(f"*.{situation}.{system}.{link}.json")
                if runs := [read(path) for path in paths]:
                    columns = zip(zip(*runs, strict=True), (2, 1, 0, 0), strict=True)
                    cells = [middle(list(values), digits) for values, digits in columns]
                    print(f"| {speed} | {title} | {name} | {' | '.join(cells)} |")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
