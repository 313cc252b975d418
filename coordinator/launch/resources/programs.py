"""Runs other programs in parallel, each with a timeout; a program that hangs is killed with its children."""

import os
import signal
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from tempfile import TemporaryFile
from time import monotonic
from typing import IO

from coordinator.control.interrupt import Interrupt
from protocol.errors import Interrupted
from protocol.host.running_clock import RunningClock

LOOK_WALL_S = 0.1
"""Time between two checks for an interrupt by the user."""
END_WALL_S = 0.5
"""How long a killed program may take to end; one that waits for a broken driver is left to the system."""


@dataclass(frozen=True)
class Command:
    """A program with its arguments, and its timeout, counted from its start."""

    words: tuple[str, ...]
    wall_s: float
    variables: Mapping[str, str] = field(default_factory=dict)
    """Environment variables, over those of this process."""


@dataclass(frozen=True)
class Answer:
    """Exit code and output of a program; the code is None if the program timed out."""

    code: int | None
    stdout: str
    stderr: str

    @property
    def fault(self) -> str:
        """Why the program failed: the last line of its output, if any; empty if it succeeded."""
        if self.code is None:
            return "timed out"
        if self.code == 0:
            return ""
        lines = (self.stderr.strip() or self.stdout.strip()).splitlines()
        return lines[-1] if lines else f"exit code {self.code}"


class Commands:
    """Running programs; none outlives the `with` that started them."""

    def __init__(self) -> None:
        self._clock = RunningClock(monotonic)
        self._commands: Mapping[str, Command] = {}
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._files: dict[str, tuple[IO[bytes], IO[bytes]]] = {}

    @classmethod
    @contextmanager
    def started(cls, commands: Mapping[str, Command]) -> "Iterator[Commands]":
        """Start programs; leave out programs that are not installed."""
        running = cls()
        running._commands = commands
        with ExitStack() as files:
            try:
                for name, command in commands.items():
                    # Files instead of pipes: a child that outlives the program could keep a pipe open.
                    out, err = files.enter_context(TemporaryFile()), files.enter_context(TemporaryFile())
                    with suppress(OSError):
                        running._processes[name] = subprocess.Popen(  # noqa: S603
                            command.words,
                            env={**os.environ, **command.variables},
                            stdin=subprocess.DEVNULL,
                            stdout=out,
                            stderr=err,
                            start_new_session=True,
                        )
                        running._files[name] = out, err
                yield running
            finally:
                for process in running._processes.values():
                    _kill(process)

    def answers(self, interrupt: Interrupt) -> dict[str, Answer]:
        """Wait until all programs have ended or timed out; raises Interrupted if the user asks for an end."""
        answers = {name: self._answer(name, interrupt) for name in self._processes}
        if interrupt.count:
            raise Interrupted
        return answers

    def _answer(self, name: str, interrupt: Interrupt) -> Answer:
        process, wall_s = self._processes[name], self._commands[name].wall_s
        while process.poll() is None and (left_s := wall_s - self._clock()) > 0 and not interrupt.count:
            with suppress(subprocess.TimeoutExpired):
                process.wait(min(LOOK_WALL_S, left_s))
        if process.returncode is not None:
            _kill_group(process)
        out, err = self._files[name]
        return Answer(process.returncode, _text(out), _text(err))


def _kill(process: "subprocess.Popen[bytes]") -> None:
    """Kill a program that still runs, with its children: they are in its session."""
    if process.poll() is None:
        _kill_group(process)
        with suppress(subprocess.TimeoutExpired):
            process.wait(END_WALL_S)


def _kill_group(process: "subprocess.Popen[bytes]") -> None:
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(process.pid, signal.SIGKILL)


def _text(file: IO[bytes]) -> str:
    file.seek(0)
    return file.read().decode(errors="replace")
