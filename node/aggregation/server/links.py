"""Runs the program of a round on the links between servers and clients.

In every round each vector has one frame up and one down on every link. Where the radio stays silent, the
frame is void: it costs nothing, and keeps processes and simulated clocks in step.
"""

from dataclasses import replace
from functools import partial

from node.aggregation.exchange_loop import ExchangeLoop
from node.aggregation.programs import Program, ProgramRunner
from node.host.stopwatch import Stopwatch
from node.peers.frame_filter import SCHEDULED
from node.radio.buckets import Inbound
from node.radio.link import Link
from protocol.wire.frame import FLAG_LEAVES, Kind


class ServerLinks(ProgramRunner):
    """The links of one device; unlike a tree, its exchange continues without a missing frame."""

    def __init__(self, link: Link, server: int | None, *, has_policy: bool, needs_acks: bool) -> None:
        """Prepare the rounds of a device.

        Args:
            link: The link to its server and its clients.
            server: The device whose client this one is, if any.
            has_policy: Whether a policy schedules the rounds, which adds small frames.
            needs_acks: Whether the codec needs ACKs even without retransmissions.
        """
        super().__init__(link, has_small_frames=has_policy, needs_acks=needs_acks)
        self.peers = link.peers
        self.radio = link.radio
        self._server = server
        self._is_overdue = False

    def run(self, loop: ExchangeLoop, round_: int, ack_turns: dict[int, int], program: Program) -> None:
        """Run the program of a round, in which this device acknowledges each sender in its `ack_turns`."""
        grid = replace(self.radio.links.grid, turns=ack_turns)
        self.link.begin(round_, SCHEDULED, grid, acknowledged=self.acknowledged)
        self._start([program])  # it listens before any frame is processed
        while self._waits:  # after a silent client, the others get new time for their ACKs
            self._is_overdue = False
            loop.run(self, partial(self._give_up, loop))

    def advance(self, watch: Stopwatch) -> bool:
        """Run the program as far as frames allow, and return whether it has ended or a wait was given up."""
        self.link.process_frames(watch)
        self._resume()
        watch.lap("mix")
        return not self._waits or self._is_overdue

    def has_server_left(self, part: int) -> bool:
        """Return whether the server's frame of this round announces that it leaves, or it has left before."""
        if self._server is None:
            return False
        # Whether it has left since it sent a frame depends on the host.
        frame = self.peers.inbox.get(self._server, Kind.PARAMETERS, part=part)
        if frame:
            return bool(frame.header.flags & FLAG_LEAVES)
        return self.peers.inbox.has_ended(self._server) or self._server in self.peers.left

    def _give_up(self, loop: ExchangeLoop) -> None:
        self._is_overdue = True
        if loop.has_reached_limit:
            # The next round waits for these clients again. Otherwise fast ones would use up the rounds.
            for device in self.peers.inbox.waiting_for():
                self.link.give_up(device)
            return
        # A client never marks its server as silent: it would run ahead, and not be heard again.
        if not self.peers.inbox.mark_silent(but=self._server) and self._server is not None:
            self.link.give_up(self._server)

    def _close_missing(self, inbound: Inbound) -> None:
        inbound.is_open = False
