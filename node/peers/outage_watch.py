"""Lets a site that has lost all neighbours wait for them."""
# See docs/decisions/sites.md#outages

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from time import monotonic

from node.control.control import SLICE_WALL_S
from node.control.supervisor import Supervisor
from node.peers.frame_filter import FrameStatus
from node.peers.inbox import Inbox
from node.peers.membership import Membership
from node.peers.neighbours import Peers
from node.peers.outage import Outage
from protocol.host.notes import say
from protocol.host.running_clock import RunningClock

QUIET_WALL_S = 1.0
"""A shorter wait is not announced; one is usual after a neighbour has restarted or finished."""


@dataclass
class OutageWatch:
    """Connects an `Outage` to the neighbours, the supervisor and a clock."""

    outage: Outage
    peers: Peers[Inbox]
    membership: Membership
    control: Supervisor
    _is_announced: bool = False

    @property
    def is_isolated(self) -> bool:
        """Whether the site has lost all neighbours for more than a moment."""
        return self._is_announced

    def end_round(self, round_: int, missing: Mapping[int, str]) -> None:
        """Note which frames of a round are missing, and why."""
        # A codec with a memory also counts a frame there of which it has mixed a part.
        dropped = () if self.outage.experiment.codec.has_memory else self.peers.inbox.dropped.keys()
        discarded = [device for device, status in dropped if status is FrameStatus.RESTARTING]
        self.outage.add_round(round_, missing, self.peers.left, discarded)
        if self._is_announced and not self.outage.num_rounds:
            self._is_announced = False
            say(f"device {self.peers.device} exchanges with its neighbours again in round {round_ + 1}")

    def begin_round(self, round_: int, air_s: float, donate: Callable[[], object]) -> None:
        """During an outage, wait until a neighbour has reached this round; raises as `Control.news`.

        donate: sends the parameters to neighbours that have restarted.
        """
        outage, peers = self.outage, self.peers
        if peers.has_stale_notice and outage.experiment.aggregation.is_scheduled:
            peers.has_stale_notice = False  # a tree or ring that lacks its sender sends it nothing
            peers.send_round_passed(round_, air_s)
        if not outage.num_rounds or outage.has_given_up:
            return
        runtime = outage.experiment.runtime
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
            donate()
            outage.waited_s = before_s + clock()
        if probe_s:  # the earlier notices may be lost
            peers.send_round_passed(round_, air_s)
