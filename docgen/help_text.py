"""Converts help texts and conditions to Markdown."""

import re
from collections.abc import Iterable

from protocol.experiment.base.condition import Not, Wanted
from protocol.experiment.base.custom_component import CUSTOM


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


def as_comparison(key: str, wanted: Wanted) -> str:
    """Return a comparison as code, such as `kind=tree|ring` or `clusters≠1`."""
    sign, values = ("≠", wanted.values) if isinstance(wanted, Not) else ("=", wanted)
    words = ("custom" if one == CUSTOM else '""' if one == "" else str(one).lower() for one in values)
    return f"`{key}{sign}{'|'.join(words)}`"
