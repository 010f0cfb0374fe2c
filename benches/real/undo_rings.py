"""Plays a phone system's day for undo-rings.sh, and counts the blocks that undo rings would save.

The day runs without pauses. Each simulated 5 s end with a sync and count as one write-back. The
recordings are synced every simulated second, as their mount option commit=1 would do.

One run gives both cases. fstrim does not change where ext4 puts files, so the case without trim
ignores the trims of the trace. Every block that is not trimmed counts as old data.
"""

import argparse
import ctypes
import os
import random
import re
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path

BLOCK_BYTES = 4096
CHUNK_ENTRIES = 252
MIB = 1 << 20
WRITE_BACK_S, HOUR_S, DAY_S = 5, 3600, 86400
RINGS = {"5 s": WRITE_BACK_S, "hour": HOUR_S, "day": DAY_S}
VOLUMES = ("data", "recordings")

REGISTER_EVERY_S = 600
# The setting of the included phone system.
CHECKPOINT_EVERY_S = 30
# With 200 phones, autovacuum starts about this often.
VACUUM_EVERY_S = 300
DELETE_AT_S = 3 * HOUR_S
OFFICE_HOURS_S = range(9 * HOUR_S, 17 * HOUR_S)
CALL_MEAN_S = 120
# One second of a WAV file with 8 kHz and 16 bits.
AUDIO = b"\x55" * 16000
RECORDED_DAYS = 7
LOG_LINE = b"x" * 159 + b"\n"
LOG_LINES_OF_CALL = 10

REQUEST = re.compile(r" (Write|Zero|Trim) id=\d+ offset=(0x\w+) count=(0x\w+)")
LIBC = ctypes.CDLL(None, use_errno=True)

# A volume's name, and a block number.
Block = tuple[str, int]
# The kind of a request, its volume, and its blocks.
Request = tuple[str, str, range]


class Volume:
    """A mounted file system, and the trace of its device."""

    def __init__(self, directory: Path, name: str) -> None:
        self.path = directory / name
        self.descriptor = os.open(self.path, os.O_RDONLY)
        self.trace = (directory / f"{name}.trace").open()
        self.unfinished_line = ""

    def sync(self) -> None:
        """Writes all changes to the device."""
        if LIBC.syncfs(self.descriptor):
            raise OSError(ctypes.get_errno(), f"cannot sync {self.path}")

    def trim(self) -> None:
        """Trims the free space."""
        self.sync()
        subprocess.run(["fstrim", self.path], check=True)

    def requests(self) -> list[Request]:
        """Returns the requests since the last call."""
        lines, _, self.unfinished_line = (self.unfinished_line + self.trace.read()).rpartition("\n")
        requests = []
        for kind, offset, count in REQUEST.findall(lines):
            first, blocks = int(offset, 16) // BLOCK_BYTES, int(count, 16) // BLOCK_BYTES
            requests.append((kind, self.path.name, range(first, first + blocks)))
        return requests


class Rings:
    """Counts the blocks that each ring appends, by rule U1 of the protocol."""

    def __init__(self, *, trims: bool) -> None:
        self.trims = trims
        self.zeroes: set[Block] = set()
        self.saved: dict[str, set[Block]] = {ring: set() for ring in RINGS}
        self.blocks: dict[str, Counter[str]] = {ring: Counter() for ring in RINGS}

    def apply(self, requests: list[Request]) -> dict[Block, bool]:
        """Returns the blocks that the requests change, and whether each held data before."""
        had_data: dict[Block, bool] = {}
        for kind, volume, numbers in requests:
            for block in ((volume, number) for number in numbers):
                if kind == "Write":
                    had_data.setdefault(block, block not in self.zeroes)
                    self.zeroes.discard(block)
                elif (self.trims or kind == "Zero") and block not in self.zeroes:
                    had_data.setdefault(block, True)
                    self.zeroes.add(block)
        return had_data

    def write_back(self, second: int, requests: list[Request]) -> None:
        """Saves the old blocks of the write-back that begins at this second of the day."""
        had_data = self.apply(requests)
        changed = sorted(had_data)
        for ring, interval_s in RINGS.items():
            saved, blocks = self.saved[ring], self.blocks[ring]
            if second % interval_s == 0:
                saved.clear()
            for first in range(0, len(changed), CHUNK_ENTRIES):
                if chunk := set(changed[first : first + CHUNK_ENTRIES]) - saved:
                    saved |= chunk
                    blocks["index"] += 1
                    blocks.update(block[0] for block in chunk if had_data[block])


class PhoneSystem:
    """Writes the rows, log lines and recordings of an office."""

    def __init__(self, data: Volume, recordings: Volume, phones: int, calls: int) -> None:
        self.data, self.recordings, self.phones = data, recordings, phones
        choice = random.Random(1)
        self.lengths_s = [1 + int(choice.expovariate(1 / CALL_MEAN_S)) for _ in range(calls)]
        self.starts: dict[int, list[int]] = {}
        for call in range(calls):
            self.starts.setdefault(choice.choice(OFFICE_HOURS_S), []).append(call)
        # The file and the last second of each call in progress.
        self.calls: dict[int, tuple[int, int]] = {}
        self.recorded_bytes = 0
        self.log = (data.path / "pbx.log").open("ab", buffering=0)
        self.statements: list[str] = []
        self.psql = subprocess.Popen(
            ["psql", "-Xq", "-v", "ON_ERROR_STOP=1"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def create_past(self) -> None:
        """Creates the registrations, 100 days of call records, and a week of recordings."""
        self.statements.append(f"""
            alter table acc_cdrs add callid text, add caller text, add callee text;
            insert into acc_cdrs (callid)
                select md5(n::text) from generate_series(1, {100 * len(self.lengths_s)}) n;
            insert into location (ruid, username, contact, callid, user_agent)
                select n, n, 'sip:' || n || '@192.0.2.1:5060', md5(n::text), md5(n::text)
                from generate_series(0, {self.phones - 1}) n;
            vacuum analyze; checkpoint;""")
        self.commit()
        for day in range(RECORDED_DAYS):
            (self.recordings.path / str(day)).mkdir()
            for call, length_s in enumerate(self.lengths_s):
                with (self.recordings.path / f"{day}/{call}.wav").open("wb") as file:
                    os.posix_fallocate(file.fileno(), 0, length_s * len(AUDIO))
        (self.recordings.path / "today").mkdir()

    def commit(self) -> None:
        """Runs the collected statements, and syncs their volume."""
        assert self.psql.stdin and self.psql.stdout
        print(*self.statements, r"\echo done", sep="\n", file=self.psql.stdin, flush=True)
        if self.psql.stdout.readline() != "done\n":
            sys.exit("psql has failed")
        self.statements.clear()
        self.data.sync()

    def play(self, second: int) -> None:
        """Does the work of one second."""
        now = f"current_date + interval '{second} s'"
        due = (s * self.phones // REGISTER_EVERY_S for s in (second, second + 1))
        for turn in range(*due):
            self.log.write(LOG_LINE)
            self.statements.append(f"""
                update location set expires = {now} + interval '1 h', last_modified = {now},
                    cseq = cseq + 1 where ruid = '{turn % self.phones}';""")
        for call in self.starts.get(second, []):
            self.begin_call(call, second)
        if self.calls:
            for call, (file, last) in list(self.calls.items()):
                self.recorded_bytes += os.write(file, AUDIO)
                if second == last:
                    self.end_call(call, now)
            self.recordings.sync()
        if second % VACUUM_EVERY_S == 0:
            self.statements.append("vacuum analyze location, dialog;")
        if second % CHECKPOINT_EVERY_S == 0:
            self.statements.append("checkpoint;")
        if second == DELETE_AT_S:
            shutil.rmtree(self.recordings.path / "0")
            self.recordings.trim()

    def begin_call(self, call: int, second: int) -> None:
        """Opens a recording, and stores the dialog."""
        file = os.open(self.recordings.path / f"today/{call}.wav", os.O_WRONLY | os.O_CREAT)
        self.calls[call] = (file, second + self.lengths_s[call] - 1)
        self.statements.append(f"""
            insert into dialog (hash_entry, hash_id, state, start_time, caller_cseq, callee_cseq,
                callid, req_uri, from_uri, from_tag, to_uri, to_tag,
                caller_contact, callee_contact, caller_sock, callee_sock)
            select {call}, {call}, 4, {second}, 1, 1, t, t, t, t, t, t, t, t, t, t
            from md5('{call}') t;""")

    def end_call(self, call: int, now: str) -> None:
        """Completes the header of a recording, and replaces the dialog with a call record."""
        file, _ = self.calls.pop(call)
        os.pwrite(file, b"RIFF", 0)
        os.close(file)
        self.log.write(LOG_LINE * LOG_LINES_OF_CALL)
        self.statements.append(f"""
            delete from dialog where hash_entry = {call};
            insert into acc_cdrs (start_time, end_time, callid, caller, callee)
            values ({now}, {now}, md5('{call}'), {call}, {call});""")


def table(cases: list[Rings]) -> str:
    """Formats the MiB that each ring has appended."""
    lines = ["| a point every | trim | data | recordings | indexes | total |"]
    lines.append("|---|---|--:|--:|--:|--:|")
    for ring in RINGS:
        for case in cases:
            counts = [case.blocks[ring][part] for part in (*VOLUMES, "index")]
            cells = [f"{blocks * BLOCK_BYTES / MIB:.0f}" for blocks in (*counts, sum(counts))]
            lines.append(f"| {ring} | {'yes' if case.trims else 'no'} | {' | '.join(cells)} |")
    return "\n".join(lines)


def main() -> None:
    """Plays the day, and prints the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path)
    parser.add_argument("--phones", type=int, default=200)
    parser.add_argument("--calls", type=int, default=1000, help="at most 1000 fit the volume")
    parser.add_argument("--hours", type=int, default=24, choices=range(1, 25))
    args = parser.parse_args()
    data, recordings = (Volume(args.directory, name) for name in VOLUMES)
    system = PhoneSystem(data, recordings, args.phones, args.calls)
    system.create_past()
    recordings.sync()
    # The trace so far has the zeroing by mkfs, which an old file system has long overwritten.
    data.requests()
    recordings.requests()
    untrimmed, trimmed = cases = [Rings(trims=False), Rings(trims=True)]
    recordings.trim()
    if not trimmed.apply(recordings.requests()):
        sys.exit("no trim has reached the trace")
    for start in range(0, args.hours * HOUR_S, WRITE_BACK_S):
        for second in range(start, start + WRITE_BACK_S):
            system.play(second)
        system.commit()
        requests = data.requests() + recordings.requests()
        for case in cases:
            case.write_back(start, requests)
        if (start + WRITE_BACK_S) % HOUR_S == 0:
            sums = {ring: n.total() * BLOCK_BYTES // MIB for ring, n in untrimmed.blocks.items()}
            print(f"MiB until {start // HOUR_S + 1}:00, without trim: {sums}", file=sys.stderr)
    print(f"MiB in {args.hours} h, with {system.recorded_bytes / MIB:.0f} MiB of new recordings:\n")
    print(table(cases))


if __name__ == "__main__":
    main()
