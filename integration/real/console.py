"""Runs the `console` blocks of a guide, and compares their screens with the real output.

    console.py DIR PAGE HEADING [N]   runs the blocks under a heading, or only the Nth one
    console.py DIR PAGE               fails if a block of the page has not been run

console.sh sets up the hosts in DIR. In a block, a line `pbx-a# COMMAND` is run on that host, and
the lines below it are its screen. A last line `...` cuts a screen short. A command must exit 0.
With TAG=WORD, the blocks are those marked `console WORD` instead, so that several tests can share
a page. DIR/bin/type_on runs each command, and answers its questions.

The key words of a screen (nodes, states, verdicts and suggested commands) must appear in the real
output in the same order. Numbers and wording may differ. With REFRESH=1 the real output replaces
the screens in the page.
"""

import os
import re
import subprocess
import sys
import tempfile
import textwrap
import time
from dataclasses import dataclass, field
from pathlib import Path

PROMPT = re.compile(r"(pbx-[a-z])# (.*)")
KEY_WORD = re.compile(
    r"\b(?:pbx-[a-z]|ok|degraded|down|Primary|Secondary|Witness|UpToDate|Consistent|Inconsistent"
    r"|Outdated|Failed|Diskless|Connected|Connecting|StandAlone|Established|[A-Z]{4,}"
    r"|(?:replctl|systemctl) [a-z][a-z-]+|--force)\b"
)
# Read-only commands, which are repeated until the cluster reaches the printed state.
REPEATABLE = re.compile(r"replctl (status|check)\b")
# The commands that run on a terminal, because a pipe gets another screen than the reader does.
SHORT_ON_TERMINAL = re.compile(r"replctl (status|status --all|check)")
REFRESH = bool(os.environ.get("REFRESH"))
TAG = os.environ.get("TAG", "")
FENCE = f"```console {TAG}".rstrip()
STATE_TIMEOUT_S = 20 if REFRESH else 120
COMMAND_TIMEOUT_S = 300
# Deeper than any line of a screen: `status` indents its commands by four.
FOLD_INDENT = " " * 8
CUT = "..."
WITNESS_NAME = "pbx-3f2a9c41d07be865"


@dataclass
class Step:
    """One command of a block, with its printed screen."""

    line: int
    host: str
    command: str
    screen: list[str] = field(default_factory=list)


def blocks(lines: list[str]) -> dict[tuple[str, int], list[Step]]:
    """Returns the console blocks of a page, by heading and number under that heading."""
    found: dict[tuple[str, int], list[Step]] = {}
    heading, fence = "", ""
    steps: list[Step] = []
    for index, line in enumerate(lines):
        if line.startswith("```"):
            fence = "" if fence else line
            if fence == FENCE:
                steps = []
                found[heading, 1 + sum(title == heading for title, _ in found)] = steps
        elif fence == FENCE:
            if prompt := PROMPT.fullmatch(line):
                steps.append(Step(index, prompt[1], prompt[2]))
            else:
                steps[-1].screen.append(line)
        elif not fence and line.startswith("#"):
            heading = line.lstrip("# ")
    return found


def run(hosts: Path, step: Step) -> tuple[int, list[str]]:
    """Runs a command on its host, and returns the exit code and the output."""
    # Not every kernel has an NBD client. For any other name `attach` uses nbdfuse.
    device = f"{hosts}/{step.host}/disk"
    command = step.command.replace("/dev/nbd", device)
    # repl-witness derives a cluster's name from its random secret, so the name differs in each run.
    name_file = hosts / "witness-name"
    name = name_file.read_text().strip() if name_file.exists() else WITNESS_NAME
    command = command.replace(WITNESS_NAME, name)
    if SHORT_ON_TERMINAL.fullmatch(command):
        command = f"NO_COLOR=1 script -qec '{command}' /dev/null < /dev/null"
    # Use a file, because a pipe would stay open in any daemon that the command starts.
    with tempfile.TemporaryFile("w+", dir=hosts) as output:
        code = subprocess.call(
            [hosts / "bin/type_on", step.host, command],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            timeout=COMMAND_TIMEOUT_S,
        )
        output.seek(0)
        text = output.read().replace(device, "/dev/nbd").replace(name, WITNESS_NAME)
        return code, text.rstrip().splitlines()


def as_printed(output: list[str], screen: list[str]) -> list[str]:
    """Cuts the output where the printed screen is cut, and folds long lines."""
    if screen[-1:] == [CUT]:
        shown = sum(not line.startswith(FOLD_INDENT) for line in screen[:-1])
        output = output[:shown] + [CUT]
    folder = textwrap.TextWrapper(
        100, subsequent_indent=FOLD_INDENT, break_long_words=False, break_on_hyphens=False
    )
    return [part for line in output for part in folder.wrap(line) or [""]]


def matches(screen: list[str], real: list[str]) -> bool:
    """Tells whether the real screen has the key words of the printed one, in order."""

    def key_words(lines: list[str]) -> list[str]:
        return KEY_WORD.findall(" ".join(" ".join(lines).split()))

    remaining = iter(key_words(real))
    return all(word in remaining for word in key_words(screen))


def follow(hosts: Path, page: Path, step: Step) -> list[str]:
    """Runs one step, and returns its real screen. Exits if the step differs from the page."""
    deadline = time.monotonic() + STATE_TIMEOUT_S
    while True:
        code, output = run(hosts, step)
        real = as_printed(output, step.screen)
        if code == 0 and matches(step.screen, real):
            return real
        if not REPEATABLE.match(step.command) or time.monotonic() > deadline:
            break
        time.sleep(0.2)
    report = [f"{page.name}:{step.line + 1}: {step.host}# {step.command}"]
    report += ["--- the page shows", *step.screen, f"--- the real screen, exit {code}", *output]
    if not (REFRESH and code == 0):
        sys.exit("\n".join([*report, "--- REFRESH=1 writes the real screens to the page"]))
    print("\n".join([*report, "--- the key words changed: check the text around this screen"]))
    return real


def main() -> None:
    hosts, page = Path(sys.argv[1]), Path(sys.argv[2])
    lines = page.read_text(encoding="utf-8").splitlines()
    found = blocks(lines)
    log = hosts / f"{page.stem}-{TAG}.followed"
    if len(sys.argv) == 3:
        followed = log.read_text().splitlines()
        left = [key for key in found if repr(key) not in followed]
        sys.exit(f"{page.name}: no test runs the blocks {left}" if left else 0)

    heading, numbers = sys.argv[3], sys.argv[4:]
    chosen = [key for key in found if key[0] == heading and numbers in ([], [str(key[1])])]
    if not chosen:
        sys.exit(f"{page.name} has no such console block under the heading {heading!r}")
    screens = [(step, follow(hosts, page, step)) for key in chosen for step in found[key]]
    with log.open("a") as file:
        file.writelines(f"{key!r}\n" for key in chosen)
    if REFRESH:
        for step, real in reversed(screens):
            lines[step.line + 1 : step.line + 1 + len(step.screen)] = real
        page.write_text("\n".join(lines) + "\n", encoding="utf-8")


if __name__ == "__main__":
    main()
