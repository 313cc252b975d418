"""Conditions on settings, written so that they can be both tested and printed.

A comparison is `KEY = A|B` or `KEY != A|B`. The value `custom` stands for any custom component.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from math import inf
from typing import TypeAlias

from protocol.experiment.base.custom_component import CUSTOM, is_custom

_VALUES: Mapping[str, str | float] = {"true": True, "false": False, "inf": inf, '""': "", "custom": CUSTOM}


@dataclass(frozen=True)
class Not:
    """Any value but these."""

    values: tuple[str | float, ...]


class Unless(Not):
    """Any value but these, also if the setting itself has no effect."""


Wanted: TypeAlias = tuple[str | float, ...] | Not
Condition: TypeAlias = Mapping[str, Wanted]
"""Settings, one of which must have a wanted value, and an effect itself."""


class When:
    """Annotates a setting, or a whole section, with the conditions under which it has an effect.

    Args:
        conditions: All must hold. Each has comparisons joined by `or`. Keys without a dot are in the same
            section. After `unless`, a comparison must fail, and its setting need not have an effect.
        also: A value of the setting, and a comparison with which that value has an effect in any case.
    """

    def __init__(self, *conditions: str, also: tuple[str | bool, str] | None = None) -> None:
        self._conditions, self.also = conditions, also

    def conditions(self, prefix: str = "") -> tuple[Condition, ...]:
        """Return the conditions; prefix: of the keys in this section, such as `radio.`."""
        return tuple(dict(comparison(one, prefix) for one in text.split(" or ")) for text in self._conditions)

    def help(self, name: str) -> str:
        """Return the end of the help text of the setting or section with this name."""
        clauses = (" or ".join(map(in_words, one, one.values())) for one in self.conditions())
        is_own_switch = any(f"{name}." in text for text in self._conditions)
        text = f"{'Its other settings apply' if is_own_switch else 'Applies'} if {', and if '.join(clauses)}."
        if self.also:
            text += f" {quoted(self.also[0])} also applies if {in_words(*comparison(self.also[1]))}."
        return text


def comparison(text: str, prefix: str = "") -> tuple[str, Wanted]:
    """Parse a comparison into its key and the wanted values."""
    key, sign, words = text.removeprefix("unless ").split()
    values = tuple(int(word) if word.isdigit() else _VALUES.get(word, word) for word in words.split("|"))
    wanted: dict[str, Wanted] = {"=": values, "!=": Not(values)}
    return key if "." in key else prefix + key, Unless(values) if text.startswith("unless ") else wanted[sign]


def is_wanted(value: object, wanted: Wanted) -> bool:
    """Say whether a value is among the wanted ones."""
    if isinstance(wanted, tuple):
        return value in wanted or (CUSTOM in wanted and is_custom(value))
    return not is_wanted(value, wanted.values)


def in_words(key: str, wanted: Wanted) -> str:
    """Return a comparison as Markdown, such as "`kind` is `tree` or `ring`"."""
    *others, last = map(quoted, wanted.values if isinstance(wanted, Not) else wanted)
    values = f"{', '.join(others)} or {last}" if others else last
    return f"`{key}` {'is not' if isinstance(wanted, Not) else 'is'} {values}"


def quoted(value: object) -> str:
    """Return a value of a comparison as Markdown."""
    return "custom" if value == CUSTOM else "empty" if value == "" else f"`{value}`".lower()
