"""Says for whom a script waits, once that takes unusually long."""

from contextlib import suppress
from math import inf
from time import monotonic

from node.rounds.averager import Averager
from protocol.host.notes import LONG_WAIT, say

MIN_WALL_S = 10.0
FACTOR = 3
"""A wait is unusual if it lasts this many times as long as any work or wait before it."""


class LongWaits:
    """The script's thread marks its waits, and the heartbeat thread looks at them."""

    def __init__(self, averager: Averager) -> None:
        self._averager = averager
        self._where = ""
        self._marked_s = monotonic()
        """The beginning of the current wait, or the end of the last one."""
        self._longest_wall_s = 0.0
        self._due_s = inf

    def begin(self, where: str) -> None:
        """Note that the script begins to wait in a call."""
        self.end()
        self._where = where
        self._due_s = self._marked_s + max(MIN_WALL_S, FACTOR * self._longest_wall_s)

    def end(self) -> None:
        """Note that the wait is over."""
        self._due_s = inf
        now_s = monotonic()
        self._longest_wall_s = max(self._longest_wall_s, now_s - self._marked_s)
        self._marked_s = now_s

    def check(self) -> None:
        """Write a line if it is due, and ever less often afterwards."""
        if (now_s := monotonic()) < self._due_s:
            return
        with suppress(RuntimeError):  # a frame has just changed what is awaited
            if (
                awaited := self._averager.collective.reducer.waiting_for()
                or self._averager.peers.inbox.waiting_for()
            ):
                waited_s = now_s - self._marked_s
                self._due_s = now_s + FACTOR * waited_s
                names = ", ".join(map(str, sorted(awaited)))
                say(
                    f"device {self._averager.peers.device} {LONG_WAIT} device {names} in {self._where} for "
                    f"{waited_s:.0f} s. If that is not just slow, it may be in "
                    "a barrier of the script: give all devices equally many steps, as by "
                    "hearsay.shard(..., equal=True)"
                )
