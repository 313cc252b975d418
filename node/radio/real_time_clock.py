"""The paced clock: simulated time passes on the host's clock, scaled by `runtime.time_scale`."""

from time import monotonic

from node.peers.membership import Membership
from protocol.experiment.sections.runtime import Runtime


class RealTimeClock:
    """Delays a device until the host's clock has reached its simulated time; deadlines are absolute.

    A deadline that the host misses by more than `runtime.deadline_slack_wall_s` is counted. The run then took
    longer on the host than in the model.
    """

    def __init__(self, runtime: Runtime, air_s: float = 0.0) -> None:
        """air_s: simulated time at present, later than 0 if a run continues."""
        self._runtime = runtime
        self._start_s = monotonic() - runtime.time_scale * air_s
        self._missed = 0

    def wait_until(self, air_s: float, membership: Membership) -> None:
        """Wait until simulated time air_s, and handle coordinator messages meanwhile.

        Raises Leave as `Membership.handle_news` does.
        """
        if self._runtime.clock != "paced":
            return
        deadline = self._start_s + self._runtime.time_scale * air_s
        if monotonic() > deadline + self._runtime.deadline_slack_wall_s:
            self._missed += 1
        while (left_s := deadline - monotonic()) > 0:
            membership.wait(left_s)

    def missed(self) -> int:
        """Return how many deadlines were missed since the last call."""
        missed, self._missed = self._missed, 0
        return missed
