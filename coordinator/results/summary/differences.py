"""Automatic choices that differ between compared runs, which then differ in more than the user has varied."""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from coordinator.results.summary.choices import SEVERAL, Choices, Value, has_effect
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.inactive import flat, nested, value_of, without_inactive
from protocol.experiment.files.resolve import parse
from protocol.wording import first_few

BY_DEFINITION = ("attack.strength", "device.cycles_per_sample", "graph.rows")
"""Choices that only restate the kind of attack, the size of the model or the number of devices. One value for
all runs would make their comparison worse, so tables show them without a warning."""
NO_REMEDY = "no value fits all of them, so the results differ for this reason, too"


@dataclass(frozen=True)
class Compared:
    """One of several runs that are compared."""

    title: str
    experiment: Experiment
    choices: Choices
    """Its automatic choices, as far as they are known."""
    with_settings: Callable[[Choices], Experiment]
    """Returns its experiment as it would be with further settings; raises BadInput."""
    defaults: Collection[str] = ()
    """Keys that the user has left at their defaults."""
    announced: Collection[str] = ()
    """Choices that come with the name of its method; tables show them without a warning."""
    of_recipe: Mapping[str, object] = field(default_factory=dict)
    """The values of the recipe in its file, and None for settings that came with a substitute."""


@dataclass(frozen=True)
class Differences:
    """The automatic choices that differ between some runs."""

    values: tuple[Choices, ...]
    """For each run: its value of each of these settings, unless that is unknown or has no effect there."""
    warnings: tuple[str, ...]


def as_options(settings: Choices) -> str:
    """Return the advice to add settings to a command."""
    return "add " + " ".join(f"--set {key}={shown(value)}" for key, value in settings.items())


def find_differences(runs: Sequence[Compared], advise: Callable[[Choices], str] = as_options) -> Differences:
    """Return the automatic choices that differ between runs; advise: says how to give all runs some settings.

    A choice gets a warning if it differs among the runs that leave it open. The remedy is tried on the
    experiments of all runs.
    """
    values, warnings = tuple(Choices() for _ in runs), dict[str, str]()
    of_recipe: dict[str, dict[int, Value]] = {}
    for key in sorted({key for run in runs for key in run.choices}):
        known = {k: value for k, run in enumerate(runs) if (value := _value(run, key)) is not None}
        if len(set(known.values())) < 2:
            continue
        for k, value in known.items():
            values[k][key] = value
        open_ = {k: known[k] for k in _open_runs(runs, key) if k in known}
        if len(set(open_.values())) < 2 or key in BY_DEFINITION:
            continue
        if any(key in run.of_recipe for run in runs):
            of_recipe[key] = open_
        else:
            is_asked = key == "aggregation.kind" and all(
                runs[k].experiment.aggregation.kind != "auto" for k in open_
            )
            if is_asked and all(runs[k].experiment.aggregation.kind in str(open_[k]) for k in open_):
                continue  # gossip has only bridged some rounds, and those runs warn of that themselves
            how = (
                "falls back to another kind where it is impossible" if is_asked else "is chosen automatically"
            )
            warnings[key] = (
                f"{key} {how}, and differs between the runs: {_listed(runs, open_)}; "
                f"{_remedy(runs, key, open_, advise)}"
            )
    if "aggregation.correction" in warnings:  # its remedy also removes the step size
        warnings.pop("aggregation.correction_step", None)
    if of_recipe:
        warnings["recipe"] = _recipe_warning(runs, of_recipe, advise)
    return Differences(values, tuple(warnings.values()))


def repeated(title: str, experiment: Experiment, choices: Choices) -> Compared:
    """Return a run of `--compare`, whose settings are those of the first run except for its condition."""

    def with_settings(settings: Choices) -> Experiment:
        if experiment.aggregation.kind == "none":  # `isolated` and `centralized` replace the whole section
            settings = {key: value for key, value in settings.items() if not key.startswith("aggregation.")}
        return parse(nested(flat(experiment) | settings), source=title)

    return Compared(title, experiment, choices, with_settings)


def shown(value: Value) -> str:
    """Write a value as `--set` takes it."""
    return (
        str(value).lower()
        if isinstance(value, bool)
        else f"{value:g}"
        if isinstance(value, float)
        else str(value)
    )


def _value(run: Compared, key: str) -> Value | None:
    """Return the value that a run has chosen or was given; None if it is unknown or has no effect."""
    if key in run.choices:
        return run.choices[key]
    if not has_effect(run.experiment, key):
        return None
    given = value_of(run.experiment, key)
    return None if given == "auto" else given if isinstance(given, bool | int | float | str) else str(given)


def _open_runs(runs: Sequence[Compared], key: str) -> list[int]:
    """Return the runs in which the user has not decided on a setting."""
    # Also a ring that was possible, if another one became gossip.
    asked = {
        value_of(run.experiment, key) for run in runs if key == "aggregation.kind" and key in run.choices
    }
    return [
        k
        for k, run in enumerate(runs)
        if key not in run.announced
        and (key in run.choices or key in run.defaults or run.experiment.aggregation.kind in asked)
    ]


def _listed(runs: Sequence[Compared], values: Mapping[int, Value]) -> str:
    """Return each value with the first run that has it."""
    titles: dict[Value, list[str]] = {}
    for k, value in values.items():
        titles.setdefault(value, []).append(runs[k].title)
    parts = [
        f"{shown(value)} ({first}{f' and {len(others)} more' if others else ''})"
        for value, (first, *others) in titles.items()
    ]
    return first_few(parts, 4)


def _remedy(
    runs: Sequence[Compared], key: str, open_: Mapping[int, Value], advise: Callable[[Choices], str]
) -> str:
    """Return how the runs that leave a setting open get the same value, without any change to the others."""
    others, apart = [run for k, run in enumerate(runs) if k not in open_], ""
    for settings in _candidates(key, set(open_.values())):
        if any(_tried(runs[k], settings) is None for k in open_):
            continue
        if all(_tried(run, settings) == _effective(run.experiment) for run in others):
            return f"for a controlled comparison, {advise(settings)}"
        apart = apart or f"for a controlled comparison, run these separately, and {advise(settings)}"
    return apart or NO_REMEDY


def _recipe_warning(
    runs: Sequence[Compared], values: Mapping[str, Mapping[int, Value]], advise: Callable[[Choices], str]
) -> str:
    """Return one warning for all settings of a recipe that differ; values: those of each run, by key."""
    listed = "; ".join(f"{key} = {_listed(runs, by_run)}" for key, by_run in values.items())
    # A value that has given way in one run must do so in all. Its substitutes come with it.
    settings = Choices()
    for key, by_run in values.items():
        substitutes = [value for k, value in by_run.items() if value != runs[k].of_recipe.get(key)]
        usual = value_of(Experiment(), key)
        settings[key] = min(substitutes or by_run.values(), key=lambda value: value == usual)
    fits_all = all(_tried(run, settings) for run in runs)
    remedy = f"for a controlled comparison, {advise(settings)}" if fits_all else NO_REMEDY
    return f"the runs also differ in settings of the recipe: {listed}; {remedy}"


def _candidates(key: str, values: Collection[Value]) -> Iterator[Choices]:
    """Yield settings that would give all runs the same value, the safest first."""
    match key:
        case "aggregation.kind":  # gossip is always possible, and a tree wherever a ring is
            yield {key: "gossip" if any("gossip" in str(one).split(SEVERAL) for one in values) else "tree"}
        case "aggregation.correction_step":
            yield {"aggregation.correction": "exact_diffusion", key: min(values)}
        case "resources.gpus":
            yield {key: "none"}
        case _:  # an implied value keeps the setting that has implied it
            default = value_of(Experiment(), key)
            for value in sorted(values, key=lambda one: (one == default, isinstance(one, str), one)):
                yield {key: value}


def _tried(run: Compared, settings: Choices) -> Experiment | None:
    """Return the experiment of a run with further settings; None if it is refused."""
    try:
        return _effective(run.with_settings(settings))
    except BadInput:
        return None


def _effective(experiment: Experiment) -> Experiment:
    """Return the experiment with only the settings that can change its results."""
    return without_inactive(experiment).model_copy(update={"recipe": ()})
