"""Planned faults of one device, carried out for real, and without rights that a user lacks."""

import os
import signal
import subprocess
from collections.abc import Iterable
from math import modf

from protocol.experiment.faults import Fault

_PAUSE = """
kill -STOP "$0"
sleep "$1"
for _ in $(seq "$2"); do kill -0 "$0" && sleep 1; done
kill -CONT "$0"
"""
"""Another process must continue a stopped one. It looks each second whether that was killed meanwhile."""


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


def damage(header: bytes) -> bytes:
    """Return a frame's header with a wrong bit, which its checksum finds."""
    return header[:-1] + bytes([header[-1] ^ 1])
