"""Reads the test scripts far enough for the lints: their lines, functions and sourced files."""

import re
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path

REAL = "integration/real"
HEREDOC = re.compile(r"(?<!<)<<-? *['\"]?([A-Z]+)['\"]?")
DEFINITION = re.compile(r"( *)(?:function +([\w-]+)(?: *\(\))?|([\w-]+) *\(\)) *[({]")
SOURCE = re.compile(r"(?:^|[;&(] ?|=\S* )\s*\. \"[^;&|]*?(/[\w./-]+\.sh)\"")
# A command's variables and its name. The pattern consumes only the text before them, so that it also
# finds the command of "if ! COMMAND" or of "wait_for 5 WHAT COMMAND".
COMMAND = re.compile(
    r"(?:^|[;&|({!]|\b(?:do|then|else|if|until|while)\s|\bwait_for \d+ \"[^\"]*\")\s*"
    r"(?=((?:\w+=(?:\$\([^)]*\)|\S*) )*)([a-z_]+)(?:[ ;)]|$))"
)
CLOSING = {'"': '"', "'": "'", "$(": ")", "${": "}", "(": ")"}
# In an outline, this stands for a line break that does not end the command.
CONTINUED = "\v"
WORD = re.compile(r"""[ \t]*((?:"(?:\\.|[^"\\])*"|'[^']*'|\\.|[^\s;&|<>()"'\\])+)""")


@dataclass(frozen=True)
class Line:
    """A line of code, and the function that it is in."""

    number: int
    text: str
    function: str


@dataclass(frozen=True)
class Call:
    """A command, with the variables that are set before its name."""

    line: Line
    name: str
    arguments: list[str]
    variables: dict[str, str]


@dataclass(eq=False)
class Script:
    """A shell file, without its comments and here-documents."""

    path: str
    lines: list[Line] = field(default_factory=list)
    # The line of each definition, also of those inside another function.
    functions: dict[str, int] = field(default_factory=dict)
    outer_functions: set[str] = field(default_factory=set)
    sources: list[str] = field(default_factory=list)

    @cached_property
    def outline(self) -> str:
        """The code, with "_" for all that is quoted or substituted. Each line keeps its number."""
        by_number = {line.number: line.text for line in self.lines}
        text = "\n".join(by_number.get(n, "") for n in range(1, max(by_number, default=0) + 1))
        out, ends = [], [""]
        for token in re.findall(r"\\[\s\S]|\$[({]| #[^\n]*|[\s\S]", text):
            was_inside = len(ends) > 1
            if token.startswith(" #") and ends[-1] in ("", ")"):
                continue
            for part in token if token.startswith(" #") or ends[-1] == "'" else [token]:
                if part == ends[-1]:
                    ends.pop()
                elif ends[-1] != "'" and part in CLOSING and (part != "(" or ends[-1] == ")"):
                    ends += [CLOSING[part]] if (part, ends[-1]) != ("'", '"') else []
            is_inside = was_inside or len(ends) > 1 or token.startswith("\\")
            out.append((CONTINUED if "\n" in token else "_") if is_inside else token)
        return "".join(out)

    def calls(self, names: set[str]) -> list[Call]:
        """Returns each command with one of these names."""
        return [call for call in self.commands if call.name in names]

    @cached_property
    def commands(self) -> list[Call]:
        calls = []
        for line in self.lines:
            for found in COMMAND.finditer(line.text):
                variables = dict(re.findall(r"(\w+)=(\S*)", found[1]))
                calls.append(Call(line, found[2], words(line.text[found.end(2) :]), variables))
        return calls


def words(text: str) -> list[str]:
    """Returns the words up to the end of the command, without their outer quotes."""
    found, position = [], 0
    while word := WORD.match(text, position):
        position = word.end()
        if word[1].startswith("#") or (word[1].isdigit() and text[position:].startswith(">")):
            break
        found.append(re.sub(r"""^(["'])(.*)\1$""", r"\2", word[1]))
    return found


def read(root: Path, path: str) -> Script:
    script, end_word, function = Script(path), "", ""
    for number, text in enumerate((root / path).read_text(encoding="utf-8").splitlines(), 1):
        if end_word:
            end_word = "" if text.strip() == end_word else end_word
            continue
        if text.lstrip().startswith("#"):
            continue
        if heredoc := HEREDOC.search(text):
            end_word = heredoc[1]
        ends_here = text in ("}", ")")
        for name in re.findall(r"; +([\w-]+)\(\) *[({]", text):
            script.functions.setdefault(name, number)
        if definition := DEFINITION.match(text):
            name = definition[2] or definition[3]
            script.functions.setdefault(name, number)
            if not definition[1]:
                script.outer_functions.add(name)
                function, ends_here = name, bool(re.search(r"[})]( +#.*)?$", text))
        script.lines.append(Line(number, text, function))
        function = "" if ends_here else function
    return script


class Scripts:
    """All scripts of the tests and benchmarks below a checkout's root."""

    def __init__(self, root: Path) -> None:
        self.root = root
        files = [*root.glob(f"{REAL}/**/*.sh"), *root.glob("benches/real/*.sh")]
        files += root.glob("integration/soak.sh")
        paths = sorted(str(file.relative_to(root)) for file in files)
        self.by_path = {path: read(root, path) for path in paths}
        for script in self.by_path.values():
            for line in script.lines:
                for name in SOURCE.findall(line.text):
                    end = "/" + re.sub(r"^(/|\.\./)+", "", name)
                    script.sources += [path for path in paths if f"/{path}".endswith(end)][:1]

    def sourced_by(self, script: Script) -> list[Script]:
        """Returns the script and all that it sources, each file after those that it sources."""
        found: dict[str, Script] = {}
        for path in script.sources:
            found |= {other.path: other for other in self.sourced_by(self.by_path[path])}
        return [*found.values(), script]

    def loaded_with(self, script: Script) -> list[Script]:
        """Like sourced_by. A situation also has the script with the name of its folder."""
        site = self.by_path.get(f"{Path(script.path).parent}.sh")
        is_situation = site is not None and not script.path.endswith("-guest.sh")
        return (self.sourced_by(site) if site and is_situation else []) + self.sourced_by(script)
