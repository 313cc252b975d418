"""Finds sites that seem to write the same classes with different codes."""

from collections.abc import Mapping
from itertools import combinations

from protocol.data.labels import LabelCounts
from protocol.data.spelling import listed, value_key

Codes = frozenset[int | str]


def unlike_codes(labels: Mapping[int, LabelCounts]) -> list[str]:
    """Return a warning if the labels of some devices, by number, look like other codes for the same classes.

    Sites may well have different classes, so only the usual confusions count, and only if no site has the
    classes of both.
    """
    first_with: dict[Codes, int] = {}
    for device, counts in labels.items():
        first_with.setdefault(frozenset(value_key(value) for value, _ in counts.values), device)
    widest = [codes for codes in first_with if not any(codes < other for other in first_with)]
    # Many different sets mean that the classes are spread over the sites.
    for one, other in combinations(widest if len(widest) == 2 else (), 2):
        if _are_recoded(one, other):
            found = " and ".join(
                f"{listed(map(str, sorted(codes)), 6)} at device {first_with[codes]}"
                for codes in (one, other)
            )
            return [
                f"labels are {found}, and count as {len(one | other)} classes; if they mean the same, use "
                "the same codes on all devices, and if not, list all in data.classes"
            ]
    return []


def _are_recoded(one: Codes, other: Codes) -> bool:
    """Return whether two sets are numbered from 0 and from 1, are 0/1 and -1/1, or are two pairs of words."""
    if len(one) != len(other) or len(one) < 2:
        return False
    if all(isinstance(code, str) for code in one | other):
        return len(one) == 2 and one.isdisjoint(other)
    from_zero, from_one = (frozenset(range(start, start + len(one))) for start in (0, 1))
    signs = frozenset((-1, 1))
    return {one, other} <= {from_zero, from_one, signs}
