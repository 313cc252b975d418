"""Why a device was lost: a cause for the code, and a reason for the user."""

import signal
from dataclasses import dataclass
from typing import Literal, TypeAlias

UNKNOWN_EXIT = 255
"""Exit code that multiprocessing returns if the fork server died before the process."""

Cause: TypeAlias = Literal[
    "killed",  # by SIGKILL
    "unknown_exit",
    "exited",  # with exit code 0
    "terminated",  # it left in good order before the last round, after a signal
    "silent",  # the liveness timeout expired
    "hung",  # it blocked a lockstep run
    "disconnected",
    "restarted",
    "stopped",  # the coordinator killed it, since the user had stopped the run
    "other",
]


@dataclass(frozen=True)
class Loss:
    """The loss of a device. Code decides by `cause` only, so that `reason` can be reworded."""

    reason: str
    cause: Cause = "other"

    def __str__(self) -> str:
        """Return the reason."""
        return self.reason


def how_it_ended(exit_code: int) -> Loss:
    """Describe an exit code; a negative one is the number of a signal."""
    if exit_code == UNKNOWN_EXIT:
        return Loss("exit code unknown, since the fork server was killed", "unknown_exit")
    if exit_code < 0:
        cause: Cause = "killed" if exit_code == -signal.SIGKILL else "other"
        return Loss(f"killed by {signal.Signals(-exit_code).name}", cause)
    return Loss(f"exit code {exit_code}", "other" if exit_code else "exited")


def left_after(rounds: int) -> Loss:
    """Describe a device that was terminated, and has reported so many rounds as its last message."""
    return Loss(f"left after {rounds} rounds", "terminated")
