"""Measures several programs over the same time, so that changes of the machine's speed affect them alike.

On a shared machine, two runs of one program can differ by a third. Programs either run at once, or take
turns: one has the whole machine, while the processes of the others are stopped.
"""

import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from time import monotonic, sleep

import psutil

from benchmarks.support.runs import RUN_WALL_S
from coordinator.results.log.event_log import has_log
from coordinator.results.log.tail import LogTail
from protocol.experiment.sections.runtime import Log

LOOK_WALL_S = 0.5


def family(process: psutil.Process) -> list[psutil.Process]:
    """Return a process and its descendants; empty if it has ended."""
    with suppress(psutil.NoSuchProcess):
        return [process, *process.children(recursive=True)]
    return []


def cpu_s(process: psutil.Process) -> float:
    """Return the CPU time so far of a process and its living descendants."""
    total_s = 0.0
    for one in family(process):
        with suppress(psutil.NoSuchProcess):
            total_s += sum(one.cpu_times()[:2])
    return total_s


@contextmanager
def _unwinding_on_sigterm() -> Iterator[None]:
    """Let SIGTERM run the clean-up, which would else leave processes running, or stopped for ever."""
    before = signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, before)


@contextmanager
def stopped(processes: Sequence[psutil.Process]) -> Iterator[None]:
    """Stop processes and their descendants for the duration of the context."""
    everyone = [one for process in processes for one in family(process)]
    with _unwinding_on_sigterm():
        try:
            _send(everyone, signal.SIGSTOP)
            yield
        finally:  # a turn may have started further ones
            _send(everyone + [one for process in processes for one in family(process)], signal.SIGCONT)


def give_turn(process: psutil.Process, wall_s: float) -> float:
    """Let a `stopped` process and its descendants run for about so long; return for how long they did."""
    everyone, began_s = family(process), monotonic()
    _send(everyone, signal.SIGCONT)
    sleep(wall_s)
    _send(everyone, signal.SIGSTOP)
    return monotonic() - began_s


def _send(processes: Sequence[psutil.Process], number: signal.Signals) -> None:
    for one in processes:
        with suppress(psutil.NoSuchProcess):
            one.send_signal(number)


class WatchedRun:
    """A run that goes on, and the number of reports in its log."""

    def __init__(self, process: psutil.Popen, folder: Path, lines: Iterator[bytes | None]) -> None:
        self.process, self._folder, self._lines = process, folder, lines
        self._num_reports = 0

    def num_reports(self) -> int:
        """Return the number of reports so far."""
        if self.process.poll() is not None:
            raise SystemExit(f"a run ended with exit code {self.process.returncode}")
        if has_log(self._folder):
            new = iter(self._lines.__next__, None)
            self._num_reports += sum(line.startswith(b'{"kind":"report"') for line in new)
        return self._num_reports

    def await_reports(self, number: int) -> None:
        """Wait until the log has so many reports."""
        deadline_s = monotonic() + RUN_WALL_S
        while self.num_reports() < number:
            if monotonic() > deadline_s:
                raise SystemExit(f"a run has not logged {number} reports within {RUN_WALL_S} s")
            sleep(LOOK_WALL_S)

    def stop(self) -> None:
        """Tell the run to end."""
        if self.process.poll() is None:
            self.process.terminate()


@contextmanager
def watched(command: str, file: Path, folder: Path, arguments: Sequence[str]) -> Iterator[WatchedRun]:
    """Start `hearsay COMMAND FILE` with a run folder; the run is stopped at the end of the context."""
    words = [sys.executable, "-m", "coordinator", command, str(file), "--no-figure", f"--out={folder}"]
    with (
        _unwinding_on_sigterm(),
        psutil.Popen([*words, *arguments], stdout=subprocess.DEVNULL) as process,
        closing(LogTail(folder, Log().roll_bytes).lines()) as lines,
    ):
        run = WatchedRun(process, folder, lines)
        try:
            yield run
        finally:
            run.stop()
