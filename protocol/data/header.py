"""The names of a device's columns, which are checked before it sends any of their values."""

import re
from collections.abc import Collection
from difflib import SequenceMatcher
from typing import Annotated

from pydantic import FailFast

from protocol.data.record import Record
from protocol.data.spelling import listed, name_key, shown
from protocol.errors import BadInput

MIN_SIMILARITY = 0.75
MIN_PART_CHARACTERS = 4
"""A name of this length is also a near miss of any name that contains it."""


class Header(Record):
    """The column names of one device's table."""

    features: Annotated[tuple[str, ...], FailFast()] = ()
    """The columns that give features; empty if they are too many for one message."""
    unmatched_ignores: Annotated[tuple[str, ...], FailFast()] = ()
    """The names in `data.ignore` that the table lacks."""
    common_fingerprint: str = ""
    """Replaces the names for a table that all devices should have. If theirs differ, each is a site's own."""


def check_ignored(headers: Collection[Header], *, are_all: bool) -> None:
    """Raise BadInput for a name in `data.ignore` that seems to be mistyped.

    Args:
        headers: The headers of at least one device.
        are_all: Whether no other device will join. Otherwise, a later one may have the column, so only a
            near miss of another name is refused.
    """
    features = dict.fromkeys(name for header in headers for name in header.features)
    for name in sorted(set.intersection(*(set(header.unmatched_ignores) for header in headers))):
        problem = f"data.ignore = {shown(name)}: no device has such a column"
        if similar := [feature for feature in features if _is_near_miss(name, feature)]:
            raise BadInput(f"{problem}; did you mean {shown(similar[0])!r}?")
        if are_all:
            raise BadInput(f"{problem}; remove it, or name one of: {listed(features) or 'their columns'}")


def _is_near_miss(name: str, other: str) -> bool:
    shorter, longer = sorted((name_key(name), name_key(other)), key=len)
    if len(shorter) >= MIN_PART_CHARACTERS and shorter in longer:
        return True
    if shorter in re.split(r"[\W_]+", longer):
        return True
    return (
        sorted(shorter) == sorted(longer) or SequenceMatcher(None, shorter, longer).ratio() >= MIN_SIMILARITY
    )
