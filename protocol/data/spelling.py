"""Names that people spell in several ways: of columns, categories and classes."""

import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from unicodedata import normalize

from protocol.wording import first_few

POINT_OR_THOUSANDS = re.compile(r"-?[1-9]\d{0,2}\.\d{3}")
"""A number whose point may be a decimal point, or separate thousands."""
_WHOLE = re.compile(r"([+-]?\d{1,18})(\.0*)?")


def name_key(name: str, *, match_case: bool = False) -> str:
    """Return what all spellings of a name have in common: spaces and letter case do not count."""
    plain = " ".join(normalize("NFC", name).split())
    return plain if match_case else plain.casefold()


def value_key(value: object, *, match_case: bool = False) -> str | int:
    """Return the key of a name; `07` and `7.0` are 7, as in a file that has only numbers in their column."""
    key = name_key(str(value), match_case=match_case)
    return int(whole[1]) if (whole := _WHOLE.fullmatch(key)) else key


def usual_spellings(counts: Mapping[str, int], *, match_case: bool = False) -> dict[str, str]:
    """Return the most frequent spelling of each name, by its key; counts: how often each spelling occurs."""
    usual: dict[str, str] = {}
    for name in sorted(counts, key=lambda name: (-counts[name], name)):
        usual.setdefault(name_key(name, match_case=match_case), name.strip() or name)
    return usual


def match_names(wanted: Sequence[str], names: Sequence[str]) -> dict[str, int]:
    """Return the index among the names of each wanted name that is there; exact matches come first.

    Letter case, and then spaces and underscores, count only where they tell two names apart.
    """
    found: dict[str, int] = {}
    keys: tuple[Callable[[str], str], ...] = (str, name_key, lambda name: re.sub("[ _]", "", name_key(name)))
    for key in keys:
        if lacking := [name for name in dict.fromkeys(wanted) if name and name not in found]:
            taken = set(found.values())
            free = {key(names[k]): k for k in reversed(range(len(names))) if k not in taken}
            found |= {name: free.pop(key(name)) for name in lacking if key(name) in free}
    return found


def list_pattern(name: str) -> str:
    """Return what the columns of one list share: `v[][]` for `v[2][0]`; empty for other columns."""
    pattern, num_indices = re.subn(r"\[\d+\]", "[]", name)
    return re.sub("[ _]", "", name_key(pattern)) if num_indices else ""


def list_name(name: str) -> str:
    """Return the name that a column has in its file: `v` for `v[2][0]`."""
    return re.sub(r"\[\d+\].*", "", name)


def shown(text: str, at_most: int = 60) -> str:
    """Return a user's text for a message of one line."""
    start = "".join(letter if letter.isprintable() else " " for letter in text[:at_most])
    return start + "…" * (len(text) > at_most)


def listed(names: Iterable[str], at_most: int = 30) -> str:
    """Quote the first of some names from a user's data, for a message of one line."""
    return first_few((shown(name, 80) for name in names), at_most)


def as_setting(names: Iterable[str]) -> str:
    """Return names as a list in TOML, the first hundred at most."""
    return json.dumps([name[:200] for name in names][:100], ensure_ascii=False)
