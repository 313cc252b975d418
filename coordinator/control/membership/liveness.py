"""Timeouts of a run: which devices count as lost because they are silent or hang."""
# See docs/decisions/failures.md#timeouts

from dataclasses import dataclass

from coordinator.control.members import Members
from coordinator.control.membership.hang_detector import HangDetector
from protocol.experiment.experiment import Experiment
from protocol.experiment.workers import worker_size
from protocol.host.loss import Loss


@dataclass
class Liveness:
    """Decides when a running device is overdue; the caller passes the time as `now_s`."""

    experiment: Experiment
    members: Members
    search: HangDetector | None = None
    """The search for a hung device, once a device has reported others as missing."""

    @property
    def loss(self) -> Loss:
        """Return the reason for which an overdue device counts as lost."""
        if self.search is not None:
            return Loss(f"does not respond ({self.search.failure})", "hung")
        times = "four times" if self.experiment.aggregation.is_scheduled else "twice"
        return Loss(f"silent for {self.timeout_s:g} s, {times} runtime.liveness_wall_s", "silent")

    @property
    def timeout_s(self) -> float:
        """Seconds without a message after which a device is lost, well after its neighbours gave up.

        In one round a device waits once for frames. With schedules it also waits once for its schedule and
        once for frames along it. A device that waits in vain for another must not count as lost itself.
        """
        waits = 3 if self.experiment.aggregation.is_scheduled else 1
        return (waits + 1) * self.experiment.runtime.liveness_wall_s

    def has_searched(self, now_s: float) -> bool:
        """Return whether a search for a hung device has begun and is over."""
        if self.search is None:
            return False
        num_unanswered = sum(m.active for m in self.members)
        return self.search.is_over(num_unanswered, now_s, self.experiment.runtime.liveness_wall_s)

    def overdue(self, now_s: float) -> list[int]:
        """Return the devices that have sent no message for too long."""
        if self.search is not None:
            missed = self.search.missed if self.has_searched(now_s) else ()
            return [m.device for m in self.members if m.active and m.device in missed]
        earliest_s = now_s - self.timeout_s
        silent = [m.device for m in self.members if m.last_heard_s < earliest_s and m.active]
        if not silent or (size := worker_size(self.experiment)) == 1:
            return silent
        # A device may wait for its turn as long as another one of its worker runs; one that hangs stops all.
        heard = {m.device // size for m in self.members if max(m.last_heard_s, m.loads_since_s) >= earliest_s}
        return [device for device in silent if device // size not in heard]
