#!/usr/bin/python3
"""Checks that every relative link in the manual resolves, and that the README links every page."""

import re
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote

ROOT = Path(__file__).resolve().parent.parent
CODE_SPAN = re.compile(r"(`+).*?\1")
LINK = re.compile(r"\]\(<?([^)\s>]+)[^)]*\)|^\[[^]]+\]:\s+(\S+)")


def prose(page: Path) -> Iterator[tuple[int, str]]:
    """Yields the lines outside code blocks, with their numbers."""
    fenced = False
    for number, line in enumerate(page.read_text(encoding="utf-8").splitlines(), 1):
        if line.lstrip().startswith("```"):
            fenced = not fenced
        elif not fenced:
            yield number, line


def anchors(page: Path) -> set[str]:
    """Returns the anchors that GitHub makes from the headings of a page."""
    seen: Counter[str] = Counter()
    found = set()
    for _, line in prose(page):
        if heading := re.match(r"#{1,6} +(.*)", line):
            title = re.sub(r"\]\([^)]*\)", "", heading[1].strip().lower())
            anchor = re.sub(r"[^\w\- ]", "", title).replace(" ", "-")
            found.add(f"{anchor}-{seen[anchor]}" if seen[anchor] else anchor)
            seen[anchor] += 1
    return found


def links(page: Path) -> Iterator[tuple[int, Path, str]]:
    """Yields line number, target file and anchor of each relative link."""
    for number, line in prose(page):
        for link in LINK.finditer(CODE_SPAN.sub("", line)):
            target = link[1] or link[2]
            if not re.match(r"[a-z]+:", target):
                file, _, anchor = unquote(target).partition("#")
                yield number, (page.parent / file).resolve() if file else page, anchor


def faults() -> Iterator[str]:
    """Yields one message for each broken link and each page that the README omits."""
    docs = sorted((ROOT / "docs").rglob("*.md"))
    for page in [ROOT / f"{name}.md" for name in ("README", "CHANGELOG", "CONTRIBUTING", "integration/README")] + docs:
        for number, file, anchor in links(page):
            place = f"{page.relative_to(ROOT)}:{number}"
            if not file.exists():
                yield f"{place}: {file} does not exist"
            elif anchor and file.suffix == ".md" and anchor not in anchors(file):
                yield f"{place}: {file.name} has no heading for #{anchor}"
    listed = {file for _, file, _ in links(ROOT / "README.md")}
    for page in docs:
        if page not in listed:
            yield f"README.md: add {page.relative_to(ROOT)} to the table of pages"


if __name__ == "__main__":
    sys.exit("\n".join(faults()) or 0)
