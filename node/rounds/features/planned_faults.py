"""Planned faults of one device, carried out for real, and without rights that a user lacks."""

import os
import signal
import subprocess
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from math import modf
from time import monotonic

from node.rounds.features.feature import Resumption, RoundFeature
from protocol.experiment.sections.faults import Fault

_PAUSE = """
kill -STOP "$0"
sleep "$1"
for _ in $(seq "$2"); do kill -0 "$0" && sleep 1; done
kill -CONT "$0"
"""
"""Another process must continue a stopped one. It looks each second whether that was killed meanwhile."""


@dataclass
class PlannedFaults(RoundFeature):
    """The faults of a run, as one device meets them."""

    faults: Sequence[Fault]
    device: int
    wait: Callable[[float], None]
    """Waits for at most so many seconds, in which the device still obeys its coordinator."""
    met: tuple[int, ...] = ()
    """The faults of the current round, by their index in the experiment."""
    _first_round: int = 0
    """First round whose faults have not happened yet, in a run that was interrupted."""

    def resume(self, resumption: Resumption) -> None:
        """Record which injected faults preceded the interruption, so that no kill or pause is repeated."""
        self._first_round = resumption.faults_from

    def before_round(self, round_: int) -> None:
        """Inject the faults (kill, pause or delay) that are scheduled for this device in this round."""
        due = {
            k: one for k, one in enumerate(self.faults) if one.holds(round_) and self.device in one.devices
        }
        end_s = monotonic() + strike(due.values(), is_repeated=round_ < self._first_round)
        while (left_s := end_s - monotonic()) > 0:
            self.wait(left_s)
        self.met = tuple(k for k, fault in due.items() if fault.kind != "kill")


def strike(faults: Iterable[Fault], *, is_repeated: bool) -> float:
    """Kill or stop this process if one of the faults of a round says so; return the round's delay [s].

    is_repeated: whether the round had begun before the run was interrupted.
    """
    delay_s = 0.0
    for fault in faults:
        if fault.kind == "slow":
            delay_s += fault.wall_s
        elif fault.kind == "pause" and not is_repeated:
            part_s, whole_s = modf(fault.wall_s)
            script = ["sh", "-c", _PAUSE, str(os.getpid()), str(part_s), str(int(whole_s))]
            subprocess.run(script, stderr=subprocess.DEVNULL, check=True)  # noqa: S603
        elif fault.kind == "kill" and not is_repeated:
            os.kill(os.getpid(), signal.SIGKILL)
    return delay_s
