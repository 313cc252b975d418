"""Places the runs of a figure or a table along `--x`, if that names a setting."""

from collections.abc import Iterable, Sequence
from dataclasses import replace

from coordinator.results.summary.choices import Value
from hearsay.sweeps.analysis.study_runs import StudyRun
from hearsay.sweeps.points.axes import SEED
from protocol.errors import BadInput


def place_runs(runs: Sequence[StudyRun], x: str) -> tuple[list[StudyRun], list[str]]:
    """Assign each run to its values of the setting `x` on the x axis; return the runs and caption notes.

    A run that the setting does not affect, such as an ideal radio in an SNR sweep, is repeated at every value
    of the other runs. Raises BadInput if a run lacks the setting, or if the setting affects no run.
    """
    unaffected = {run: reason for run in runs if (reason := run.why_unused(x))}
    places = {
        run: [run.value(x)] for run in runs if run not in unaffected and (run.settings or x in run.axes)
    }
    if not places:
        raise BadInput(f"--x {x}: name a setting that the runs vary; {next(iter(unaffected.values()))}")
    for run in places:
        if run.settings and run.value(x) is None:
            raise BadInput(
                f"--x {x}: the run {run.folder} has no such setting; name another, or leave out --x"
            )
    values = list(dict.fromkeys(run.value(x) for run in places))
    places |= dict.fromkeys(unaffected, values)

    # A missing point has no settings, so it is shown where the other seeds of its condition are.
    of_conditions = {_condition(run): own for run, own in places.items()}
    placed = [
        replace(run, shown_at={x: value})
        for run in runs
        for value in places.get(run) or of_conditions.get(_condition(run), [None])
    ]
    return placed, [f"runs on which {x} has no effect are repeated at each value"] if unaffected else []


def axis_places(runs: Sequence[StudyRun], x: str) -> dict[Value, float]:
    """Map each value of the setting `x` to its coordinate on a plot axis, in ascending order.

    A number is its own coordinate. If any value is not numeric, all are placed at 0, 1, … in run order.
    """
    values = list(dict.fromkeys(value for run in runs if (value := run.value(x)) is not None))
    if has_words(values):
        return {value: float(number) for number, value in enumerate(values)}
    return {value: float(value) for value in sorted(values, key=float)}


def has_words(values: Iterable[Value]) -> bool:
    """Return whether any of the values is categorical, that is, a string or a boolean."""
    return any(isinstance(value, str | bool) for value in values)


def _condition(run: StudyRun) -> tuple[object, ...]:
    """Return a key that is equal for the points of a sweep that differ only in their seed."""
    return run.source, *(item for item in run.axes.items() if item[0] != SEED)
