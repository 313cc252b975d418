"""Places the runs of a figure or a table along `--x`, if that names a numeric setting."""

from collections.abc import Sequence
from dataclasses import replace

from hearsay.sweeps.analysis.study_runs import StudyRun
from hearsay.sweeps.points.axes import SEED
from hearsay.sweeps.points.grid import label
from protocol.errors import BadInput


def place_runs(runs: Sequence[StudyRun], x: str) -> tuple[list[StudyRun], list[str]]:
    """Return each run at each value of the setting `x` for which it stands, and notes for a caption.

    A run on which the setting has no effect, such as an ideal radio over the SNR, stands for all values that
    the others have. Raises BadInput if a value is not a number, or if the setting affects no run.
    """
    unaffected = {run: reason for run in runs if (reason := run.why_unused(x))}
    places = {
        run: [run.value(x)] for run in runs if run not in unaffected and (run.settings or x in run.axes)
    }
    if not places:
        raise BadInput(f"--x {x}: name a setting that the runs vary; {next(iter(unaffected.values()))}")
    for run in places:
        if run.settings:
            _check_number(run, x)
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


def _check_number(run: StudyRun, x: str) -> None:
    value = run.value(x)
    if not isinstance(value, int | float) or isinstance(value, bool):
        found = "no such setting" if value is None else f"the value {label(value)}"
        raise BadInput(f"--x {x}: the run {run.folder} has {found}; name a numeric setting, or leave out --x")


def _condition(run: StudyRun) -> tuple[object, ...]:
    """Return a key that is equal for the points of a sweep that differ only in their seed."""
    return run.source, *(item for item in run.axes.items() if item[0] != SEED)
