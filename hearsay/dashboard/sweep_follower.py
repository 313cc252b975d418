"""The document of a sweep: for each condition its results and curves, as means over seeds.

As in the table of `hearsay sweep` and in `hearsay plot`, only finished runs count.
"""

from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import asdict, dataclass, field
from pathlib import Path, PurePosixPath
from time import monotonic

import numpy as np

from coordinator.results.folder.run_folder import SUMMARY
from hearsay.dashboard.documents import listed, run_curves
from hearsay.dashboard.follower import VERSIONS, Follower
from hearsay.dashboard.run_files import as_text, changed_ns, check_file, read_stored_summary
from hearsay.sweeps.analysis.bands import Trace, mean_curve
from hearsay.sweeps.analysis.quantities import MEAN_MODEL_SCORE, TO_TARGET, interval_note, quantities
from hearsay.sweeps.points.folder import RECORD, read_record
from hearsay.sweeps.points.grid import Settings, apart_from_seed, describe, label
from hearsay.sweeps.points.intervals import Estimate, estimate, interval_text
from hearsay.sweeps.points.record import Cell, PointRecord, SweepRecord
from protocol.errors import BadInput
from protocol.radio.analog_values import ERRORS
from protocol.stored.formats.settings import Object
from protocol.wording import APART_NOTE, MARK

AXES = ("round", "wall_s", "air_s", "bytes", "joules")
ALL_POINTS = 4000
"""Points of all curves in one chart."""
MIN_POINTS, MAX_POINTS = 20, 200
"""Points of one curve."""
STEP_WALL_S = 0.01


@dataclass(frozen=True)
class _Run:
    """What is kept of a finished run; nothing if it cannot be read."""

    traces: Mapping[tuple[str, str], Trace] = field(default_factory=dict)
    """By the name of the curve and its axis."""
    bytes_sent: int | None = None
    fault: str = ""


@dataclass(frozen=True)
class _Means:
    """What the logs and summaries of a condition add to `sweep.json`."""

    runs: Sequence[tuple[str, int]] = ()
    """Folder of each run, and when its summary was written."""
    curves: Object = field(default_factory=dict)
    megabytes: Estimate | None = None
    faults: Sequence[str] = ()


class SweepFollower:
    """The sweep in a folder, as far as it has been read; root: the folder that no reading leaves."""

    def __init__(self, folder: Path, root: Path) -> None:
        self.folder = folder
        self._root = root
        self.version = next(VERSIONS)
        self.is_readable = True
        """Always, since the document names any fault."""
        self._record: SweepRecord | None = None
        self._fault = ""
        self._changed_ns: tuple[int, ...] = ()
        self._steps: Generator[None] | None = None
        self._means: dict[str, _Means] = {}
        self._runs: dict[tuple[str, int], _Run] = {}
        """Runs of conditions that will get further seeds."""

    @property
    def headline(self) -> object:
        """Changes with anything that the dashboard shows."""
        return self.version

    def advance(self, wall_s: float) -> bool:
        """Read on for about so long; return whether there is more to read at once."""
        deadline_s = monotonic() + wall_s
        if self._steps is None:
            if (changed := changed_ns(self.folder, RECORD)) == self._changed_ns:
                return False
            self._changed_ns, self._steps = changed, self._read()
        for _ in self._steps:
            if monotonic() > deadline_s:
                return True
        self._steps, self.version = None, next(VERSIONS)
        return True  # the record may have changed meanwhile

    def close(self) -> None:
        """Close the log that is being read."""
        if self._steps is not None:
            self._steps.close()

    def document(self, id_: str) -> Object:
        """Return all that the dashboard shows of the sweep."""
        record = self._record
        document: Object = {"id": id_, "version": self.version, "is_reading": self._steps is not None}
        if record is None:
            return document | {"warnings": [self._fault] if self._fault else [], "conditions": []}
        faults = [fault for means in self._means.values() for fault in means.faults]
        keys = apart_from_seed(record.keys)
        varied = [key for key in keys if len({repr(cell.settings.get(key)) for cell in record.cells}) > 1]
        conditions = [self._condition(id_, record, cell, its, varied) for cell, its in _by_cell(record)]
        columns = {one.name: one.column for one in quantities(record)}
        if MEAN_MODEL_SCORE in columns:
            columns["score_mean"] += ", mean over devices"
        names = list(columns.items())
        names.insert(list(columns).index("air_s") + 1, ("megabytes", "bytes sent (MB)"))
        if record.target is not None:
            names += [(name, f"{unit} to {record.target:g}") for name, unit in TO_TARGET.items()]
        return document | {
            "name": record.name,
            "score": record.score,
            "keys": keys,
            "columns": [pair for pair in names if any(pair[0] in one["results"] for one in conditions)],
            "interval_note": interval_note(cell.num_finished for cell in record.cells)
            + f"; {APART_NOTE}" * bool(record.reach_warnings),
            "warnings": [*record.reach_warnings, *record.warnings, *faults[:3]],
            "learned_together": not record.reach_warnings,
            "conditions": conditions,
        }

    def _condition(
        self, id_: str, record: SweepRecord, cell: Cell, points: Sequence[PointRecord], varied: Sequence[str]
    ) -> Object:
        means = self._means.get(describe(cell.settings), _Means())
        forms = {one.name: one.form for one in quantities(record)}
        results = cell.estimates | ({"megabytes": means.megabytes} if means.megabytes else {})
        mark = MARK * any(point.reach_warnings for point in points)
        return {
            "label": describe(
                {key: cell.settings[key] for key in cell.settings if key in varied} | cell.tuned
            )
            or "all seeds",
            "settings": {key: label(value) for key, value in cell.settings.items()},
            "results": {
                name: asdict(found) | {"text": interval_text(found, forms.get(name, ".4g")) + mark}
                for name, found in results.items()
            },
            "runs": [
                {
                    "id": PurePosixPath(id_, point.folder).as_posix(),
                    "seed": label(point.settings["seed"]) if "seed" in point.settings else None,
                    "state": point.state,
                    "reason": point.reason,
                }
                for point in points
            ],
            "curves": means.curves,
        }

    def _read(self) -> Generator[None]:
        """Read the record, and the runs of conditions that have changed; yields between short steps."""
        try:
            check_file(self.folder / RECORD, self._root)
            self._record = read_record(self.folder)
            cells = _by_cell(self._record)
        except (BadInput, OSError) as error:
            self._record, self._fault = None, as_text(error).replace(f"{as_text(self.folder)}: ", "")
            return
        self.version = next(VERSIONS)
        max_points = min(max(ALL_POINTS // max(len(cells), 1), MIN_POINTS), MAX_POINTS)
        for cell, points in cells:
            folders = [point.folder for point in points if point.state == "finished"]
            stamps = [(folder, changed_ns(self.folder / folder, SUMMARY)[0]) for folder in folders]
            name = describe(cell.settings)
            if name in self._means and self._means[name].runs == stamps:
                continue
            for stamp in stamps:
                if stamp not in self._runs:
                    self._runs[stamp] = yield from self._read_run(stamp[0])
            is_complete = all(point.state != "waiting" for point in points)
            runs = [self._runs.pop(stamp, _Run()) if is_complete else self._runs[stamp] for stamp in stamps]
            sent = estimate([run.bytes_sent / 1e6 for run in runs if run.bytes_sent is not None])
            faults = [run.fault for run in runs if run.fault]
            self._means[name] = _Means(stamps, _mean_curves(runs, max_points), sent, faults)
            self.version = next(VERSIONS)
            yield

    def _read_run(self, folder: str) -> Generator[None, None, _Run]:
        with closing(Follower(self.folder / folder, self._root)) as follower:
            while follower.advance(STEP_WALL_S):
                yield
            if follower.record is None or not follower.is_readable:
                return _Run(
                    fault=f"{folder} is missing from the curves: {follower.fault or 'its log is empty'}"
                )
        history = follower.record.history
        # A mean over the devices that are still finite would hide the divergence.
        end = min((history.diverged[device] for device in history.honest(history.diverged)), default=np.inf)
        stored = read_stored_summary(follower.folder)
        curves, sent = run_curves(follower.record, stored), stored.get("bytes_sent")
        return _Run(dict(_traces(curves, end)), sent if isinstance(sent, int) else None)


def _by_cell(record: SweepRecord) -> list[tuple[Cell, list[PointRecord]]]:
    def name(settings: Settings) -> str:
        return describe({key: settings[key] for key in sorted(apart_from_seed(settings))})

    points: dict[str, list[PointRecord]] = {}
    for point in record.points:
        points.setdefault(name(point.settings), []).append(point)
    return [(cell, points.get(name(cell.settings), [])) for cell in record.cells]


def _traces(curves: Object, last_round: float) -> Iterator[tuple[tuple[str, str], Trace]]:
    """Yield the finite part of each curve of a run over each axis, up to a round."""
    for name, curve in curves.items():
        values = np.array([curve["mean"], curve["low"], curve["high"]])
        is_kept = np.isfinite(values[0]) & (np.array(curve["round"]) <= last_round)
        is_final = last_round == np.inf and name.removeprefix("metrics/") not in ERRORS
        for axis in AXES if is_kept.any() else ():
            if curve[axis] is not None:
                yield (name, axis), Trace(np.array(curve[axis])[is_kept], values[:, is_kept], is_final)


@np.errstate(over="ignore", invalid="ignore")  # the losses of runs that diverge
def _mean_curves(runs: Sequence[_Run], max_points: int) -> Object:
    """Return the mean curves by name and axis, of the runs that have each."""
    curves: dict[str, Object] = {}
    for name, axis in dict.fromkeys(key for run in runs for key in run.traces):
        traces = [run.traces[name, axis] for run in runs if (name, axis) in run.traces]
        if curve := mean_curve(name, traces, "seed", max_points):
            curves.setdefault(name, {})[axis] = {
                "x": listed(curve.x, 6),
                "mean": listed(curve.mean, 6),
                "half_width": listed(curve.high - curve.mean, 3) if curve.num_runs > 1 else None,
                "is_cut": curve.is_cut,
            }
    return curves
