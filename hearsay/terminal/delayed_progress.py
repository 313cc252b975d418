"""A progress bar that appears only if the work takes longer than PATIENCE_WALL_S."""

from time import monotonic
from typing import Self

from rich.console import Console
from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn, TimeRemainingColumn

PATIENCE_WALL_S = 2.0
"""Delay before the first output."""
REFRESH_WALL_S = 0.1
PLAIN_WALL_S = 10.0
"""Interval between progress lines if the output is not a terminal."""


class DelayedProgress:
    """Shows the progress of long work: a bar in a terminal, lines of text elsewhere."""

    def __init__(self, console: Console, what: str, total: int) -> None:
        self._console = console
        self._what = what
        self._total = total
        self._done = 0
        self._drawn_s = monotonic()
        self._bar = Progress(
            TextColumn("{task.description}"),
            BarColumn(),
            TaskProgressColumn(),
            TimeRemainingColumn(),
            console=console,
            auto_refresh=False,
            transient=True,
        )
        self._task = self._bar.add_task(what, total=total)
        self._pause_s = PATIENCE_WALL_S

    def __enter__(self) -> Self:
        """Return this display; nothing is shown yet."""
        return self

    def __exit__(self, *_: object) -> None:
        """Remove the bar."""
        if self._bar.live.is_started:  # stopping a bar that never started prints an empty line
            self._bar.stop()

    def advance(self, amount: int) -> None:
        """Add amount to the finished work, and redraw if it is time."""
        self._done += amount
        if monotonic() - self._drawn_s < self._pause_s:
            return
        self._drawn_s = monotonic()
        self._pause_s = REFRESH_WALL_S if self._console.is_terminal else PLAIN_WALL_S
        if self._console.is_terminal:
            self._bar.start()
            self._bar.update(self._task, completed=self._done)
            self._bar.refresh()
        else:
            line = f"{self._what}: {self._done / self._total:.0%}"
            self._console.print(line, highlight=False, soft_wrap=True, markup=False)
