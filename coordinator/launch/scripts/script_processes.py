"""The copies of a user's script in one run: their start, their failures and their end."""

import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from math import inf
from multiprocessing.connection import wait
from pathlib import Path
from time import monotonic
from typing import TextIO

from coordinator.control.interrupt import Interrupt
from coordinator.launch.local import END_WALL_S
from coordinator.launch.scripts.process import ScriptProcess
from coordinator.launch.scripts.script_output import Echo, describe_end, last_lines, log_file
from protocol.errors import BadInput, HearsayError
from protocol.host.loss import Loss, how_it_ended
from protocol.host.notes import LONG_WAIT
from protocol.host.running_clock import RunningClock
from protocol.host.storage.run_files import remove_drafts

LOOK_WALL_S = 0.2
TERMINATE_WALL_S = 2.0
"""Time between SIGTERM and SIGKILL."""
NOTE_WALL_S = 10.0
"""Time after the end of the run from which the terminal says that scripts are still running."""


@dataclass
class _Copy:
    """A process of the script."""

    process: ScriptProcess
    log_start: int
    """Size of the device's log file before this process."""
    end_s: float = inf
    """When it gets its next signal: SIGTERM, and then SIGKILL."""
    is_terminated: bool = False


class ScriptProcesses:
    """The copies of a script in one run.

    Args:
        program: The name of the script's program, for errors.
        spawn: Starts the copy of a device, with its output in a log file; raises OSError.
        logs: The folder of the log files.
        terminal: Returns the stream for the output of device 0, which a live display may replace. With None,
            the output stays in its log file.
        show: Receives the last lines of a copy that has failed. By default, they go to stderr.
    """

    def __init__(
        self,
        program: str,
        spawn: Callable[[int, Path], ScriptProcess],
        logs: Path,
        terminal: Callable[[], TextIO] | None,
        show: Callable[[str], object] | None = None,
    ) -> None:
        self.logs = str(logs)
        """Folder of the log files."""
        self.failures: list[str] = []
        """How scripts have failed after the end of the run, each with its log file."""
        self._program = program
        self._spawn = spawn
        self._show = show
        self._terminal = terminal
        # The coordinator prints the warnings of all devices, each once.
        self._echo = Echo(
            self._log(0), lambda line: "hearsay: warning: " in line or self._repeats_error(line)
        )
        self._waits: list[Echo] = []
        """Of the other devices, only the lines on long waits are shown."""
        self._clock = RunningClock(monotonic)
        self._copies: dict[int, _Copy] = {}
        self._complete = set[int]()
        """Devices whose script has ended without an error; a new copy would repeat its work."""
        self._shown = set[str]()
        """Last lines of the failures that were shown."""
        self._error = ""
        """Why the run has failed."""

    @contextmanager
    def started(self, num_devices: int, interrupt: Interrupt) -> Iterator["ScriptProcesses"]:
        """Start a copy for each device, and wait for their end after the context; none outlives it."""
        self._waits = [Echo(self._log(device), _is_no_wait) for device in range(1, num_devices)]
        try:
            try:
                self.start(range(num_devices))
            except OSError as error:
                raise BadInput(f"{self._program}: cannot be started ({error.strerror})") from error
            yield self
            self._await_scripts(interrupt)
        except HearsayError as error:
            self._error = str(error)
            raise
        finally:
            self._end(interrupt)
            remove_drafts(Path(self.logs).parent)

    def start(self, devices: Sequence[int]) -> None:
        """Start a copy for each of these devices; raises OSError."""
        for device in (one for one in devices if one not in self._complete):
            with self._log(device).open("ab") as log:
                start = log.tell()
            self._copies[device] = _Copy(self._spawn(device, self._log(device)), start)

    @property
    def sentinels(self) -> list[int]:
        """File descriptors that become readable when a process ends, for a poller."""
        return [copy.process.sentinel for copy in self._copies.values()]

    def deaths(self) -> list[tuple[int, Loss]]:
        """Return (device, how its process ended) of all copies that have ended since the last call."""
        ended = self._collect()
        for device, (copy, code) in ended.items():
            if code and not copy.is_terminated:
                self._show_failure(device, copy, code)
        return [(device, _how(code)) for device, (_, code) in ended.items()]

    def kill(self, device: int) -> None:
        """End the process of a device after a short time, in which one that has failed prints why."""
        if copy := self._copies.get(device):
            copy.end_s = min(copy.end_s, self._clock() + TERMINATE_WALL_S)

    def had_started(self, pid: int) -> bool:
        """Return False: scripts of a dead coordinator are known by their messages only."""
        return False

    def adopt(self, device: int, pid: int) -> None:
        """Do nothing, likewise."""

    def _log(self, device: int) -> Path:
        return log_file(Path(self.logs), device)

    def _collect(self) -> dict[int, tuple[_Copy, int]]:
        """Send the signals that are due, and return the copies that have ended, with their exit codes."""
        now_s, ready, ended = self._clock(), wait(self.sentinels, 0), {}
        for device, copy in list(self._copies.items()):
            if copy.process.sentinel in ready:
                code = copy.process.collect()
                ended[device] = self._copies.pop(device), code
                if not code and not copy.is_terminated:
                    self._complete.add(device)
            elif now_s >= copy.end_s:
                copy.process.signal(signal.SIGKILL if copy.is_terminated else signal.SIGTERM)
                copy.end_s, copy.is_terminated = now_s + TERMINATE_WALL_S, True
        if self._terminal:
            self._echo.copy(self._terminal(), is_over=0 in ended)
            for echo in self._waits:
                echo.copy(self._terminal())
        return ended

    def _repeats_error(self, line: str) -> bool:
        """Say whether a script's line only passes on the error of the run, which the command prints last."""
        return bool(self._error) and line.startswith("hearsay: ") and line.endswith(self._error)

    def _show_failure(self, device: int, copy: _Copy, code: int) -> None:
        """Print the last lines of a copy that has failed, unless another one has failed likewise."""
        lines = last_lines(self._log(device), copy.log_start)
        if code < 0 or not lines or lines[-1] in self._shown or self._repeats_error(lines[-1]):
            return
        self._shown.add(lines[-1])
        if device or not self._terminal:
            show = self._show or sys.stderr.write
            show(describe_end(device, str(_how(code)), self._log(device), lines))

    def _await_scripts(self, interrupt: Interrupt) -> None:
        """Wait for the code after the loop, which may evaluate or save for long; Ctrl-C ends that."""
        note_s = self._clock() + NOTE_WALL_S
        while self._copies and interrupt.count < 2:
            wait(self.sentinels, LOOK_WALL_S)
            for device, (copy, code) in self._collect().items():
                if code and not copy.is_terminated and not interrupt.count:
                    self._show_failure(device, copy, code)
                    if copy.end_s == inf:  # else it was lost during the run
                        self.failures.append(f"device {device}: {_how(code)}; see {self._log(device)}")
            for copy in self._copies.values() if interrupt.count else ():
                copy.end_s = min(copy.end_s, self._clock() + END_WALL_S + interrupt.grace_wall_s)
            if self._copies and self._clock() > note_s:
                note_s, number = inf, len(self._copies)
                sys.stderr.write(
                    f"hearsay: the rounds are over; waiting for {number} of the scripts to end\n"
                )

    def _end(self, interrupt: Interrupt) -> None:
        """End all copies. After an error of the run they get the time to print theirs."""
        for copy in self._copies.values():
            copy.is_terminated |= interrupt.count > 1
            copy.end_s = self._clock() + (0 if interrupt.count else TERMINATE_WALL_S)
        while self._copies:
            for device, (copy, code) in self._collect().items():
                if code and not copy.is_terminated and not self._shown:
                    self._show_failure(device, copy, code)
            if self._copies:
                wait(self.sentinels, LOOK_WALL_S)


def _how(code: int) -> Loss:
    """Describe how a script has ended; unlike with forked devices, each exit code is its own."""
    return how_it_ended(code) if code <= 0 else Loss(f"exit code {code}")


def _is_no_wait(line: str) -> bool:
    return not ("hearsay: " in line and LONG_WAIT in line)
