"""Plans in which a simulation on one host loses a device or worker, and still has to give the same bits."""

import os
import signal
import subprocess
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from threading import Event
from unittest.mock import patch

import pytest

from tests.support.accidents import COMMON, DEVICES, EXPERIMENTS, ROUNDS, differences, results
from tests.support.hold import VARIABLE, Hold
from tests.support.runs import Run, end_session
from tests.support.stacks import stacks

SIGNALS = (*[signal.SIGKILL] * 3, signal.SIGTERM, *[signal.SIGKILL] * 2, signal.SIGSTOP)
"""Plans take these in turn; their number shares no factor with that of the experiments."""
SPAN_ROUNDS = 6
"""The signal comes within so many rounds."""


@dataclass(frozen=True)
class AccidentPlan:
    """One signal to the process of one device."""

    experiment: str
    signal: signal.Signals
    device: int
    round: int
    delay_s: float
    """Time from the end of that round to the signal, which thus hits any step of a round."""
    checkpoint_every: int

    @classmethod
    def draw(cls, seed):
        random = Random(f"accident {seed}")  # noqa: S311
        return cls(
            list(EXPERIMENTS)[seed % len(EXPERIMENTS)],
            SIGNALS[seed % len(SIGNALS)],
            device=random.randrange(DEVICES),
            round=random.randrange(ROUNDS - SPAN_ROUNDS - 4),
            delay_s=random.uniform(0, 0.1),
            checkpoint_every=random.choice((0, 1, 3, 7, 7)),
        )

    def __str__(self):
        return (
            f"{self.experiment}; {self.signal.name} to device {self.device} after round {self.round}; "
            f"checkpoint_every = {self.checkpoint_every}"
        )

    def carry_out(self, commands, folder):
        """Run the plan in an empty folder; return what went wrong, or an empty text."""
        settings = [*EXPERIMENTS[self.experiment], f"runtime.checkpoint_every={self.checkpoint_every}"]
        if self.signal is signal.SIGSTOP:
            settings.append("runtime.liveness_wall_s=5")
        hold = Hold(folder / "hold")
        hold.after(self.round, device=0)
        with _running(commands, folder, settings) as run:
            try:
                run.wait_until(lambda: (0, self.round) in _positions(run))
                hold.after(self.round + SPAN_ROUNDS, device=0)
                Event().wait(self.delay_s)
                os.kill(run.pids()[self.device], self.signal)
                hold.release()
                code, _, stderr = run.finish()
            except subprocess.TimeoutExpired, pytest.fail.Exception:
                (folder / "stacks.txt").write_text(stacks())
                return "hangs"
        (folder / "stderr.txt").write_text(stderr)
        if code:
            return f"exit code {code}: {stderr.strip().splitlines()[-1:]}"
        may_be_idle = self.device in {event["device"] for event in run.events("left")}
        if "all devices start again" not in stderr and not may_be_idle:
            return "the devices did not start again"
        changed = differences(results(run.out), _undisturbed(commands, self.experiment))
        return f"results differ: {changed}" if changed else ""


def _positions(run):
    return {(event["device"], event["round"]) for event in run.events("report")}


@contextmanager
def _running(commands, folder, settings):
    (folder / "plan.toml").write_text(COMMON)
    arguments = [folder / "plan.toml", *(f"--set={setting}" for setting in settings)]
    with patch.dict(os.environ, {VARIABLE: str(folder / "hold"), "XDG_STATE_HOME": str(folder)}):
        run = Run(commands.start, arguments, folder / "run")
    try:
        yield run
    finally:
        end_session(run.process)


@cache
def _undisturbed(commands, experiment):
    with TemporaryDirectory() as folder, _running(commands, Path(folder), EXPERIMENTS[experiment]) as run:
        code, _, stderr = run.finish()
        assert code == 0, stderr
        return results(run.out)
