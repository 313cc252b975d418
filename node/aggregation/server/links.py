"""Runs the program of a round on the links between servers and clients.

In every round each vector has one frame up and one down on every link. Where the radio stays silent, the
frame is void: it costs nothing, and keeps processes and simulated clocks in step.
"""

from dataclasses import replace

from node.aggregation.exchange_loop import ExchangeLoop
from node.aggregation.programs import Program, ProgramRunner
from node.host.stopwatch import Stopwatch
from node.peers.frame_filter import SCHEDULED
from node.radio.link_layer import Inbound, LinkLayer
from protocol.wire.frame import FLAG_LEAVES, Kind


class ServerLinks(ProgramRunner):
    """The links of one device; unlike a tree, its exchange continues without a missing frame."""

    def __init__(self, link_layer: LinkLayer, server: int | None, *, has_policy: bool) -> None:
        """server: the device whose client this one is, if any."""
        super().__init__(link_layer, has_small_frames=has_policy)
        self.peers, self.radio = link_layer.peers, link_layer.radio
        self._server = server
        self._is_overdue = self._has_given_up_server = False

    def run(self, loop: ExchangeLoop, round_: int, ack_turns: dict[int, int], program: Program) -> None:
        """Run the exchange of a round; ack_turns: in which this device acknowledges each sender."""
        self._has_given_up_server = False
        grid = replace(self.radio.grid, turns=ack_turns)
        self.link_layer.begin(round_, SCHEDULED, grid, acknowledged=self.acknowledged)
        with self._sharing_messages():
            self._start([program])  # it listens before any frame is processed
        while self._waits:  # after a silent client, the others get new time for their ACKs
            self._is_overdue = False
            loop.run(self, self._give_up)

    def advance(self, watch: Stopwatch) -> bool:
        """Run the program as far as frames allow; True once it has ended, or a wait was given up."""
        self.link_layer.process_frames(watch)
        with self._sharing_messages():
            self._resume()
        watch.lap("mix")
        return not self._waits or self._is_overdue

    def await_bucket(self, device: int, part: int, bucket: int) -> bool:
        """Await a bucket; False once it has arrived, or can no longer come."""
        is_given_up = self._has_given_up_server and device == self._server
        return not is_given_up and self.peers.inbox.await_bucket(device, part=part, bucket=bucket)

    def has_server_left(self, part: int) -> bool:
        """Say whether the server's frame of this round announces that it leaves, or it has left before."""
        if self._server is None:
            return False
        # Whether it has left since it sent a frame depends on the host.
        frame = self.peers.inbox.get(self._server, Kind.PARAMETERS, part=part)
        return bool(frame.header.flags & FLAG_LEAVES) if frame else self.peers.inbox.has_ended(self._server)

    def _give_up(self) -> None:
        self._is_overdue = True
        # A client never marks its server as silent: it would run ahead, and not be heard again.
        if not self.peers.inbox.mark_silent(but=self._server) and self._server is not None:
            self.peers.inbox.give_up_round(self._server)
            self._has_given_up_server = True

    def _close_missing(self, inbound: Inbound) -> None:
        inbound.is_open = False
        frame = self.peers.inbox.get(inbound.device, Kind.PARAMETERS, part=inbound.frame_format.part)
        if frame is not None and frame.is_void:
            void_air_s = min(frame.header.air_s, inbound.deadline_air_s)
            self.link_layer.end_air_s = max(self.link_layer.end_air_s, void_air_s)
        else:
            self.link_layer.record_missing(inbound.device)
