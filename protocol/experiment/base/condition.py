"""Conditions on settings, written so that they can be both tested and printed.

A comparison is `KEY = A|B` or `KEY != A|B`. The value `custom` stands for any custom component.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from math import inf
from typing import TypeAlias

from protocol.experiment.base.custom_component import CUSTOM, is_custom

_VALUES: Mapping[str, str | float] = {"true": True, "false": False, "inf": inf, '""': "", "custom": CUSTOM}
FILE = "FILE.csv"
"""Placeholder for the name of any file, in a setting that also accepts words."""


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
        is_own_switch = any(f"{name}." in text for text in self._conditions)
        subject = "Its other settings apply" if is_own_switch else "It applies"
        return f"{in_sentences(self.conditions(), subject)} {self.exception()}".rstrip()

    def exception(self) -> str:
        """Return the sentence on the value that has an effect in a further case; empty if there is none."""
        if not self.also:
            return ""
        return f"The value {quoted(self.also[0])} also applies if {in_words(*comparison(self.also[1]))}."


def comparison(text: str, prefix: str = "") -> tuple[str, Wanted]:
    """Parse a comparison into its key and the wanted values."""
    key, sign, words = text.removeprefix("unless ").split()
    values = tuple(int(word) if word.isdigit() else _VALUES.get(word, word) for word in words.split("|"))
    wanted: dict[str, Wanted] = {"=": values, "!=": Not(values)}
    return key if "." in key else prefix + key, Unless(values) if text.startswith("unless ") else wanted[sign]


def is_wanted(value: object, wanted: Wanted) -> bool:
    """Say whether a value is among the wanted ones."""
    if isinstance(wanted, tuple):
        is_own = (CUSTOM in wanted and is_custom(value)) or (FILE in wanted and names_file(value))
        return value in wanted or is_own
    return not is_wanted(value, wanted.values)


def names_file(value: object) -> bool:
    """Say whether the value of a setting that also accepts words is a file; no word has a dot or a slash."""
    return isinstance(value, str) and ("." in value or "/" in value)


def in_sentences(conditions: Sequence[Condition], subject: str = "It applies") -> str:
    """Return conditions as Markdown. One with alternatives has its own sentence, so no "or" is ambiguous."""
    simple = [alternatives(one) for one in conditions if len(one) == 1]
    compound = [one for one in conditions if len(one) > 1]
    if not simple:
        first = alternatives(compound.pop(0))
    elif len(simple) == 1:
        first = simple[0]
    else:
        first = f"{', '.join(simple[:-1])}, and {simple[-1]}"
    further = [f"In addition, {', or '.join(map(_required, one, one.values()))}." for one in compound]
    return " ".join([f"{subject} only if {first}.", *further])


def alternatives(condition: Condition) -> str:
    """Return the comparisons of a condition as Markdown, to follow an "if"."""
    return ", or if ".join(map(in_words, condition, condition.values()))


def in_words(key: str, wanted: Wanted) -> str:
    """Return a comparison as Markdown, such as "`kind` is `tree` or `ring`"."""
    is_negated, values = _described(wanted)
    return f"`{key}` {'is not' if is_negated else 'is'} {values}"


def _required(key: str, wanted: Wanted) -> str:
    is_negated, values = _described(wanted)
    return f"`{key}` must {'not be' if is_negated else 'be'} {values}"


def _described(wanted: Wanted) -> tuple[bool, str]:
    """Return whether the values are ruled out, and their list; "not false" becomes "true"."""
    values = wanted.values if isinstance(wanted, Not) else wanted
    if isinstance(wanted, Not) and len(values) == 1 and isinstance(values[0], bool):
        return False, quoted(not values[0])
    *others, last = map(quoted, values)
    return isinstance(wanted, Not), f"{', '.join(others)} or {last}" if others else last


def quoted(value: object) -> str:
    """Return a value of a comparison as Markdown."""
    if value == FILE:
        return f"`{FILE}`"
    return "a custom component" if value == CUSTOM else "empty" if value == "" else f"`{value}`".lower()
