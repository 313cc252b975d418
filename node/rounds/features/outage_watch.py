"""Lets a site that has lost all neighbours wait for them."""
# See docs/decisions/sites.md#outages

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from time import monotonic

from node.control.control import SLICE_WALL_S
from node.control.supervisor import Supervisor
from node.host.stopwatch import Stopwatch
from node.peers.frame_filter import FrameStatus
from node.peers.inbox import Inbox
from node.peers.membership import Membership
from node.peers.neighbours import Peers
from node.peers.outage import Outage
from node.radio.radio import DeviceRadio
from node.rounds.features.feature import RoundFeature
from protocol.experiment.sections.runtime import Runtime
from protocol.host.notes import say
from protocol.host.running_clock import RunningClock

QUIET_WALL_S = 1.0
"""A shorter wait is not announced; one is usual after a neighbour has restarted or finished."""


@dataclass(kw_only=True)
class OutageWatch(RoundFeature):
    """Connects an `Outage` to the neighbours, the supervisor and a clock."""

    outage: Outage
    peers: Peers[Inbox]
    membership: Membership
    control: Supervisor
    radio: DeviceRadio
    watch: Stopwatch
    donate: Callable[[int], None]
    """Sends the parameters of a round to neighbours that have restarted."""
    runtime: Runtime
    is_scheduled: bool
    """Whether the devices average along a tree or a ring."""
    codec_has_memory: bool
    _is_announced: bool = False

    @property
    def is_isolated(self) -> bool:
        """Whether the site has lost all neighbours for more than a moment."""
        return self._is_announced

    def after_round(self, round_: int) -> None:
        """Note which frames of a round are missing, and why."""
        missing = {device: link.missing for device, link in self.radio.counters.links.items()}
        # A codec with a memory also counts a frame there of which it has mixed a part.
        dropped = () if self.codec_has_memory else self.peers.inbox.dropped.keys()
        discarded = [device for device, status in dropped if status is FrameStatus.RESTARTING]
        self.outage.add_round(round_, missing, self.peers.left, discarded)
        if self._is_announced and not self.outage.num_rounds:
            self._is_announced = False
            say(f"device {self.peers.device} exchanges with its neighbours again in round {round_ + 1}")

    def before_round(self, round_: int) -> None:
        """If all neighbours are lost, wait for one to reach this round. The wait is not timed as a round."""
        self._wait_for_neighbours(round_)
        self.watch.skip()

    def _wait_for_neighbours(self, round_: int) -> None:
        outage, peers, runtime, air_s = self.outage, self.peers, self.runtime, self.radio.meter.air_s
        if peers.has_stale_notice and self.is_scheduled:
            peers.has_stale_notice = False  # a tree or ring that lacks its sender sends it nothing
            peers.send_round_passed(round_, air_s)
        if not outage.num_rounds or outage.has_given_up:
            return
        clock, before_s, probe_s = RunningClock(monotonic), outage.waited_s, 0.0
        while peers.newest_round < round_ and (lost := outage.lost(peers.reachable())):
            if not outage.waits_for(lost, {*peers.left, *self.control.finished}):
                self._is_announced = peers.is_alone = True
                why = "have not returned" if outage.is_cut_off else "have finished"
                say(f"device {peers.device} is alone after round {round_}: its neighbours {why}")
                return
            if outage.waited_s >= QUIET_WALL_S and not self._is_announced:
                self._is_announced = True
                say(
                    f"device {peers.device} has lost all neighbours after round {round_}, and waits up to "
                    f"{runtime.outage_wall_s:g} s for them (runtime.outage_wall_s)"
                )
            if clock() >= probe_s:
                probe_s = clock() + runtime.heartbeat_wall_s
                self.control.say_cut_off()
                peers.send_round_passed(round_, air_s)  # the neighbours may be waiting, too
                peers.settle()
            peers.receive(SLICE_WALL_S)
            self.membership.handle_news()
            self.donate(round_)
            outage.waited_s = before_s + clock()
        if probe_s:  # the earlier notices may be lost
            peers.send_round_passed(round_, air_s)


def is_cut_off(features: Iterable[RoundFeature]) -> bool:
    """Return whether a site trains alone, because no neighbour returned within `runtime.outage_wall_s`."""
    return any(isinstance(one, OutageWatch) and one.outage.is_cut_off for one in features)


def rounds_before_isolation(features: Iterable[RoundFeature], rounds_done: int) -> int | None:
    """Return the rounds up to the last exchange of a site that has ended alone; otherwise None."""
    return next(
        (one.outage.alone_after(rounds_done) for one in features if isinstance(one, OutageWatch)), None
    )
