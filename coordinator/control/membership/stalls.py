"""Names the devices for which a run has been waiting unusually long; without sockets and without a clock."""

from collections.abc import Iterable
from dataclasses import dataclass

from coordinator.control.member import Member
from protocol.wording import name_devices

MIN_WALL_S = 60.0
MIN_ROUNDS = 10
"""A stall lasts as long as so many usual rounds, and at least MIN_WALL_S."""


@dataclass
class StallWatch:
    """Gives one line for each time in which no device ends a round; the caller passes the time as `now_s`."""

    ended_s: float = 0.0
    """When a device last ended a round, or this coordinator began to follow the rounds."""
    _named_s: float = -1.0

    def lines(self, members: Iterable[Member], now_s: float, *, usual_s: float) -> list[str]:
        """Return the line of a new stall. It names the devices furthest behind, silent ones first."""
        waited_s = now_s - self.ended_s
        if self._named_s > self.ended_s or waited_s < max(MIN_WALL_S, MIN_ROUNDS * usual_s):
            return []
        self._named_s = now_s
        active = sorted((m for m in members if m.active), key=lambda m: (m.rounds, m.last_heard_s))
        if not (awaited := [m.device for m in active if m.rounds == active[0].rounds]):
            return []
        where = f"round {active[0].rounds + 1} of {name_devices(awaited)}"
        return [f"no round has ended for {waited_s:.0f} s; waiting for {where}"]
