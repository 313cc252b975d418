"""What differs in a run whose devices are the user's scripts; without sockets and without a clock."""

from dataclasses import dataclass, field

from coordinator.control.member import OutgoingMessage
from coordinator.control.members import Members
from protocol.errors import BadInput, HearsayError, RunError
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.runtime import Runtime
from protocol.host.loss import Loss
from protocol.wire.messages.base import Working
from protocol.wording import name_devices

FIRST_NOTE_WALL_S = 15.0
"""Time after which the terminal names the scripts that have not joined; it does so ever less often."""
SCRIPT_JOIN_WALL_S = 3600.0
"""Replaces the default of `runtime.join_wall_s`: a script may download data before it joins."""


def early_end(device: int, how: Loss, logs: str, *, has_joined: bool) -> HearsayError:
    """Return the error for a script that has ended before the first round."""
    if not has_joined and how.cause == "exited":
        return BadInput(
            f"device {device}: the script ended without calling hearsay.join; put its loop into "
            f"`with hearsay.join(model, optimiser) as peer:`"
        )
    when = "before the first round" if has_joined else "before it called hearsay.join"
    return RunError(f"device {device}: the script ended {when} ({how}); see {logs}")


@dataclass
class LateScripts:
    """Waits for scripts that are running but have not joined."""

    experiment: Experiment
    members: Members
    began_s: float
    _heartbeat_s: float = float("-inf")
    _note_wall_s: float = FIRST_NOTE_WALL_S

    def heartbeats(self, now_s: float) -> list[OutgoingMessage]:
        """Return the messages that keep the other devices waiting."""
        if now_s - self._heartbeat_s < self.experiment.runtime.heartbeat_wall_s:
            return []
        self._heartbeat_s = now_s
        return self.members.to_active(Working(round=0))

    def notes(self, now_s: float) -> list[str]:
        """Return a line that names the missing devices, if one is due."""
        if now_s - self.began_s < self._note_wall_s:
            return []
        self._note_wall_s *= 4
        waited = f"{now_s - self.began_s:.0f} of at most {self._wait_wall_s:g} s"
        return [f"waiting for {self._missing} to call hearsay.join, for {waited} (runtime.join_wall_s)"]

    def check_deadline(self, now_s: float, logs: str) -> None:
        """Raise RunError if the scripts have had their time to join."""
        if now_s - self.began_s > self._wait_wall_s:
            raise RunError(
                f"{self._missing} did not call hearsay.join within {self._wait_wall_s:g} s; see {logs}, or "
                f"raise runtime.join_wall_s"
            )

    @property
    def _wait_wall_s(self) -> float:
        given = self.experiment.runtime.join_wall_s
        return SCRIPT_JOIN_WALL_S if given == Runtime().join_wall_s else given

    @property
    def _missing(self) -> str:
        ready = {member.device for member in self.members if member.ready is not None}
        return name_devices([device for device in range(self.experiment.devices) if device not in ready])


@dataclass
class EndedLoops:
    """Finds when devices continue beyond a loop that has ended: their corrections then lack its part."""

    _rounds: list[int] = field(default_factory=list)
    """Rounds of the loops that no device has outlasted yet."""

    def add(self, rounds: int) -> None:
        """Note the end of a loop."""
        self._rounds.append(rounds)

    def are_outlasted(self, rounds: int) -> bool:
        """Say, once for each loop, whether a device that reports so many rounds has continued beyond it."""
        before = len(self._rounds)
        self._rounds = [ended for ended in self._rounds if ended >= rounds]
        return len(self._rounds) < before
