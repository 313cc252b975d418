"""The paced clock: simulated time passes on the host's clock, scaled by `runtime.time_scale`."""
# See docs/decisions/radio.md#the-paced-clock

from time import monotonic

from node.peers.membership import Membership
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.runtime import MAX_LATE_SHARE, Runtime


class RealTimeClock:
    """Delays a device until the host's clock has reached its simulated time; deadlines are absolute.

    A deadline that the host misses by more than `runtime.deadline_slack_wall_s` is counted. The run then took
    longer on the host than in the model.
    """

    def __init__(self, runtime: Runtime, air_s: float = 0.0) -> None:
        """air_s: simulated time at present, later than 0 if a run continues."""
        self._runtime = runtime
        self._missed = 0
        self.restart(air_s)

    def restart(self, air_s: float) -> None:
        """Let the present moment be the simulated time air_s."""
        self._start_s = monotonic() - self._runtime.time_scale * air_s

    def wait_until(self, air_s: float, membership: Membership) -> None:
        """Wait until simulated time air_s, and handle coordinator messages meanwhile.

        Raises Leave as `Membership.handle_news` does.
        """
        if self._runtime.clock != "paced":
            return
        deadline_s = self._deadline_s(air_s)
        if monotonic() > deadline_s + self._runtime.deadline_slack_wall_s:
            self._missed += 1
        _wait(deadline_s, membership)

    def missed(self) -> int:
        """Return how many deadlines were missed since the last call."""
        missed, self._missed = self._missed, 0
        return missed

    def _deadline_s(self, air_s: float) -> float:
        return self._start_s + self._runtime.time_scale * air_s


class WallTimeClock(RealTimeClock):
    """The paced clock of `device.compute = "wall"`, which also measures the time between two exchanges.

    Each round has one deadline, at its end. Any delay moves all later deadlines, so a device does not
    shorten its next exchanges to catch up.
    """

    def restart(self, air_s: float) -> None:
        """Let the present moment be the simulated time air_s, at which the first round begins."""
        super().restart(air_s)
        self._air_s = air_s
        self._round_began_air_s: float | None = None
        self._late_wall_s = 0.0
        """The delay of the latest rounds, as far back as all of them were late."""
        self._computing_since_s = monotonic()

    def wait_until(self, air_s: float, membership: Membership) -> None:
        """Wait until simulated time air_s; raises Leave."""
        self._air_s = air_s
        _wait(self._deadline_s(air_s), membership)

    def lap_wall_s(self) -> float:
        """Return the time since the last call, or since the end of the last round."""
        began_s = self._computing_since_s
        self._computing_since_s = monotonic()
        return self._computing_since_s - began_s

    def missed(self) -> int:
        """End a round after its last wait; return 1 if it was late, and else 0.

        The first round never is, since it also waits for devices that have started later.
        """
        self._computing_since_s = monotonic()
        delay_s = max(0.0, self._computing_since_s - self._deadline_s(self._air_s))
        self._start_s += delay_s
        began_air_s = self._round_began_air_s
        self._round_began_air_s = self._air_s
        if began_air_s is None:
            return 0
        is_late = delay_s > MAX_LATE_SHARE * self._runtime.time_scale * (self._air_s - began_air_s)
        # Delays add up, or the slack would hide a host that is too slow for every one of many short rounds.
        self._late_wall_s = self._late_wall_s + delay_s if is_late else 0.0
        return int(self._late_wall_s > self._runtime.deadline_slack_wall_s)


def create_clock(experiment: Experiment) -> RealTimeClock:
    """Return the clock that paces a device; it never waits unless `runtime.clock` is `paced`."""
    kind = WallTimeClock if experiment.device.compute == "wall" else RealTimeClock
    return kind(experiment.runtime)


def _wait(deadline_s: float, membership: Membership) -> None:
    while (left_s := deadline_s - monotonic()) > 0:
        membership.wait(left_s)
