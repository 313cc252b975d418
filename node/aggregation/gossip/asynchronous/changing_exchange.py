"""Asynchronous gossip on a graph whose links change: each frame is mixed once, after it has arrived.

A frame has the weight w_j of the round in which it was sent. Frames of several rounds may arrive together.
They are mixed as if one round followed the other, oldest first: x += sum over j of w_j (x_j - x). This is a
convex combination, so no delay makes it diverge. Of two such frames of one neighbour, the newer replaces the
older.

Over random pairs this is AD-PSGD (Lian et al., "Asynchronous decentralized parallel stochastic gradient
descent", ICML 2018), except that the two devices of a pair do not average at the same instant.
"""

from itertools import groupby

import torch

from node.aggregation.gossip.asynchronous.changing_inbox import AsyncChangingInbox
from node.aggregation.gossip.asynchronous.exchange import AsyncExchange, NeighbourModel
from node.host.stopwatch import Stopwatch
from node.peers.neighbours import Stamp
from node.radio.buckets import Encoded
from protocol.link.access.rhythm import training_s
from protocol.topology.topology import awake_in
from protocol.wire.device_stats import DeviceStats
from protocol.wire.frame import Kind


class AsyncChangingExchange(AsyncExchange[AsyncChangingInbox]):
    """Sends over the links of this device's round, and receives over those of its last rounds."""

    def encode(self, x: torch.Tensor, round_: int, gossip_step: int, stats: DeviceStats) -> Encoded:
        """Encode the parameters x, shape (num_values,), unless this round has no receiver."""
        if self._radio.links.row.shares:
            return super().encode(x, round_, gossip_step, stats)
        self._announce_clock(round_, self._radio.meter.air_s)
        return Encoded({}, None)

    def begin(self, sent: Encoded, round_: int, gossip_step: int) -> None:
        """Send the frame to this round's receivers, and expect those of its senders."""
        super().begin(sent, round_, gossip_step)
        radio, me = self._radio, self._peers.device
        self._peers.send_void(radio.links.row.only_heard, Kind.PARAMETERS, Stamp(radio.meter.air_s))
        # A device receives nothing in its sleep or after the run, so it first awaits all outstanding frames.
        goes_on = round_ + 1 < self._experiment.rounds and awake_in(self._experiment, round_ + 1)[me]
        self._peers.inbox.expect(radio.links.row, is_all_due=not goes_on)
        if not radio.links.row.is_awake:  # for as long as it would have trained and sent
            grid, ready_air_s = self._link.grid, radio.meter.air_s + training_s(self._experiment)[me]
            self._sent_air_s = grid.access.data_start_s(ready_air_s, grid.slot, 0) + grid.access.data_turn_s

    @property
    def _max_frames(self) -> int:
        return super()._max_frames + len(self._radio.links.row.weights)

    def _announce_clock(self, next_round: int, air_s: float) -> None:
        """Announce the clock only if it is paced: waiting for the frames themselves cannot deadlock."""
        if self._is_paced:
            super()._announce_clock(next_round, air_s)

    def _accumulate(self, watch: Stopwatch) -> None:
        """Receive the frames that have arrived, and add them with the weights of consecutive mixing."""
        inbox, models, weights = self._peers.inbox, dict[int, NeighbourModel](), dict[int, float]()
        for round_, taken in groupby(inbox.take_arrived(), lambda one: one[0].round):
            of_round: dict[int, float] = {}
            for (_, device, weight), frame in taken:
                if isinstance(frame, str):
                    self._radio.counters.links[device].missing = frame
                elif weight is not None:
                    x, usable = self._link.receive(frame, self._arrived.s, watch)
                    models[device] = NeighbourModel(round_, x, usable, frame.header.air_s)
                    of_round[device] = weight
            kept = 1 - sum(of_round.values())
            weights = {d: kept * weights.get(d, 0.0) + of_round.get(d, 0.0) for d in sorted(models)}
        self._arrived.expect(weights)
        self._arrived.clear_()
        for device, weight in weights.items():
            model = models[device]
            self._radio.counters.links[device].stale_rounds = inbox.round - model.round
            self._add_model(device, model, weight)
