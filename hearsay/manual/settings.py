"""Explains settings in the terminal, by their help texts."""

import json
from collections.abc import Iterable, Sequence
from itertools import product
from typing import TypeAlias

from hearsay.manual.wrapping import MAX_WIDTH, labelled, wrap
from protocol.experiment.base.condition import Condition, Not, Unless, Wanted, When, in_sentences, in_words
from protocol.experiment.base.custom_component import CUSTOM, PART_KEYS
from protocol.experiment.files.descriptions import choices, description, summary
from protocol.experiment.files.fields import all_fields, limits_of, settings_of

_MAX_IN_FULL = 3
"""More settings of one name, such as `kind`, get a line each."""
Case: TypeAlias = dict[str, Wanted]
"""Settings that must all have a wanted value."""


def explain_settings(keys: Sequence[str], width: int = MAX_WIDTH) -> str:
    """Return the help on some settings or sections."""
    if len(keys) > _MAX_IN_FULL:
        return _overview(keys, width)
    return "\n\n".join(_section(key, width) if settings_of(key) else _setting(key, width) for key in keys)


def _section(key: str, width: int) -> str:
    return "\n".join([f"[{key}]", *wrap(description(key), width, "  "), _overview(settings_of(key), width)])


def _overview(keys: Sequence[str], width: int) -> str:
    lines = labelled([(key, summary(key)) for key in keys], width)
    return "\n".join([*lines, *wrap(f"`hearsay docs {keys[0]}` explains one of them.", width)])


def _setting(key: str, width: int) -> str:
    field = all_fields().get(key)
    values = choices(key)
    if key in PART_KEYS:
        values.append(f"or your own {CUSTOM}")
    facts = []
    if field is not None and not field.is_required() and field.default is not None:
        facts.append(f"Default: {_as_toml(field.default)}.")
    if field is not None and (limits := limits_of(field)):
        facts.append(f"Numbers: {limits}.")
    if values:
        facts.append(f"Choices: {', '.join(values)}.")
    section, _, name = key.rpartition(".")
    if not section:
        usage = f"Write {name} = VALUE before the first section, or --set {key}=VALUE."
    elif all_fields()[section].default == ():
        usage = f"Write {name} = VALUE under [[{section}]]."
    else:
        usage = f"Write {name} = VALUE under [{section}], or --set {key}=VALUE."
    lines = wrap(key, width) + _description(key, width)
    return "\n".join(lines + wrap(" ".join(facts), width, "  ") + wrap(usage, width, "  "))


def _as_toml(value: object) -> str:
    return json.dumps(value).replace("Infinity", "inf")


def _description(key: str, width: int) -> list[str]:
    if (when := when_of(key)) is None:
        return wrap(description(key), width, "  ")
    name = key.rpartition(".")[2]
    sentence, cases = describe(when.conditions(), key.removesuffix(name))
    lines = wrap(description(key).removesuffix(when.help(name)) + sentence, width, "  ")
    for case in cases:
        lines += wrap(case, width, "  • ")
    return lines + wrap(when.exception(), width, "  ")


def when_of(key: str) -> When | None:
    """Return the conditions that a setting declares."""
    metadata = all_fields()[key].metadata if key in all_fields() else ()
    return next((one for one in metadata if isinstance(one, When)), None)


def describe(conditions: Sequence[Condition], prefix: str) -> tuple[str, list[str]]:
    """Return a sentence and the items of the list that follows it; prefix: of the section, as `data.`."""
    simple = [one for one in conditions if len(one) == 1]
    compound = [one for one in conditions if len(one) > 1]
    if len(conditions) == 1 or not compound:
        return in_sentences(conditions), []
    start = f"{in_sentences(simple)} In addition, one of these must hold:" if simple else ""
    items = [", and ".join(map(in_words, case, case.values())) + "." for case in cases(compound, prefix)]
    return start or "It applies only if one of these holds:", items


def cases(conditions: Sequence[Condition], prefix: str) -> list[Case]:
    """Return the ways in which all conditions can hold: their disjunctive normal form."""
    found = [_joined(choice) for choice in product(*(one.items() for one in conditions))]
    kept: list[Case] = []
    for case in sorted(found, key=len):
        for simpler in kept:
            if len(simpler) == 1:
                case = _without(case, simpler)
        if all(case.values()):
            kept.append(case)
    # A named setting must apply, too: `data.test` implies a table, which its case should say.
    named = {key for case in kept for key in case}
    return [
        _joined([*_implied(case, named, prefix), *case.items()]) if len(case) > 1 else case for case in kept
    ]


def _joined(comparisons: Iterable[tuple[str, Wanted]]) -> Case:
    case: Case = {}
    for key, wanted in comparisons:
        case[key] = _both(case.get(key, wanted), wanted)
    return case


def _both(first: Wanted, second: Wanted) -> Wanted:
    if isinstance(first, tuple):
        return tuple(
            value
            for value in first
            if (value in second if isinstance(second, tuple) else value not in second.values)
        )
    if isinstance(second, tuple):
        return _both(second, first)
    return type(second)(tuple(dict.fromkeys(first.values + second.values)))


def _without(case: Case, simpler: Case) -> Case:
    """Remove from a case the values that a case of one comparison already covers."""
    [(key, covered)] = simpler.items()
    if key not in case:
        return case
    return case | {key: _both(case[key], Not(covered) if isinstance(covered, tuple) else covered.values)}


def _implied(case: Case, named: set[str], prefix: str) -> Iterable[tuple[str, Wanted]]:
    for key, wanted in case.items():
        if (when := when_of(prefix + key)) and not when.also and not isinstance(wanted, Unless):
            for condition in when.conditions():
                if len(condition) == 1 and condition.keys() <= named:
                    yield from condition.items()
