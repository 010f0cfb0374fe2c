#!/usr/bin/python3
"""Checks that each word of the test library has one meaning.

    word_lint.py [ROOT]

A script may not define a name of the library, or of a file that it sources. It may not write a
node's table itself. And it must use the answer to a question, which would otherwise check nothing.
"""

import re
import sys
from collections.abc import Iterator
from fnmatch import fnmatch
from pathlib import Path

from shell import CONTINUED, REAL, Script, Scripts

# The library's files for scripts on this machine, and for those inside a guest.
ON_HOST = ["lib", "words", "config", "namespaces", "machines", "machine-debian", "machine-kernel"]
ON_HOST += ["guest", "guest-kernel", "cluster-page", "situations", "saved-site"]
IN_GUEST = ["words", "config", "guest-words", "guest-systemd"]
# The library calls these functions, and a script may replace its defaults.
HOOKS = {"keep", "after_failure", "set_up", "settle", "protect_site"}
# Each file that makes a kind of host switches its power in its own way.
HOST_KINDS = ["cluster-hosts", "console", "drbd/drbd-guests"]
POWER = {"power_on", "power_off"}
# A question that is a whole statement: nothing tests it, and nothing reads its output.
QUESTION = re.compile(
    r"(?:(?<![&|])\n|;|\b(?:do|then|else)\b|\{ )[ \v]*(?:! )?"
    r"(on|try|says|shows|status_has|has_output) [^\n;&|>]*(?:> /dev/null(?: 2>&1)? *)?(?=[\n;]|$)"
)
# What may follow such a question: the end of its function or condition, a reader of its block's
# output, or its code.
USE = re.compile(r"(?:[\s;]|fi|esac|done|2>&1)*(?:[})>|]|(?:then|do|else|elif)\b|[^\n]*\$\?)")
# This guest of a benchmark has only BusyBox, and none of the library.
WITHOUT_LIBRARY = "benches/real/*-guest.sh"


def paths(names: list[str]) -> list[str]:
    return [f"{REAL}/{name}.sh" for name in names]


def redefinitions(scripts: Scripts, script: Script) -> Iterator[str]:
    owners = scripts.loaded_with(script)
    if script.path in paths([*ON_HOST, *IN_GUEST, "guest-init", "guest-nodes"]):
        library = ["words"]
    else:
        library = IN_GUEST if script.path.endswith("-guest.sh") else ON_HOST
    owners += [scripts.by_path[path] for path in paths(library)]
    allowed = HOOKS | (POWER if script.path in paths(HOST_KINDS) else set())
    for name, number in script.functions.items():
        others = [f.path for f in owners if f is not script and name in f.outer_functions]
        if others and name not in allowed:
            yield f"{number}: {others[0]} defines {name}; use that one, or choose another name"


def clashes(scripts: Scripts, script: Script) -> Iterator[str]:
    """Yields the names that two files define, which only meet in this script."""
    owners: dict[str, str] = {}
    for file in scripts.sourced_by(script)[:-1]:
        for name in sorted(file.outer_functions - HOOKS):
            if owners.setdefault(name, file.path) != file.path:
                yield f"1: {owners[name]} and {file.path} both define {name}; rename one"


def unused_answers(script: Script) -> Iterator[str]:
    code = script.outline
    for question in QUESTION.finditer(code):
        if not USE.match(code, question.end()):
            before = code[: question.start(1)]
            number = before.count("\n") + before.count(CONTINUED) + 1
            yield f'{number}: {question[1]} only returns a code; use its check, or add "|| :"'


def own_configs(root: Path, script: Script) -> Iterator[str]:
    text = (root / script.path).read_text(encoding="utf-8")
    for number, line in enumerate(text.splitlines(), 1):
        is_comment = line.lstrip().startswith("#")
        if "[[node]]" in line and not is_comment and script.path != f"{REAL}/config.sh":
            yield f"{number}: use print_config or node_lines of config.sh"


def faults(root: Path) -> Iterator[str]:
    scripts = Scripts(root)
    for script in scripts.by_path.values():
        if not fnmatch(script.path, WITHOUT_LIBRARY):
            found = [*redefinitions(scripts, script), *clashes(scripts, script)]
            for fault in [*found, *unused_answers(script), *own_configs(root, script)]:
                yield f"{script.path}:{fault}"


if __name__ == "__main__":
    checkout = Path(sys.argv[1]) if sys.argv[1:] else Path(__file__).resolve().parents[2]
    sys.exit("\n".join(faults(checkout)) or 0)
