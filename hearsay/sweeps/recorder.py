"""Writes `sweep.json` while a sweep runs, and `sweep.png` at its end."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from time import monotonic, thread_time

from coordinator.results.summary.differences import Differences, find_differences
from hearsay.sweeps.analysis.quantities import NO_AXIS
from hearsay.sweeps.analysis.target import costs_to
from hearsay.sweeps.points.folder import PICTURE, SweepFolder
from hearsay.sweeps.points.grid import SweepGrid, apart_from_seed
from hearsay.sweeps.points.point import Result
from hearsay.sweeps.points.record import SweepRecord, ToTarget, make_record
from hearsay.sweeps.points.runner import with_results
from protocol.errors import RunError

MAX_POINTS_WITHOUT_PAUSE = 16
"""A sweep of up to so many points writes its record after each one."""
PAUSE_FACTOR = 50
"""The pause after writing a larger record, in units of the CPU time that this took. Writing takes longer with
more points, so its share of the time stays the same."""
NO_NEW_POINT = "no new point has finished, so the folder keeps its earlier results"


@dataclass(frozen=True)
class SweepResult:
    """The results of a sweep."""

    record: SweepRecord
    folder: Path
    no_picture: str
    """Why `sweep.png` was not drawn; empty if it was."""


class Recorder:
    """Collects the results of a sweep's runs, and rewrites its `sweep.json` as they arrive.

    An earlier record stays until there is a new result, so that a stopped attempt hides nothing.
    """

    def __init__(
        self,
        grid: SweepGrid,
        folder: SweepFolder,
        target: float | None = None,
        warnings: Sequence[str] = (),
        num_failed_tuning: int = 0,
    ) -> None:
        """Write the record of a sweep without results; raises RunError.

        The last two arguments are the warnings of its tuning, and the number of failed tuning runs.
        """
        self._grid = grid
        self._folder = folder
        self._target = target
        self._warnings = warnings
        self._num_failed_tuning = num_failed_tuning
        self._names = [folder.of(point) for point in grid.points]
        self._compared = [point.request.compared(point.title, point.experiment) for point in grid.points]
        self.planned = find_differences(self._compared)
        """The automatic choices that are known to differ before any run."""
        self._results: dict[int, Result] = {}
        self._reached: dict[int, ToTarget | None] = {}
        self._is_current = True
        self._next_write_s = 0.0
        self.first_record = self._write(self.planned)
        """The record before any point has run."""

    def add(self, number: int, result: Result) -> None:
        """Store the result of the point with this index in the grid, for the next `sweep.json`."""
        self._results[number] = result
        if self._target is not None and result.summary is not None:
            self._reached[number] = costs_to(self._target, self._folder.path / self._names[number])
        self._is_current = False

    def tick(self) -> None:
        """Write the record if it lacks results, and the last writing is long enough ago."""
        if not self._is_current and monotonic() >= self._next_write_s:
            with suppress(RunError):  # a full disk must not end the runs; `finish` writes it again
                self._write(self.planned)

    def finish(self) -> SweepResult:
        """Write the final record and the figure; raises RunError."""
        record = self._write(find_differences(with_results(self._compared, self._results)))
        if self._folder.would_hide_results(record):
            return SweepResult(record, self._folder.path, NO_NEW_POINT)
        return SweepResult(record, self._folder.path, _draw(record, self._folder.path / PICTURE))

    def _write(self, differences: Differences) -> SweepRecord:
        began_s = thread_time()
        self._is_current = True
        differences = replace(differences, warnings=(*differences.warnings, *self._warnings))
        record = make_record(self._grid, self._results, self._names, self._target, self._reached, differences)
        if record.tuning:
            tuning = record.tuning.model_copy(update={"num_failed": self._num_failed_tuning})
            record = record.model_copy(update={"tuning": tuning})
        if not self._folder.would_hide_results(record):
            self._folder.write(record)
        if len(self._grid.points) > MAX_POINTS_WITHOUT_PAUSE:
            self._next_write_s = monotonic() + PAUSE_FACTOR * (thread_time() - began_s)
        return record


def _draw(record: SweepRecord, path: Path) -> str:
    """Draw the sweep if possible; otherwise return why it is not."""
    if not apart_from_seed(record.keys):  # known without matplotlib, which takes half a second to load
        return NO_AXIS
    from hearsay.sweeps.analysis.figure import (  # loads matplotlib only after the runs
        draw,
        missing_figure_reason,
    )

    reason = missing_figure_reason(record)
    if not reason:
        draw(record, path)
    return reason
