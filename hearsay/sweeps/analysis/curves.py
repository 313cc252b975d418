"""Curves over several runs: for each condition the mean over its seeds, with a band."""

from collections.abc import Sequence
from dataclasses import dataclass
from math import isfinite
from pathlib import Path

import numpy as np
import pandas as pd

from coordinator.results.history import frames
from coordinator.results.history.history import MEAN_MODEL, History
from hearsay.sweeps.analysis.bands import SeedCurve, Trace, mean_curve
from hearsay.sweeps.analysis.frames import Cell, read_runs
from hearsay.sweeps.points.axes import SEED
from hearsay.sweeps.points.grid import label
from protocol.errors import BadInput, nearest
from protocol.experiment.files.explain import title_of
from protocol.radio.analog_values import ERRORS

X_COLUMNS = ("round", "air_s", "joules", "wall_s")
BANDS = ("seed", "device")
CONSENSUS = "consensus_distance"


@dataclass(frozen=True)
class Curves:
    """The curves of one figure."""

    x: str
    y: str
    """Column of `coordinator/results/history/frames.py`."""
    band: str
    title: str
    """Settings that the labels name."""
    unnamed: Sequence[str]
    """Other settings that differ."""
    is_error: bool
    """Whether lower values are better."""
    curves: Sequence[SeedCurve]
    has_both_scores: bool = False
    """Whether some runs show the score of the averaged model, and others the mean over devices."""


def read_curves(folders: Sequence[Path], *, x: str, y: str, band: str, names: Sequence[str] = ()) -> Curves:
    """Read the curves of runs and sweeps.

    x: one of X_COLUMNS, or a setting in which the runs differ; then each run gives one point, its result.
    y: a metric of the task, "loss", "consensus" or another column of `rounds`; empty for the score of the
    task. band: "seed" for intervals, "device" for the range over devices. With intervals, a metric is that of
    the averaged model in runs that have evaluated it. Raises BadInput.
    names: the label of each run; by default, labels follow from the settings.
    """
    y = CONSENSUS if y == "consensus" else y
    if band == "device" and y == CONSENSUS:
        raise BadInput("--band device: all devices share one consensus distance; use --band seed")
    settings, traces, errors, columns = [], [], {CONSENSUS, *ERRORS}, set[str]()
    for run in read_runs(folders):
        score = run.history.started.score
        column = frames.metric_column(score.name)
        y = y or column
        if not score.higher_is_better:
            errors |= {column, MEAN_MODEL + score.name}
        shown = _progress_column(run.history, y) if band == "seed" else y
        columns.add(shown)
        settings.append(dict(run.settings))
        if x in X_COLUMNS:
            traces.append(_trace(run.history, x, shown))
        else:
            traces.append(_result(run.history, _take_setting_(settings[-1], x), shown))
    y = min(columns) if len(columns) == 1 else y
    title, labels, unnamed = ("", list(names), []) if names else _conditions(settings)
    curves = [
        _curve(name, [trace for trace, its in zip(traces, labels, strict=True) if its == name], x, band)
        for name in dict.fromkeys(labels)
    ]
    is_error = y in errors or y.endswith("loss")
    return Curves(x, y, band, title, unnamed, is_error, curves, has_both_scores=len(columns) > 1)


def _progress_column(run: History, column: str) -> str:
    """Return the column of the same metric for the averaged model, if a run has that; else the column."""
    of_mean = {frames.metric_column(name): MEAN_MODEL + name for name in run.mean_model_curves}
    return of_mean.get(column, column)


def scores(run: History) -> list[tuple[int, float]]:
    """Return the rounds done at each evaluation, with the score as its curve has it."""
    try:
        trace = _trace(run, "round", _progress_column(run, frames.metric_column(run.started.score.name)))
    except BadInput:  # it has no finite score
        return []
    return list(zip(map(int, trace.x), trace.over_devices[0].tolist(), strict=True))


def _trace(run: History, x: str, y: str) -> Trace:
    """Return one run, over the honest devices that were not lost, in the rounds that all of them reached.

    x is the time of the slowest device, or the energy of all. Rounds without a finite value are left out.
    """
    run_id, table = run.started.run_id, frames.rounds(run)
    known = sorted(set(table.columns) - {"device", *X_COLUMNS})
    if y not in known:
        raise BadInput(f"--y {y}: {run_id} has none; expected one of: {', '.join(known)}")
    if x != "round" and table[x].isna().all():
        raise BadInput(f"--x {x}: {run_id} has no simulated time; use --x round or --x wall_s")

    def by_device(column: str) -> pd.DataFrame:
        return table.pivot(index="round", columns="device", values=column).astype(float)

    devices = run.honest(range(run.num_devices))
    complete = by_device("local_steps").reindex(columns=run.stayed or devices).notna().all(axis=1)
    values = (
        by_device(y).reindex(columns=run.honest(run.survivors) or devices).replace([np.inf, -np.inf], np.nan)
    )
    for device, first in run.diverged.items():  # a mean of the other devices would hide it
        if device in values:
            values[values[device].isna() & (values.index >= first)] = np.nan
    values = (values if run.finished else values[complete]).dropna(how="all")
    for device, rounds in run.finished.items():  # a script with a shorter loop counts with its last value
        if device in values:
            values.loc[values.index >= rounds, device] = values[device].ffill()
    if values.empty:
        raise BadInput(f"--y {y}: {run_id} has no finite value of it; choose another one, as in --y loss")
    if x == "round":
        places = values.index.to_numpy(float) + 1
    else:
        spent = by_device(x).ffill().loc[values.index]
        places = (spent.sum(axis=1) if x == "joules" else spent.max(axis=1)).to_numpy(float)
    is_common = run.mean_model is not None and y.startswith(MEAN_MODEL)  # a mean would round it
    mean = values.max(axis=1) if is_common else values.mean(axis=1)
    if run.started.num_test and y in map(frames.metric_column, run.metrics):
        weights = values.notna() * np.take(run.started.num_test, values.columns)
        mean = (values * weights).sum(axis=1) / weights.sum(axis=1)
    return Trace(places, np.array([mean, values.min(axis=1), values.max(axis=1)]))


def _take_setting_(settings: dict[str, Cell], key: str) -> float:
    """Remove the setting of the horizontal axis from those of a run, and return it; raises BadInput."""
    if key not in settings:
        raise BadInput(f"--x {key}: {nearest(key, [*X_COLUMNS, *settings])}")
    value = settings.pop(key)
    if not isinstance(value, int | float) or isinstance(value, bool) or not isfinite(value):
        raise BadInput(f"--x {key}: a run has the value {_text(value)}; name a setting with finite numbers")
    return value


def _result(run: History, place: float, y: str) -> Trace:
    """Return one point for a run: its last value, or NaN if it has diverged since.

    An aggregation error is drawn anew in each round, so it gives its mean over the run instead.
    """
    trace = _trace(run, "round", y)
    values = trace.over_devices[:, -1:]
    if y in ERRORS:
        means = [run.devices[device].analog.get(y) for device in run.honest(range(run.num_devices))]
        of_devices = [one.mean for one in means if one] or [np.nan]
        values = np.array([[run.mean_error(y)], [min(of_devices)], [max(of_devices)]], dtype=float)
    if any(first >= trace.x[-1] for device, first in run.diverged.items() if run.honest([device])):
        values = np.full_like(values, np.nan)
    return Trace(np.array([float(place)]), values)


def _curve_over_setting(name: str, results: Sequence[Trace], band: str) -> SeedCurve:
    """Return the curve through the means of the runs that have the same value of the setting."""
    points = []
    for place in sorted({one.x[0] for one in results}):
        points.append(_curve(name, [one for one in results if one.x[0] == place], "round", band))
    return SeedCurve(
        name,
        x=np.concatenate([point.x for point in points]),
        mean=np.concatenate([point.mean for point in points]),
        low=np.concatenate([point.low for point in points]),
        high=np.concatenate([point.high for point in points]),
        num_runs=min(point.num_runs for point in points),
        is_cut=False,
    )


def _curve(name: str, traces: Sequence[Trace], x: str, band: str) -> SeedCurve:
    if x not in X_COLUMNS:
        return _curve_over_setting(name, traces, band)
    if found := mean_curve(name, traces, band):
        return found
    raise BadInput(f"--x {x}: the runs of {name or 'all seeds'} have no part in common; use --x round")


def _conditions(runs: Sequence[dict[str, Cell]]) -> tuple[str, list[str], list[str]]:
    """Return a title for the labels, the label of each run, and the settings that differ without being named.

    Runs that differ only in their seed have the same label. Labels are the names of the experiments if each
    condition has its own; otherwise as few settings as tell all conditions apart.
    """
    names = [str(run.pop("name", "")) for run in runs]
    for run in runs:
        run.pop(SEED, None)
    conditions = [tuple(run.values()) for run in runs]
    if 1 < len(set(names)) == len(set(conditions)) == len(set(zip(names, conditions, strict=True))):
        return "", names, []
    keys: list[str] = []
    for key in runs[0]:
        if _count(runs, [*keys, key]) > _count(runs, keys):
            keys.append(key)
    labels = [", ".join(_text(run[key]) for key in keys) for run in runs]
    unnamed = [key for key in runs[0] if key not in keys and _count(runs, [key]) > 1]
    return ", ".join(map(title_of, keys)), labels, unnamed


def _text(value: Cell) -> str:
    return "-" if value is None else label(value).replace("_", " ")


def _count(runs: Sequence[dict[str, Cell]], keys: Sequence[str]) -> int:
    """Return how many combinations of values these settings have."""
    return len({tuple(run[key] for key in keys) for run in runs})
