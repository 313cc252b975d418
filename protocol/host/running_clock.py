"""Clock for liveness timeouts: it counts only the time in which its own process was running.

While a process is stopped, frozen or asleep with its host, it cannot tell whether others are silent.
"""
# See docs/decisions/failures.md#suspended-processes

from collections.abc import Callable

MAX_GAP_S = 0.5
"""Largest time that counts between two readings; no wait for others lasts longer without a reading."""


def _nothing() -> float:
    return 0.0


class RunningClock:
    """Seconds since its creation, without the time in which its process did not run.

    A process cannot distinguish being stopped from a long wait. So the time between two readings counts as at
    most max_gap_s, plus the processor time that the process used meanwhile, if computed_s is given.

    read_s: the host's clock [s]; computed_s: processor time of the reading thread [s].
    """

    def __init__(
        self,
        read_s: Callable[[], float],
        computed_s: Callable[[], float] = _nothing,
        max_gap_s: float = MAX_GAP_S,
    ) -> None:
        self._max_gap_s = max_gap_s
        self._read_s = read_s
        self._computed_s = computed_s
        self._last_s = read_s()
        self._last_computed_s = computed_s()
        self._now_s = 0.0

    def __call__(self) -> float:
        """Return the seconds counted so far."""
        now_s, computed_s = self._read_s(), self._computed_s()
        most_s = self._max_gap_s + max(0.0, computed_s - self._last_computed_s)  # threads may take turns
        self._now_s += min(now_s - self._last_s, most_s)
        self._last_s, self._last_computed_s = now_s, computed_s
        return self._now_s
