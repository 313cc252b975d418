"""Runs another program of a measurement, so that none of its processes outlives it."""

import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from time import monotonic

from coordinator.control.interrupt import Interrupt
from protocol.errors import Interrupted, RunError
from protocol.host.running_clock import RunningClock

LOOK_WALL_S = 0.2
"""Interval between checks for an interrupt."""


def output_of(
    name: str,
    command: Sequence[str],
    interrupt: Interrupt,
    *,
    timeout_wall_s: float,
    variables: Mapping[str, str] | None = None,
) -> str:
    """Run a command and return its output; raises Interrupted, or RunError if it fails or takes too long.

    name: what errors call it. variables: its environment; None: that of this process.
    """
    # In a session of its own all its processes can be killed together, and Ctrl-C reaches this process only.
    with subprocess.Popen(  # noqa: S603
        command,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        errors="replace",
        env=variables,
        start_new_session=True,
    ) as process:
        try:
            ended = _wait_for(process, interrupt, timeout_wall_s)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
    if ended is None:
        raise RunError(f"{name} did not end within {timeout_wall_s:g} s")
    answer, said = ended
    if process.returncode:
        reason = said.strip().splitlines()[-1:] or [f"exit code {process.returncode}"]
        raise RunError(f"{name} failed: {reason[0]}")
    return answer


def _wait_for(
    process: "subprocess.Popen[str]", interrupt: Interrupt, timeout_wall_s: float
) -> tuple[str, str] | None:
    clock = RunningClock(monotonic)
    while clock() < timeout_wall_s:
        if interrupt.count:
            raise Interrupted
        with suppress(subprocess.TimeoutExpired):
            return process.communicate(timeout=LOOK_WALL_S)
    return None
