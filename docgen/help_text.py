"""Converts help texts to Markdown."""

import re
from collections.abc import Iterable


def as_markdown(text: str) -> str:
    """Return a help text as one line of Markdown: only backticks are markup, and pages become links."""
    pieces = " ".join(text.split()).split("`")
    for number in range(0, len(pieces), 2):
        plain = re.sub(r"([*\[\]|])", r"\\\1", pieces[number]).replace("<", "&lt;")
        pieces[number] = re.sub(r"(?<![\w-])--[a-z][a-z-]*|\$\w+", r"`\g<0>`", plain)
    pieces[1::2] = [re.sub(r"^([\w.]+) = ", r"\1=", code) for code in pieces[1::2]]  # as in conditions
    return re.sub(r"(?<!^Example: )`hearsay docs ([a-z/-]+)`", r"[\1](\1.md)", "`".join(pieces))


def bullets(items: Iterable[str]) -> str:
    """Return a list in Markdown. Further lines of an item are indented, so lists can be nested."""
    return "\n".join("- " + item.replace("\n", "\n    ") for item in items)


def table(header: list[str], rows: Iterable[list[str]]) -> str:
    """Return a table in Markdown."""
    return "\n".join(f"| {' | '.join(row)} |" for row in (header, ["---"] * len(header), *rows))
