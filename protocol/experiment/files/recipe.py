"""The recipe of an experiment: the choices of `hearsay init` and of rules, which give way to the user's."""
# See docs/decisions/studies.md#recipes

import json
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace

from protocol.experiment.base.origins import Origin, Rank, Setting
from protocol.experiment.checks.traits import unproven_keys
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import Table, Value
from protocol.experiment.files.draft import Draft
from protocol.experiment.files.inactive import Settings, defaults, find_inactive, flat, value_of
from protocol.experiment.files.recipe_parts import (
    FALLBACKS,
    MAX_ADAMW_RATE,
    PARTS,
    WORDS,
    RecipePart,
    unsuitable_parts,
)
from protocol.experiment.files.recipe_rules import RATE
from protocol.experiment.files.request import RECIPE
from protocol.experiment.files.stack import Stack
from protocol.experiment.files.toml_text import key_of

KEY = RECIPE


def entries(settings: Settings) -> list[str | int | float | bool]:
    """Return the value of `recipe` that lists these settings."""
    return [f"{key}={_text(value)}" for key, value in settings.items()]


def chosen_in(stack: Stack) -> dict[str, object]:
    """Return the settings chosen automatically, by `hearsay init` or as defaults that depend on others."""
    settings = stack.names | stack.settings
    return {
        key: one.value
        for key, one in settings.items()
        if one.rank in (Rank.RULE, Rank.RECIPE) and not one.origin.by and key not in FALLBACKS
    }


def give_way(draft: Draft, listed: Sequence[str]) -> Draft:
    """Return the draft without the automatic choices (the recipe) that conflict with the user's settings.

    In each conflict, the least important automatic choice is replaced. A choice is replaced at most once and
    is never restored. Conflicts between the user's own settings remain.

    Args:
        draft: The settings with the whole recipe.
        listed: The entries of the file's recipe, including those whose settings the user has changed.
    """
    whole, keys = draft.stack, [*map(key_of, listed), *chosen_in(draft.stack)]
    displaced = set(unsuitable_parts({**draft.defaults, **whole.values}, keys)) if keys else set()
    is_refused = False
    while True:
        if displaced:
            draft = draft.with_stack(_without(whole, displaced, draft.defaults))
        blamed = _blamed(draft, draft.objections(), displaced)
        # What only lacks a proof of convergence may stay, unless the recipe must change in any case.
        is_refused = is_refused or bool(blamed - FALLBACKS.keys())
        if is_refused:
            blamed |= _blamed(draft, unproven_keys(draft.experiment), displaced) - FALLBACKS.keys()
        if not blamed:
            return draft
        displaced.add(min(blamed, key=_order))


def _blamed(draft: Draft, conflicts: Iterable[Collection[str]], displaced: set[str]) -> set[str]:
    """Return, for each conflict, the least important automatically chosen key that is not yet replaced."""
    stack = draft.effective
    yielding = {*chosen_in(draft.stack), *(key for key in FALLBACKS if stack.is_below(key, Rank.RULE))}
    named = ({*map(stack.root, keys)} & yielding - displaced for keys in conflicts)
    return {max(keys, key=_order) for keys in named if keys}


def _order(key: str) -> tuple[int, int, str]:
    """Return the sort key for replacing automatic choices: groups, then single settings, then defaults."""
    return (0, list(PARTS).index(key), "") if key in PARTS else (1, key in FALLBACKS, key)


def _without(whole: Stack, displaced: set[str], usual: Settings) -> Stack:
    """Return the settings with the automatic choices in `displaced` removed or replaced by substitutes."""
    stack = replace(whole, settings=dict(whole.settings), names=dict(whole.names))
    for key in sorted(displaced, key=_order):
        part = PARTS.get(key, RecipePart())
        for one in chosen_in(stack).keys() & {key, *part.others}:
            if stack.names.pop(one, None):
                stack.settings = {name: its for name, its in stack.settings.items() if its.origin.by != one}
            elif one in stack.suggested:
                stack.settings[one] = stack.suggested[one]
            else:
                del stack.settings[one]
        substitutes = (
            {key: FALLBACKS[key]} if key in FALLBACKS else part.substitutes({**usual, **stack.values})
        )
        origin = Origin(Rank.RULE, f"substitute, since other settings rule out the usual {key}")
        for one, value in substitutes.items():
            if stack.is_below(one, Rank.RULE):
                stack.settings[one] = Setting(value, origin)
    following = {
        one for key in displaced & PARTS.keys() for one in PARTS[key].followers({**usual, **stack.values})
    }
    return _without(stack, following, usual) if following else stack


def recipe_note(offered: Settings, fitted: Settings, experiment: Experiment, usual: Settings) -> str:
    """Return a note on the automatic choices (the recipe) that were replaced, or else added; may be empty.

    Args:
        offered: The values of the file's recipe that the user has not replaced.
        fitted: The chosen values after rules and `give_way`.
        experiment: The result.
        usual: The defaults.
    """
    if all(fitted.get(key) == value for key, value in offered.items()):
        new = {key: fitted[key] for key in experiment.recipe_keys if key not in offered}
        return f"chosen to suit your settings: {_briefly(new)}" if new else ""
    settings = flat(experiment)
    used = []
    dropped = []
    for key in {**offered, **fitted}:
        if offered.get(key) == fitted.get(key):
            continue
        before = _text(offered.get(key, usual.get(key)))
        if key not in settings or not settings[key] or find_inactive(settings, key):
            dropped.append(f"{key} = {before}")
        elif _text(settings[key]) != before:
            used.append(f"{key} = {_text(settings[key])}")
    verbs = {"drops": dropped, "uses": used}
    text = ", and ".join(f"{verb} {', '.join(some)}" for verb, some in verbs.items() if some)
    # A user who has chosen SGD in the file may mean the rate that is written there.
    if text and RATE in offered and settings[RATE] != offered[RATE]:
        text += f"; to keep the learning rate, add --set {RATE}={_text(offered[RATE])}"
    return text and f"the recipe gives way to your settings: it {text}"


def with_current_recipe(experiment: Experiment) -> Experiment:
    """Return the experiment with only those entries of its recipe that still hold."""
    if not experiment.recipe:
        return experiment
    kept = []
    for entry in experiment.recipe:
        key, _, text = entry.partition("=")
        if key in defaults() and _text(value_of(experiment, key)) == text and text in WORDS.get(key, [text]):
            kept.append(entry)
    return experiment.model_copy(update={KEY: tuple(kept)})


def recipe_warnings(experiment: Experiment) -> Iterator[str]:
    """Yield a warning for each setting of the user with which the recipe may train badly."""
    has_raw_labels = experiment.task.kind == "regression" and not experiment.scales_labels
    is_tuned = RATE in experiment.recipe_keys and not experiment.model.is_pretrained
    if has_raw_labels and is_tuned and (experiment.model.hidden or experiment.model.kind != "mlp"):
        yield (
            "these settings leave the labels unscaled, and the recipe suits labels of about 1; scale larger "
            "ones in the file or in your model, or set training.learning_rate"
        )
    rate = experiment.training.learning_rate
    if "training.optimiser" in experiment.recipe_keys and rate > MAX_ADAMW_RATE:
        yield (
            f"training.learning_rate = {rate:g} is high for the recipe's AdamW; set training.optimiser = sgd "
            "if it is meant for that"
        )


def _briefly(settings: Settings) -> str:
    """List settings by section, as in `training.optimiser = adamw, learning_rate = 0.01`."""
    sections: dict[str, list[str]] = {}
    for key, value in settings.items():
        section, _, name = key.partition(".")
        sections.setdefault(section, []).append(f"{name} = {_text(value)}")
    return "; ".join(f"{section}.{', '.join(some)}" for section, some in sections.items())


def _text(value: object) -> str:
    """Write a value as `--set` takes it."""
    if isinstance(value, str | float):
        return str(value).removesuffix(".0")
    return json.dumps(value, separators=(",", ":"), default=str)


def put_(table: Table, key: str, value: "Value | None") -> None:
    """Set a dotted key in nested tables; None removes it."""
    name, _, inner = key.partition(".")
    if inner:
        section = table.setdefault(name, {})
        if isinstance(section, dict):  # anything else is refused later
            put_(section, inner, value)
    elif value is None:
        table.pop(name, None)
    else:
        table[name] = value
