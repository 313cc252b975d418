"""The recipe of an experiment: the choices of `hearsay init` and of rules, which give way to the user's."""
# See docs/decisions/studies.md#recipes

import json
from collections.abc import Callable, Collection, Iterator, Mapping
from copy import deepcopy
from dataclasses import dataclass
from functools import cache, cached_property
from pathlib import Path
from typing import NamedTuple, TypeAlias

from protocol.components.loader import read_keywords
from protocol.errors import BadInput, nearest
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.checks.traits import unproven_warnings
from protocol.experiment.experiment import Experiment
from protocol.experiment.files import methods
from protocol.experiment.files.custom_options import Table, Value
from protocol.experiment.files.inactive import (
    Settings,
    defaults,
    find_inactive,
    flat,
    inactive,
    is_spelled_out,
)
from protocol.experiment.files.recipe_parts import MAX_ADAMW_RATE, PARTS, WORDS, RecipePart, unsuitable_parts
from protocol.experiment.files.recipe_rules import RATE, choose
from protocol.experiment.files.resolve import InvalidSettings, names_key, settings_in
from protocol.experiment.files.toml_text import key_of, parse_value

KEY = "recipe"
Displaced: TypeAlias = frozenset[str]
"""The parts that give way, each named by its leading setting."""


def entries(settings: Settings) -> list[str | int | float | bool]:
    """Return the value of `recipe` that lists these settings."""
    return [f"{key}={_text(value)}" for key, value in settings.items()]


def chosen_settings(table: Table, source: str) -> dict[str, Value]:
    """Return the settings that still have the value which the table's recipe lists; raises BadInput."""
    listed = table.get(KEY, [])
    if not isinstance(listed, list) or not all(isinstance(one, str) and "=" in one for one in listed):
        raise BadInput(f'{source}: {KEY}: expected a list of settings, as in ["training.schedule=cosine"]')
    written = dict(settings_in(table))
    chosen = {}
    for entry in listed:
        key, _, text = map(str.strip, str(entry).partition("="))
        if key not in defaults() and key != methods.KEY:
            raise BadInput(f"{source}: {KEY}: unknown setting {key!r}; {nearest(key, defaults())}")
        value = parse_value(text)
        if written.get(key, defaults().get(key)) == value and value in WORDS.get(key, [value]):
            chosen[key] = value
    return chosen


class _Trial(NamedTuple):
    """What speaks against an experiment without some parts of its recipe."""

    errors: frozenset[str] = frozenset()
    warnings: frozenset[str] = frozenset()
    is_cut_short: bool = False
    """Whether one error has ended the checks, and may hide others."""

    @property
    def objections(self) -> frozenset[str]:
        return self.errors | self.warnings

    @property
    def rank(self) -> tuple[bool, int, int]:
        return self.is_cut_short, len(self.errors), len(self.warnings)


@dataclass(frozen=True)
class Recipe:
    """The table of an experiment, and which of its settings may give way."""

    table: Table
    overrides: Settings
    chosen: Mapping[str, Value]
    """The settings of the recipe that the user has neither edited nor overridden."""
    usual: Settings
    """The defaults."""

    @classmethod
    def read(cls, table: Table, overrides: Settings, source: str, usual: Settings) -> "Recipe":
        """Return the recipe of a table; raises BadInput."""
        chosen = chosen_settings(table, source)
        left = {key: value for key, value in chosen.items() if not names_key(list(overrides), key)}
        return cls(deepcopy(table), overrides, left, usual)

    @property
    def settings(self) -> Settings:
        """The value of each setting, before methods and profiles are applied."""
        return {**self.usual, **dict(settings_in(self.table)), **self.overrides}

    def with_rules(
        self, draft: Callable[[Table], Experiment | None], of_stages: Table | None = None
    ) -> "Recipe":
        """Return the recipe with the values that rules choose for the settings that are still open.

        Args:
            draft: Applies the overrides to a table, and returns what it sets and implies.
            of_stages: The choices for the settings that all stages of the file share.
        """
        experiment = None if self._is_spelled_out else draft(deepcopy(self.table))
        if experiment is None:
            return self
        # The name of a method only suggests its tunable values.
        taken = dict(settings_in(experiment.model_dump(exclude_unset=True))).keys() - methods.TUNABLE
        if experiment.model.kind == "tabular":  # one of its settings implies it, but does not name it
            taken.discard("model.kind")
        found = choose(experiment, lambda key: key not in taken and self._is_open(key), of_stages)
        if not found:
            return self
        table = deepcopy(self.table)
        for key, value in found.items():
            put_(table, key, deepcopy(value))
        table[KEY] = [*self._listed, *entries(found)]
        return Recipe(table, self.overrides, {**self.chosen, **found}, self.usual)

    @property
    def _listed(self) -> list[str]:
        listed = self.table.get(KEY, [])
        assert isinstance(listed, list)
        return [str(one) for one in listed]

    def give_way(self, build: Callable[[Table], Experiment], folder: Path) -> "Recipe":
        """Return the recipe without the parts that the user's settings rule out.

        If the user's settings conflict with each other, the result is as close to valid as possible, so that
        building it names only their conflict.

        Args:
            build: Applies the overrides to a table and builds its experiment; raises BadInput.
            folder: The folder with the files of custom components.
        """

        @cache
        def attempt(displaced: Displaced) -> _Trial:
            try:
                experiment = build(self._without(displaced).table)
            except InvalidSettings as error:
                return _Trial(frozenset(error.errors))
            except BadInput as error:
                return _Trial(frozenset([str(error)]), is_cut_short=True)
            return _Trial(warnings=frozenset(unproven_warnings(experiment)))

        replaced = frozenset(self._replaced(folder))
        if not attempt(replaced).errors:
            return self._without(replaced)
        displaced = min(self._search(replaced, attempt), key=lambda one: attempt(one).rank)
        for key in sorted(displaced - replaced):  # a later step may have made an earlier one unnecessary
            if attempt(displaced - {key}).rank <= attempt(displaced).rank:
                displaced -= {key}
        return self._without(displaced)

    def _search(self, displaced: Displaced, attempt: Callable[[Displaced], _Trial]) -> Iterator[Displaced]:
        """Yield ever more displaced parts, as long as a further one removes an error or a warning."""
        yield displaced
        while objections := attempt(displaced).objections:
            # In a tie, a single setting gives way rather than a whole part.
            keys = sorted(self._without(displaced).chosen, key=lambda key: (key in PARTS, key))
            candidates = [displaced | {key} for key in keys]
            helpful = [one for one in candidates if objections - attempt(one).objections]
            if not helpful:
                return
            displaced = min(helpful, key=lambda one: attempt(one).rank)
            yield displaced

    def _replaced(self, folder: Path) -> Iterator[str]:
        """Yield the parts that would defeat a choice of the user, although they cause no error."""
        settings = self.settings
        yield from unsuitable_parts(settings, [key_of(one) for one in self._listed])
        for key in PARTS.keys() - self.overrides.keys():
            if is_custom(settings[key]):  # it would get the settings of the built-in one as its options
                taken = read_keywords(str(settings[key]), folder)
                for one in self.chosen:
                    found = find_inactive(settings, one)
                    if found and key in found.causes and one.partition(".")[2] not in taken:
                        yield one
        method = methods.METHODS.get(str(self.table.get(methods.KEY)))
        if method and methods.KEY not in (*self.chosen, *self.overrides):
            needed = {**methods.PLAIN, **method.defining, **method.network}
            yield from (key for key, value in self.chosen.items() if needed.get(key, value) != value)

    def _without(self, displaced: Collection[str]) -> "Recipe":
        """Return the recipe with substitutes in place of some parts."""
        table = deepcopy(self.table)
        chosen = dict(self.chosen)
        result = Recipe(table, self.overrides, chosen, self.usual)
        for key in [one for one in dict.fromkeys([*PARTS, *sorted(displaced)]) if one in displaced]:
            part = PARTS.get(key, RecipePart())
            for one in chosen.keys() & {key, *part.others}:
                # Among spelled-out defaults, each would imply its own value for a missing setting.
                put_(table, one, self._default(one) if self._is_spelled_out else None)
                del chosen[one]
            for one, value in part.substitutes(result.settings).items():
                if result._is_open(one):
                    put_(table, one, value)
                    chosen[one] = value
        following = {one for key in PARTS.keys() & displaced for one in PARTS[key].followers(result.settings)}
        if following:
            return result._without(following)
        table[KEY] = entries(chosen)
        return result

    @cached_property
    def _is_spelled_out(self) -> bool:
        return is_spelled_out(dict(settings_in(self.table)))

    def _is_open(self, key: str) -> bool:
        """Return whether nobody has chosen a setting."""
        written = dict(settings_in(self.table))
        if names_key(list(self.overrides), key):
            return False
        return key not in written or (self._is_spelled_out and written[key] == self.usual[key])

    def _default(self, key: str) -> "Value | None":
        return parse_value(_text(self.usual[key])) if key in self.usual else None

    def notes(self, fitted: "Recipe", experiment: Experiment) -> Iterator[str]:
        """Yield a line on what a file's recipe has given up, or else on what rules have chosen.

        Args:
            fitted: The result of `with_rules` and `give_way`.
            experiment: Its experiment.
        """
        if all(fitted.chosen.get(key) == value for key, value in self.chosen.items()):
            new = {key: value for key, value in fitted.chosen.items() if key not in self.chosen}
            if new := {key: value for key, value in new.items() if not inactive(experiment, key)}:
                yield f"chosen to suit your settings: {_briefly(new)}"
        elif changes := self._changes(fitted, experiment):
            yield f"the recipe gives way to your settings: it {changes}"

    def _changes(self, fitted: "Recipe", experiment: Experiment) -> str:
        settings = flat(experiment)
        used = []
        dropped = []
        for key in {**self.chosen, **fitted.chosen}:
            if self.chosen.get(key) == fitted.chosen.get(key):
                continue
            before = _text(self.chosen.get(key, self.usual.get(key)))
            if key not in settings or not settings[key] or find_inactive(settings, key):
                dropped.append(f"{key} = {before}")
            elif _text(settings[key]) != before:
                used.append(f"{key} = {_text(settings[key])}")
        verbs = {"drops": dropped, "uses": used}
        text = ", and ".join(f"{verb} {', '.join(some)}" for verb, some in verbs.items() if some)
        # A user who has chosen SGD in the file may mean the rate that is written there.
        if text and RATE in self.chosen and settings[RATE] != self.chosen[RATE]:
            text += f"; to keep the learning rate, add --set {RATE}={_text(self.chosen[RATE])}"
        return text


def with_current_recipe(experiment: Experiment) -> Experiment:
    """Return the experiment with only those entries of its recipe that still hold."""
    if not experiment.recipe:
        return experiment
    settings = flat(experiment)
    kept = []
    for entry in experiment.recipe:
        key, _, text = entry.partition("=")
        if _text(settings.get(key)) == text and text in WORDS.get(key, [text]):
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


def _briefly(settings: Mapping[str, Value]) -> str:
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
