"""Curves over several runs: for each condition the mean over its seeds, with a band."""

from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

import numpy as np
import pandas as pd

from coordinator.results.history import frames
from coordinator.results.history.history import LOSS, MEAN_MODEL, History, history
from coordinator.results.history.thinning import keep_last
from coordinator.results.log.event_log import read_events
from coordinator.results.log.events import Thinned
from coordinator.results.summary.choices import Value
from coordinator.results.summary.summary import Summary
from hearsay.sweeps.analysis.axis import axis_places, place_runs
from hearsay.sweeps.analysis.bands import SeedCurve, Trace, mean_curve, mean_per_evaluation
from hearsay.sweeps.analysis.frames import runs_in
from hearsay.sweeps.analysis.grouping import colour_numbers, dash_numbers, group_runs
from hearsay.sweeps.analysis.labels import Renames, label_groups, renamed
from hearsay.sweeps.analysis.notes import (
    by_curves,
    choice_notes,
    fault_notes,
    faults_of,
    require_one_scoring,
    run_notes,
    scored_model,
    sweep_notes,
)
from hearsay.sweeps.analysis.study_runs import StudyRun, read_study_runs
from hearsay.sweeps.points.axes import SEED
from hearsay.sweeps.points.grid import label
from hearsay.sweeps.points.totals import earlier_summaries
from protocol.errors import BadInput, nearest
from protocol.experiment.files.variants import KEY as VARIANT
from protocol.radio.analog_values import ERRORS
from protocol.wire.messages.from_device import Report

X_COLUMNS = ("round", "air_s", "joules", "bytes", "tx_bytes", "wall_s")
BANDS = ("seed", "std", "device")
CONSENSUS = "consensus_distance"
SINR = "sinr_db"
TAILS = ("score_worst", "score_p10")
TOTALS = (
    "air_s",
    "joules",
    "joules_compute",
    "joules_tx",
    "joules_rx",
    "joules_idle",
    "joules_extra",
    *TAILS,
)
"""Fields of the summary that `--y` takes."""
_OF_EACH_ROUND = (SINR, "tx_bytes", "extra_s", "extra_j")
_AT_END = "values at the end of each run"
_SO_FAR = "bytes so far"
_OF_ALL = ("joules", "bytes", "tx_bytes")


@dataclass(frozen=True)
class Seed:
    """One run of a curve, or a point of a sweep that has no run."""

    run: StudyRun
    trace: Trace | None
    faults: Sequence[str]


@dataclass(frozen=True)
class Curves:
    """The curves of one figure, which are also the rows of a table."""

    x: str
    y: str
    """Column of `coordinator/results/history/frames.py`."""
    band: str
    title: str
    """Settings that the labels name."""
    is_error: bool
    """Whether lower values are better."""
    curves: Sequence[SeedCurve]
    notes: Sequence[str] = ()
    """What a caption must say about the runs, apart from their faults."""
    faults: Sequence[str] = ()
    """The names of the runs that have each kind of fault."""
    rows: Sequence[tuple[str, Sequence[Seed]]] = ()
    """The label and the seeds of each curve, even of one without any run."""
    result: str = _AT_END
    """What stands for a whole run, where each gives one point."""
    models: Sequence[tuple[str, str]] = ()
    """If y is a metric: for each run, its variant or else its label, and the model to which y belongs."""
    target_models: Sequence[tuple[str, str]] = ()
    """The same for the score that counts for a target."""
    colours: Mapping[str, int] = field(default_factory=dict)
    """The number of each curve's colour, by label."""
    dashes: Mapping[str, int] = field(default_factory=dict)
    """The number of each curve's dashes and markers, by label, if curves share colours."""
    x_values: Mapping[Value, float] = field(default_factory=dict)
    """If x is a setting: its values in ascending order, each with its place on the axis."""


def read_curves(
    folders: Sequence[Path], *, x: str, y: str, band: str, names: Sequence[str] = (), labels: Renames = ()
) -> Curves:
    """Read the curves of runs and sweeps; raises BadInput.

    x: one of X_COLUMNS; with a setting or an empty text, each run gives one point, its result.
    y: a metric of the task, "loss", "consensus", another column of `rounds` or one of TOTALS; empty for the
    score; "score_mean" for the mean score of the devices, even in runs that evaluate the averaged model.
    band: one of BANDS. Except with "device", a metric is that of the averaged model in runs that have it.
    names: the variant of each run; by default, labels follow from the settings.
    """
    if band not in BANDS:
        raise BadInput(f"--band {band}: {nearest(band, BANDS)}")
    of_devices = band == "device" or y == "score_mean"
    y = {"consensus": CONSENSUS, "score_mean": ""}.get(y, y)
    if band == "device" and y == CONSENSUS:
        raise BadInput("--band device: all devices share one consensus distance; use --band seed")
    runs = read_study_runs([run for folder in folders for run in runs_in(folder)], names)
    notes = [*sweep_notes(runs), *run_notes(runs)]
    x_values: dict[Value, float] = {}
    if x and x not in X_COLUMNS:
        known = {key for run in runs for key in (*run.axes, *run.settings)}
        if x not in known:
            raise BadInput(f"--x {x}: {nearest(x, [*X_COLUMNS, *known])}")
        runs, axis_notes = place_runs(runs, x)
        notes += axis_notes
        x_values = axis_places(runs, x)
    groups = group_runs(runs, x)
    title, texts, unnamed = label_groups(groups, labels)
    errors = {CONSENSUS, *ERRORS}
    columns = set[str]()
    models = []
    target_models = []
    named_runs = []
    result = _AT_END
    ends_apart = has_parts = False
    rows = []
    for name, group in zip(texts, groups, strict=True):
        seeds = []
        repeats = Counter((run.value(x), run.value(SEED)) for run in group.runs if run.settings)
        for run in group.runs:
            if not run.settings:
                seeds.append(Seed(run, None, faults_of(run, None)))
                continue
            variant = renamed(str(run.axes[VARIANT]), labels) if VARIANT in run.axes else name
            variant = variant or label(run.value(x) or "")  # the only curve has no name
            log = history(read_events(run.folder))
            score = log.started.score
            y = y or frames.metric_column(score.name)
            if not score.higher_is_better:
                errors |= {frames.metric_column(score.name), MEAN_MODEL + score.name, *TAILS}
            shown = y if of_devices else _progress_column(log, y)
            columns.add(shown)
            if y in map(frames.metric_column, (score.name, *log.metrics)) or y.startswith(MEAN_MODEL):
                models.append((variant, scored_model(run, shown)))
                has_parts |= log.has_parts
            progress = _progress_column(log, frames.metric_column(score.name))
            target_models.append((variant, scored_model(run, progress)))
            named_runs.append((variant, run))
            stored = _stored_results(run.summary).get(shown)
            place = 0.0 if (value := run.value(x)) is None else x_values.get(value, 0.0)
            if y in TOTALS and (y in X_COLUMNS or y not in frames.rounds(log)):  # unless a component logs it
                trace = _total(run, place, x, y, band)
                result = _AT_END if y in TAILS else "totals of each run"
            elif x in X_COLUMNS:
                trace = _after_earlier_stages(_trace(log, x, shown), run.folder, x, y, of_devices=of_devices)
                in_table, kind = _result(log, 0, shown, stored)
                if kind == _AT_END and np.isfinite(last := in_table.over_devices[0, 0]):
                    ends_apart |= not np.isclose(trace.over_devices[0, -1], last, rtol=1e-4)
                    trace.over_devices[0, -1] = last
                    trace = replace(trace, is_final=True)
            else:
                trace, result = _result(log, place, shown, stored)
            repeated = ["same seed as another run"] if repeats[run.value(x), run.value(SEED)] > 1 else []
            seeds.append(Seed(run, trace, [*faults_of(run, log), *repeated]))
        rows.append((name, seeds))
    if models or y in TAILS:
        require_one_scoring(runs)
    y = min(columns) if len(columns) == 1 else y
    traces = [(name, [seed.trace for seed in seeds if seed.trace]) for name, seeds in rows]
    curves = [_curve(name, found, x, band) for name, found in traces if found]
    if len({model for _, model in models}) > 1:
        notes.append(f"scores are those of {by_curves(models)}")
    if has_parts and band == "device":
        notes.append(
            "until its last round, each device scores its own part of the test set, which widens the band"
        )
    if ends_apart:
        notes.append("last points are the summaries' values, which are exact or pool the rows of all devices")
    notes += choice_notes(named_runs)
    if unnamed and not names:
        notes.append(f"curves also differ in {', '.join(unnamed)}")
    faults = fault_notes([(seed.run, seed.faults) for _, seeds in rows for seed in seeds])
    is_error = y in errors or y.endswith("loss")
    colours = colour_numbers(groups, texts)
    dashes = dash_numbers(groups, texts)
    return Curves(
        x,
        y,
        band,
        title,
        is_error,
        curves,
        notes,
        faults,
        rows,
        result,
        models,
        target_models,
        colours,
        dashes,
        x_values,
    )


def _after_earlier_stages(last: Trace, folder: Path, x: str, y: str, *, of_devices: bool) -> Trace:
    """Prepend the curves of earlier training stages to a run's curve, with cumulative x values."""
    places, values, spent = [], [], 0.0
    for stage, summary in earlier_summaries(folder).items():
        log = history(read_events(stage))
        with suppress(BadInput):  # its task may have other metrics
            trace = _trace(log, x, y if of_devices else _progress_column(log, y))
            places.append(spent + trace.x)
            values.append(trace.over_devices)
        total = getattr(summary, {"round": "rounds", "bytes": "bytes_sent"}.get(x, x))
        if total is None:
            raise BadInput(f"--x {x}: the stage in {stage} has no such total; use --x round")
        spent += total
    return Trace(np.concatenate([*places, spent + last.x]), np.hstack([*values, last.over_devices]))


def _stored_results(summary: Summary | None) -> dict[str, float | None]:
    """Return the final values that a summary has, by column of `rounds`."""
    if summary is None:
        return {}
    metrics = summary.metrics_mean | {summary.score.name: summary.score_mean}
    return {
        **{frames.metric_column(name): value for name, value in metrics.items()},
        **{MEAN_MODEL + name: value for name, value in summary.mean_model_metrics.items()},
        LOSS: summary.loss_mean,
        CONSENSUS: summary.consensus_distance,
    }


def _total(run: StudyRun, place: float, x: str, y: str, band: str) -> Trace:
    """Return one point for a run: one of TOTALS. Raises BadInput."""
    if x in X_COLUMNS or band == "device":
        raise BadInput(
            f"--y {y}: a run has one such total; name a setting with --x, and use --band seed or std"
        )
    total = getattr(run.summary, y, None)
    if total is None:
        needed = "finished with release 0.11 or later" if y in TAILS else "ended, with simulated time"
        raise BadInput(f"--y {y}: {run.folder} has no such total; name runs that have {needed}")
    return Trace(np.array([place]), np.full((3, 1), total))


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

    A device that has ended keeps its last metrics and loss. x is the time of the slowest device, or the
    energy or the bytes of all. Rounds without a finite value are left out, which may be all of them.
    """
    run_id, table = run.started.run_id, frames.rounds(run)
    known = sorted(set(table.columns) - {"device", *X_COLUMNS} | {"tx_bytes"})
    if y not in known:
        raise BadInput(f"--y {y}: {run_id} has none; expected one of: {', '.join([*known, *TOTALS])}")
    if x in ("bytes", "tx_bytes"):
        table[_SO_FAR] = _bytes_so_far(run, table, x)
    elif x != "round" and table[x].isna().all():
        raise BadInput(f"--x {x}: {run_id} has no simulated time; use --x round or --x wall_s")

    def by_device(column: str) -> pd.DataFrame:
        return table.pivot(index="round", columns="device", values=column).astype(float)

    devices = run.honest(range(run.num_devices))
    complete = by_device("local_steps").reindex(columns=run.awaited).notna().all(axis=1)
    # Relays have no scores, but a battery or a method's values may be of interest.
    first = run.started.num_relays * (y in ("trains", "local_steps"))
    shown = [device for device in run.survivors if device >= first and device not in run.started.attackers]
    values = by_device(y).reindex(columns=shown or devices).replace([np.inf, -np.inf], np.nan)
    values = (values if run.finished else values[complete]).dropna(how="all")
    if y == LOSS or y in map(frames.metric_column, run.metrics):
        ended = run.keeping_last(y) - run.diverged.keys()
        points, sources = keep_last(values.notna().to_numpy().T, [device in ended for device in values])
        kept = np.take_along_axis(values.to_numpy(), sources.T, axis=0)
        values = pd.DataFrame(kept, values.index[points], values.columns)
    for device, first in run.diverged.items():  # a mean of the other devices would hide it
        if device in values:
            values = values[values[device].notna() | (values.index < first)]
    if values.empty and run.honest(run.diverged):
        return Trace(np.empty(0), np.empty((3, 0)))
    if values.empty:
        raise BadInput(f"--y {y}: {run_id} has no finite value of it; choose another one, as in --y loss")
    if x == "round":
        places = values.index.to_numpy(float) + 1
    else:
        spent = by_device(_SO_FAR if _SO_FAR in table else x).ffill().loc[values.index]
        places = (spent.sum(axis=1) if x in _OF_ALL else spent.max(axis=1)).to_numpy(float)
    is_common = run.mean_model is not None and y.startswith(MEAN_MODEL)  # a mean would round it
    mean = values.max(axis=1) if is_common else values.mean(axis=1)
    if run.started.num_test and y in map(frames.metric_column, run.metrics):
        weights = values.notna() * np.take(run.started.num_test, values.columns)
        mean = (values * weights).sum(axis=1) / weights.sum(axis=1)
    return Trace(places, np.array([mean, values.min(axis=1), values.max(axis=1)]))


def _bytes_so_far(run: History, table: pd.DataFrame, x: str) -> list[int]:
    """Return the bytes of an axis up to each row of `rounds`, with those of rounds that were thinned out."""
    is_radio = x == "tx_bytes"
    if is_radio and any(device.tx_bytes is None for device in run.devices):
        raise BadInput(
            f"--x tx_bytes: {run.started.run_id} has an analog radio, or rounds of release 0.8 or earlier, "
            "which lack them; use --x bytes or --x air_s"
        )
    totals = Counter[int]()
    so_far = {}
    for event in run.events:
        if isinstance(event, Thinned):
            totals[event.device] += event.totals.counted_bytes if is_radio else event.totals.bytes_sent
        elif isinstance(event, Report):
            totals[event.device] += (event.cost.tx_bytes or 0) if is_radio else event.bytes_sent
            so_far[event.device, event.round] = totals[event.device]
    return [so_far[row] for row in zip(table["device"], table["round"], strict=True)]


def _result(run: History, place: float, y: str, stored: float | None) -> tuple[Trace, str]:
    """Return one point for a run, and what it is: the final value, or NaN if the run has diverged since.

    stored: this value in the summary, if any. Aggregation errors and `_OF_EACH_ROUND` vary freely between
    rounds, so they give their mean instead.
    """
    result = "means over all rounds" if y in ERRORS else _AT_END
    if y.removeprefix("radio_") in _OF_EACH_ROUND and f"radio_{y}" not in frames.rounds(run):
        result = f"means{' of the values in dB' * y.endswith(SINR)} over the logged rounds"
    trace = _trace(run, "round", y)
    if not trace.x.size:
        return Trace(np.array([place]), np.full((3, 1), np.nan)), result
    values = trace.over_devices[:, -1:]
    if y in ERRORS:
        means = [run.devices[device].analog.get(y) for device in run.honest(range(run.num_devices))]
        of_devices = [one.mean for one in means if one] or [np.nan]
        values = np.array([[run.mean_error(y)], [min(of_devices)], [max(of_devices)]], dtype=float)
    elif result != _AT_END:
        values = trace.over_devices.mean(axis=1, keepdims=True)
    elif stored is not None:
        values[0] = stored
    if any(first >= trace.x[-1] for device, first in run.diverged.items() if run.honest([device])):
        values = np.full_like(values, np.nan)
    return Trace(np.array([place]), values), result


def _curve_over_setting(name: str, results: Sequence[Trace], band: str) -> SeedCurve:
    """Return the curve through the means of the runs that have the same value of the setting."""
    points = []
    places = sorted({one.x[0] for one in results})
    for place in places:
        points.append(mean_per_evaluation(name, [one for one in results if one.x[0] == place], band))
    return SeedCurve(
        name,
        x=np.array(places),
        mean=np.concatenate([point.mean for point in points]),
        low=np.concatenate([point.low for point in points]),
        high=np.concatenate([point.high for point in points]),
        num_runs=min(point.num_runs for point in points),
        is_cut=False,
    )


def _curve(name: str, traces: Sequence[Trace], x: str, band: str) -> SeedCurve:
    if x not in X_COLUMNS:
        return _curve_over_setting(name, traces, band)
    has_values = all(trace.x.size for trace in traces)
    found = mean_curve(name, traces, band) if has_values else None
    return found or mean_per_evaluation(name, traces, band)
