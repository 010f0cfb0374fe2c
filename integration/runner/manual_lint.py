#!/usr/bin/python3
"""Checks that each file, heading and code block that a test script names still exists.

    manual_lint.py [ROOT]

The scripts read the manual with a few functions, which READERS lists. A function that passes its
arguments on to one of those is followed. A name that only exists while a script runs is left out,
so the lint also fails for a named block whose reader it has not found.
"""

import re
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path

from shell import REAL, Call, Line, Script, Scripts

PATH = re.compile(r"""(?:\$(\w+)|\$\(dirname "\$0"\))"?(/(?:[\w./*@-]|\{[\w./*@,-]+\}|\$\w+)+)""")
DIRECTORY = re.compile(r"""\b(\w+)=(?:\$\(realpath )?"?\$here(/[\w./-]+)""")
PAGE = re.compile(r"""\bpage=(?:\$\(realpath )?"?(\$\w+/[\w./$-]+\.md)""")
SED_HEADING = re.compile(r"/\^(#+ [\w ',-]+)\$?/")
# managed-site.sh takes the name of this block from CLUSTER_SHELL.
READ_ELSEWHERE = {("pacemaker.md", "sh pcs")}


@dataclass(frozen=True)
class Block:
    """A fenced block of a page."""

    fence: str
    # The closest heading above, and the closest one of the second level.
    heading: str
    section: str


@dataclass(frozen=True)
class Need:
    """A script needs `count` blocks of the page with these properties. None accepts any value."""

    page: str
    fence: str | None = None
    heading: str | None = None
    section: str | None = None
    count: int = 1

    def accepts(self, block: Block) -> bool:
        return (
            (self.fence is None or bool(re.fullmatch(self.fence, block.fence)))
            and self.heading in (None, block.heading)
            and self.section in (None, block.section)
        )

    def __str__(self) -> str:
        title = self.heading or self.section
        block = f"block ```{self.fence}" if self.fence else "block"
        number = f"{self.count}. " if self.count > 1 else ""
        return f"{self.page} has no {number}{block}" + (f' under "{title}"' if title else "")


def guide(name: str) -> str:
    return f"docs/guides/{name}.md"


def console(page: str, tag: str, arguments: list[str]) -> Need:
    count = int(arguments[1]) if arguments[1:] and arguments[1].isdigit() else 1
    return Need(page, f"console {tag}".strip(), heading=arguments[0], count=count)


# By file and function: the need of a call, from its arguments, $page and $TAG.
READERS: dict[tuple[str, str], Callable[[list[str], str, str], Need]] = {
    ("cluster-page", "block"): lambda words, page, _: Need(page, " ".join(words)),
    ("guest", "blocks"): lambda words, *_: Need(guide(words[2]), section=words[1]),
    ("console", "follow"): lambda words, _, tag: console(guide(words[0]), tag, words[1:]),
    ("console", "all_followed"): lambda words, _, tag: Need(guide(words[0]), "console.*"),
    ("console", "printed"): lambda words, *_: Need(guide(words[0]), words[2], heading=words[1]),
    ("asterisk/manual", "plain_steps"): lambda words, page, tag: console(page, tag, words),
    ("asterisk/manual", "first_block"): lambda words, page, _: Need(page, words[1], None, words[0]),
    ("cloud/steps", "guide"): lambda words, *_: Need(guide("cloud"), rf"\w+ {words[0]}"),
}


@cache
def read_page(page: Path) -> tuple[list[str], list[Block]]:
    """Returns the lines of the page's headings, and its blocks."""
    headings, blocks, heading, section, is_open = [], [], "", "", False
    for line in page.read_text(encoding="utf-8").splitlines() if page.is_file() else []:
        if line.startswith("```"):
            is_open = not is_open
            blocks += [Block(line[3:], heading, section)] if is_open else []
        elif line.startswith("#") and not is_open:
            headings.append(line)
            heading = line.lstrip("# ")
            section = heading if line.startswith("## ") else section
    return headings, blocks


def expand_braces(text: str) -> list[str]:
    if not (braces := re.search(r"\{([^{}]*)\}", text)):
        return [text]
    texts = [text.replace(braces[0], choice, 1) for choice in braces[1].split(",")]
    return [path for one in texts for path in expand_braces(one)]


class Shell:
    """One file, among all files that are loaded with it."""

    def __init__(self, root: Path, script: Script, loaded: list[Script]) -> None:
        self.root, self.script, self.loaded = root, script, loaded
        self.directories = {"here": REAL} | {
            name: f"{REAL}{path}"
            for file in loaded
            for line in file.lines
            for name, path in DIRECTORY.findall(line.text)
            if file is script or not line.function
        }
        # The file may use such a name for something else.
        for line in script.lines:
            for name in re.findall(r"\b(\w+)=", DIRECTORY.sub("", line.text)):
                if name not in ("here", "page"):
                    self.directories.pop(name, None)
        # A guest with systemd runs from a copy of its script.
        if not any(file.path.endswith("/guest-systemd.sh") for file in loaded):
            self.directories[""] = str(Path(script.path).parent)
        self.owners = {name: file for file in loaded for name in file.functions}
        self.readers = {
            name: reader
            for (file, name), reader in READERS.items()
            if name in self.owners and self.owners[name].path == f"{REAL}/{file}.sh"
        }
        # The readers, and the functions that call one with their own arguments.
        self.names = set(self.readers)
        while more := {
            call.line.function
            for file in loaded
            for call in file.calls(self.names)
            if re.search(r"\$[1-9@]", " ".join(call.arguments))
        } - {"", *self.names}:
            self.names |= more

    def files(self, text: str) -> Iterator[str]:
        """Yields the checkout's files that the text names, as patterns."""
        for variable, rest in PATH.findall(text):
            if variable in self.directories:
                path = self.directories[variable] + re.sub(r"\$\w+", "*", rest)
                yield from [] if "/target" in path else expand_braces(path)

    def page_in(self, text: str) -> str | None:
        """Returns the page that the text assigns to $page, or "" if it is none of the checkout."""
        return next(self.files(found[1]), "") if (found := PAGE.search(text)) else None

    def page_at(self, script: Script, function: str) -> str:
        """Returns $page in that function. A function page_NAME follows the guide of that name."""
        if function.startswith("page_"):
            return guide(function.removeprefix("page_"))
        for line in script.lines:
            is_local = line.function == function and line.text.lstrip().startswith("local ")
            if is_local and (page := self.page_in(line.text)) is not None:
                return page
        for call in script.calls({function} - {""}):
            if call.line.function not in ("", function):
                return self.page_at(script, call.line.function)
        for file in [script, *reversed(self.loaded)]:
            for line in file.lines:
                if line.text.startswith("page=") and (page := self.page_in(line.text)):
                    return page
        return ""

    def values(self, word: str, before: Line) -> list[str]:
        """Returns the values of a variable that the script sets to a text, or loops over."""
        if not (name := re.fullmatch(r"\$([a-z_]+)", word)):
            return [word]
        setting = re.compile(
            rf"""^ *(?:local )?{name[1]}="([^"$]*)"$|\bfor {name[1]} in ([\w ./-]+); do"""
        )
        for line in reversed(self.script.lines):
            if line.number <= before.number and (found := setting.search(line.text)):
                return [found[1]] if found[1] else found[2].split()
        return [word]

    def needs(self, call: Call, page: str, tag: str) -> Iterator[Need]:
        """Yields the needs of a call to a reader, or to a function that calls one."""
        if "page" in call.variables:
            page = self.page_in(call.line.text) or ""
        tag = call.variables.get("TAG", tag)
        if call.name in self.readers:
            yield self.readers[call.name](call.arguments, page, tag)
            return
        for inner in self.owners[call.name].calls(self.names - {call.name}):
            if inner.line.function == call.name:
                given = {f"${n}": [word] for n, word in enumerate(call.arguments, 1)}
                given["$@"] = call.arguments
                arguments = [one for word in inner.arguments for one in given.get(word, [word])]
                yield from self.needs(replace(inner, arguments=arguments), page, tag)

    def all_needs(self) -> Iterator[tuple[int, Need]]:
        for call in self.script.calls(self.names):
            page = self.page_at(self.script, call.line.function)
            choices: list[list[str]] = [[]]
            for word in call.arguments:
                choices = [[*c, value] for c in choices for value in self.values(word, call.line)]
            for arguments in choices:
                for need in self.needs(replace(call, arguments=arguments), page, ""):
                    if need.page and "$" not in repr(need) and "*" not in need.page:
                        yield call.line.number, self.with_count(call, need)

    def with_count(self, call: Call, need: Need) -> Need:
        """A guest names the blocks of `blocks NAME` as NAME-1, NAME-2 and so on."""
        if call.name != "blocks":
            return need
        script = self.root / self.script.path
        users = [script, *script.parent.glob(f"{script.stem}-guest.sh")]
        users += script.parent.glob(f"{script.stem}/*-guest.sh")
        text = "".join(user.read_text(encoding="utf-8") for user in users)
        numbers = re.findall(rf"\b{call.arguments[0]}-(\d+)\b", text)
        return replace(need, count=max(map(int, numbers), default=1))

    def missing_files(self) -> Iterator[tuple[int, str]]:
        for line in self.script.lines:
            heading = SED_HEADING.search(line.text)
            for pattern in self.files(line.text):
                if not any(self.root.glob(pattern.rstrip("/."))):
                    yield line.number, f"no file {pattern}"
                elif heading and pattern.endswith(".md"):
                    headings, _ = read_page(self.root / pattern)
                    if heading[1] not in headings:
                        yield line.number, f'{pattern} has no heading "{heading[1]}"'


def shells(scripts: Scripts) -> Iterator[Shell]:
    """A file that is only sourced gets the surroundings of a script that sources it."""
    loaded = {path: scripts.loaded_with(script) for path, script in scripts.by_path.items()}
    for script in scripts.by_path.values():
        users = [files for files in loaded.values() if any(file is script for file in files)]
        largest = max(users, key=len)
        yield Shell(scripts.root, script, largest[: largest.index(script) + 1] or largest)


def faults(root: Path) -> Iterator[str]:
    read: set[tuple[Path, Block]] = set()
    for shell in shells(Scripts(root)):
        found = list(shell.missing_files())
        for number, need in shell.all_needs():
            page = (root / need.page).resolve()
            blocks = [block for block in read_page(page)[1] if need.accepts(block)]
            read |= {(page, block) for block in blocks}
            if len(blocks) < need.count:
                found.append((number, str(replace(need, page=str(page.relative_to(root))))))
        for number, fault in sorted(set(found)):
            yield f"{shell.script.path}:{number}: {fault}"
    for page in sorted(root.glob("docs/**/*.md")):
        for block in read_page(page)[1]:
            is_known = (page, block) in read or (page.name, block.fence) in READ_ELSEWHERE
            if " " in block.fence and not is_known:
                yield f"{page.relative_to(root)}: no script reads the block ```{block.fence}"


if __name__ == "__main__":
    checkout = Path(sys.argv[1] if sys.argv[1:] else Path(__file__).parents[2]).resolve()
    sys.exit("\n".join(faults(checkout)) or 0)
