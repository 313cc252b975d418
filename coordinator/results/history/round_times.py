"""The wall-clock times of single rounds, whose medians show what is usual at a site.

Totals cannot tell a slow device from one long pause, or a slow link from devices that are slow in turn.
"""

from collections import defaultdict
from statistics import fmean

from coordinator.results.history.thinning import Sample
from protocol.wire.messages.from_device import Report


class RoundTimes:
    """Samples of the rounds that a log has kept."""

    def __init__(self) -> None:
        self.train_wall_s = defaultdict[int, Sample](Sample)
        """Device -> the duration of its local steps, in the rounds in which it took any."""
        self.step_wall_s = defaultdict[int, Sample](Sample)
        """The same, divided by the number of steps."""
        self.rested = set[int]()
        """Devices that have had a round without steps."""
        self.link_shares = Sample()
        """The share of each round that even the longest work of any device does not explain."""
        self._open = defaultdict[int, list[tuple[float, float]]](list)
        """Round -> the work and the whole duration of each device that has reported it."""

    def add(self, report: Report) -> None:
        """Add the report of a round."""
        stages = report.stages_wall_s
        if report.local_steps:
            self.train_wall_s[report.device].add(stages.train)
            self.step_wall_s[report.device].add(stages.train / report.local_steps)
        else:
            self.rested.add(report.device)
        self._open[report.round].append((report.wall_s - stages.wait - stages.send, report.wall_s))

    def close(self, round_: int) -> None:
        """Note that all devices have reported a round."""
        times = self._open.pop(round_, [])
        if len(times) > 1 and (wall_s := fmean(whole for _, whole in times)) > 0:
            self.link_shares.add(max(0.0, 1 - max(work for work, _ in times) / wall_s))
        for earlier in [one for one in self._open if one < round_]:
            del self._open[earlier]
