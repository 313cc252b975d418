"""Live view of a sweep in a terminal: progress bar and active runs; elsewhere a line per point."""

from collections.abc import Iterator
from contextlib import contextmanager
from threading import Lock
from time import monotonic
from types import TracebackType
from typing import Self

from rich.console import Console, Group
from rich.live import Live
from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn
from rich.text import Text

from coordinator.results.log.events import Event
from coordinator.results.summary.data_lines import data_lines
from coordinator.results.summary.table_parts import number_text
from hearsay.sweeps.points.point import Point, Result
from hearsay.sweeps.tuning import has_diverged
from hearsay.terminal.console import nonblocking_console
from protocol.experiment.experiment import Experiment
from protocol.host.notes import note
from protocol.host.output import is_blocked
from protocol.wire.messages.from_device import Report

REFRESH_WALL_S = 0.25


class RunView:
    """Progress of one run; the run's thread writes it, and the drawing thread reads it."""

    shows_scores = False

    def __init__(self, title: str, experiment: Experiment) -> None:
        self.title = title
        self.rounds = experiment.planned_rounds
        self._reports_per_round = experiment.devices
        self._reports = 0

    def show(self, event: Event) -> None:
        """Process an event of the run."""
        self._reports += isinstance(event, Report)

    def tick(self) -> None:
        """Do nothing; the view of the sweep draws."""

    @property
    def round(self) -> int:
        """Number of finished rounds."""
        return self._reports // self._reports_per_round

    @property
    def share(self) -> float:
        """Finished share of the run; 0 if its end is open."""
        return self._reports / (self._reports_per_round * self.rounds) if self.rounds else 0.0

    @property
    def line(self) -> str:
        """Title and progress."""
        return f"{self.title}: round {self.round}" + (f" of {self.rounds}" if self.rounds else "")


class SweepView:
    """Progress display for a list of points."""

    def __init__(self, console: Console, title: str = "", num_points: int = 0) -> None:
        self._console = console = nonblocking_console(console)
        self._num_points = num_points
        self._is_tuning = False
        self._said: set[str] = set()
        self._lock = Lock()
        self._num_before = self._num_done = self._num_failed = 0
        self._running: dict[int, RunView] = {}
        self._drawn_s = monotonic()
        self._progress = Progress(
            TextColumn("{task.description}", markup=False),
            BarColumn(),
            TextColumn("{task.fields[said]}", markup=False),
            TimeRemainingColumn(),
            console=console,
            speed_estimate_period=300,
        )
        self._task = self._progress.add_task(title, total=num_points, said="")
        self._live = Live(console=console, auto_refresh=False)

    def __enter__(self) -> Self:
        """Return the view; the first update starts the drawing."""
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Draw a last time, and leave the result in the terminal."""
        if self._live.is_started:
            self._draw()
            self._live.stop()

    def begin(self, title: str, num_points: int, *, is_tuning: bool = False) -> None:
        """Start counting anew, for another list of points."""
        self._num_points = num_points
        self._num_before = self._num_done = self._num_failed = 0
        self._is_tuning = is_tuning
        self._progress.reset(self._task, total=num_points, description=title, said="")

    def say(self, line: str) -> None:
        """Show a line about the study, unless it has been shown before."""
        with self._lock:
            if line not in self._said and not is_blocked(self._console.file):
                self._said.add(line)
                self._console.print(f"hearsay: {line}", highlight=False, soft_wrap=True, markup=False)

    @contextmanager
    def watch(self, point: Point) -> Iterator[RunView]:
        """Create the view of a run that starts, in the thread of that run."""
        view = RunView(point.title, point.experiment)
        self._running[id(view)] = view
        try:
            yield view
        finally:
            del self._running[id(view)]

    def ended(self, point: Point, result: Result) -> None:
        """Process the result of a point, from this call or an earlier one."""
        self._count(point, result)
        if not result.summary:
            return
        warnings = result.summary.warnings
        if self._is_tuning:  # poor candidates are expected, so only the graph of the seed is worth a line
            warnings = tuple(line for line in warnings if line == result.summary.graph_repair)
        for warning in data_lines((), warnings):
            note(warning)

    def _count(self, point: Point, result: Result) -> None:
        if result.before:
            self._num_before += 1
            self._progress.update(self._task, total=self._num_points - self._num_before)
            return
        self._num_done += 1
        self._num_failed += result.summary is None
        done = self._num_before + self._num_done
        what = f"failed: {result.failure}" if result.summary is None else _in_short(result)
        if self._is_tuning and result.summary and has_diverged(result.summary):
            what = "diverged, so this candidate loses"
        line = "tuning " * self._is_tuning + f"{done} of {self._num_points}: {point.title}: {what}"
        is_told = result.summary is None or not self._console.is_terminal
        if is_told and not is_blocked(self._console.file):
            self._console.print(line, highlight=False, soft_wrap=True, markup=False)

    def tick(self) -> None:
        """Draw if the last drawing is old enough."""
        if self._console.is_terminal and monotonic() - self._drawn_s >= REFRESH_WALL_S:
            self._draw()

    def _draw(self) -> None:
        self._drawn_s = monotonic()
        self._live.start()
        running = list(self._running.values())
        said = f"{self._num_before + self._num_done} of {self._num_points} points"
        said += f", {self._num_failed} failed" if self._num_failed else ""
        completed = self._num_done + sum(view.share for view in running)
        self._progress.update(self._task, completed=completed, said=said)
        lines = [Text(f"  {view.line}") for view in running]
        self._live.update(Group(self._progress, *lines), refresh=True)


def _in_short(result: Result) -> str:
    summary = result.summary
    assert summary is not None
    score = (
        ""
        if summary.score_mean is None
        else f"{summary.score.name} {number_text(summary.score_mean, '.3f')}, "
    )
    invalid = "" if summary.valid else f", INVALID: {summary.invalid_reason}"
    return f"{score}{summary.wall_s:.1f} s{invalid}"
