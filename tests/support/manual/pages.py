"""The guides, and the steps that their code blocks ask a reader to take."""

import re
from dataclasses import dataclass

from tests.support import ROOT

FILE_NAME = re.compile(r"# ([\w./-]+\.(?:py|toml))\b")
BLOCK = re.compile(r"^```(sh|console|python|toml)\n(.+?)^```", re.MULTILINE | re.DOTALL)
GUIDES = [
    str(file.relative_to(ROOT))
    for pattern in ("README.md", "docs/*.md", "docs/papers/*.md", "docs/rules/*.md")
    for file in sorted(ROOT.glob(pattern))
]


@dataclass(frozen=True)
class Command:
    """A command of a `sh` or `console` block, on one line, and the lines of output shown below it."""

    language: str
    line: str
    shown: tuple[str, ...] = ()

    def has(self, part):
        """Say whether the line has a part; a line break in the part stands for either end of the line."""
        return part in f"\n{self.line}\n"

    def is_in(self, table, page):
        """Say whether a table names this command."""
        return any(self.has(part) for part in table.get(page, ()))

    def entries(self, table, page):
        """Return the values that a table has for this command."""
        return [value for part, value in table.get(page, {}).items() if self.has(part)]


@dataclass(frozen=True)
class File:
    """A block whose first line is `# NAME`."""

    name: str
    text: str


@dataclass(frozen=True)
class Program:
    """The blocks of `python` between two commands, which share their variables."""

    text: str


def text_of(page):
    return (ROOT / page).read_text(encoding="utf-8")


def steps_of(text):
    """Return the commands, files and programs of a page's text, in their order."""
    steps = []
    program = ""
    for language, block in BLOCK.findall(text):
        if language in ("sh", "console"):
            steps += [Program(program)] if program else []
            steps += _commands(language, block)
            program = ""
        elif named := FILE_NAME.match(block):
            steps.append(File(named[1], block))
        elif language == "python":
            program += block
    return [*steps, Program(program)] if program else steps


def commands_of(page):
    return [step for step in steps_of(text_of(page)) if isinstance(step, Command)]


def _commands(language, block):
    block = re.sub(r" *\\\n *", " ", block)
    if language == "sh":
        return [Command(language, line) for line in block.splitlines() if line]
    unprompted, *prompted = re.split(r"^\$ ", block, flags=re.MULTILINE)
    assert not unprompted, f"a block of console must begin with `$ `:\n{block}"
    return [Command(language, line, tuple(shown)) for line, *shown in map(str.splitlines, prompted)]
