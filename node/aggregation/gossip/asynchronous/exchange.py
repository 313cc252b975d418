"""Asynchronous gossip: a device mixes each neighbour's newest frame, up to a maximum age in rounds.

A frame is mixed in every round until a newer one arrives or it is too old. Packets that it lost stay lost.
The channel is drawn for the sender's round, so the result does not depend on when the frame is used.
"""

from dataclasses import dataclass
from typing import Any

import torch

from node.aggregation.gossip.asynchronous.inbox import AsyncInbox
from node.aggregation.gossip.asynchronous.link import AsyncLink
from node.aggregation.heard import Age, NeighbourMessages
from node.aggregation.mixing import WeightedSum
from node.host.checkpoint import State
from node.host.stopwatch import Stopwatch
from node.peers.neighbours import Peers
from node.radio.buckets import Encoded
from node.radio.packets import decoded_copy, encode_packets, rounding_stream
from node.radio.radio import DeviceRadio
from protocol.experiment.experiment import Experiment
from protocol.link.bit_errors import Mask
from protocol.link.budgets import max_energy
from protocol.wire.codecs.codec import Layout
from protocol.wire.device_stats import DeviceStats


@dataclass(frozen=True)
class NeighbourModel:
    """Received parameters of a neighbour, shape (num_values,), and which packets can be mixed."""

    round: int
    x: torch.Tensor
    usable: Mask
    sent_air_s: float


class AsyncExchange[InboxT: AsyncInbox]:
    """Exchanges parameters with the neighbours without synchronising rounds, throughout the run."""

    mean_stats = DeviceStats()
    """Always empty: asynchronous frames carry no statistics."""

    def __init__(
        self,
        experiment: Experiment,
        peers: Peers[InboxT],
        radio: DeviceRadio,
        layout: Layout,
        arrived: WeightedSum,
    ) -> None:
        self._peers = peers
        self._radio = radio
        self._link = AsyncLink(peers, radio, layout)
        self._experiment = experiment
        self._is_paced = experiment.runtime.clock == "paced"
        self._layout = layout
        self._arrived = arrived
        self._staleness_rounds = experiment.aggregation.staleness_rounds
        if experiment.runtime.checkpoint_every or experiment.has_script:  # a script may save at any time
            peers.num_kept = self._staleness_rounds + 1
        peers.inbox.may_resume = experiment.has_script
        self._buffers = peers.buffer_pool(layout.payload_bytes)
        self._copies: dict[int, NeighbourModel] = {}
        self._announced_air_s = dict.fromkeys(peers.neighbours, 0.0)
        """Simulated time before which each neighbour expects no further frame of this device [s]."""
        self._sent_air_s = self._end_air_s = 0.0
        self._settled = False

    def state_dict(self) -> State:
        """Return the neighbours' newest models, the frames that are still under way, and who has left."""
        copies = {d: [copy.round, copy.x, copy.usable, copy.sent_air_s] for d, copy in self._copies.items()}
        inbox = self._peers.inbox
        return {
            "copies": copies,
            "inbox": inbox.state_dict(),
            "sent": self._peers.state_dict(),
            "departures": inbox.departures(),
            "next_round": inbox.round + 1,
        }

    def load_state_dict(self, state: State) -> None:
        """Continue from a checkpoint."""
        now_air_s = self._radio.meter.air_s  # stands for the time of sending, which formats up to 8 lack
        copies: dict[int, list[Any]] = {d: [*copy, now_air_s] for d, copy in state["copies"].items()}
        self._copies = {d: NeighbourModel(*copy[:4]) for d, copy in copies.items()}
        self._peers.inbox.load_state_dict(state["inbox"])
        self._peers.load_state_dict(state["sent"])
        if departures := state.get("departures"):
            # A neighbour that was ahead repeats its last rounds, in which it waits for this device's clock.
            self._peers.send_not_before(departures, state["next_round"], self._radio.meter.air_s)
            self._peers.inbox.restore_departures(departures)

    @property
    def max_energy_j(self) -> float:
        """Maximum energy that the next round can cost this device, idling excluded [J]."""
        access, degree = self._link.grid.access, len(self._radio.links.row.shares)
        return max_energy.digital_step_j(access, self._radio.hardware, degree, receives=self._max_frames)

    def encode(self, x: torch.Tensor, round_: int, gossip_step: int, stats: DeviceStats) -> Encoded:
        """Encode the parameters x, shape (num_values,), as radio packets, once for all neighbours."""
        [outgoing] = self._buffers.take(1)
        seed, me = self._radio.seed, self._peers.device
        rounding = rounding_stream(self._layout, seed, round_, part=gossip_step, device=me)
        self._radio.counters.add_out_of_range(encode_packets(x, self._layout, outgoing.payload, rounding))
        if self._is_paced:  # the frame itself is sent only at that time
            self._announce_clock(round_, self._radio.meter.air_s)
        xhat = decoded_copy(x, outgoing.payload, self._layout)
        return Encoded(dict.fromkeys(self._radio.links.row.shares, outgoing), xhat)

    def begin(self, sent: Encoded, round_: int, gossip_step: int) -> None:
        """Send the frame to every neighbour, before waiting for any of theirs."""
        self._arrived.clear_()
        self._peers.inbox.begin(round_)
        self._sent_air_s, ends_air_s = self._link.send(sent.outgoing, round_)
        self._announced_air_s |= ends_air_s
        self._settled = False

    def advance(self, watch: Stopwatch) -> bool:
        """Mix what has arrived, once no more frames can arrive within this round; True when done."""
        if self._settled:
            return True
        async_inbox = self._peers.inbox
        self._end_air_s, self._settled = async_inbox.settle(self._sent_air_s, self._radio.meter.until_air_s)
        self._announce_clock(async_inbox.round + 1, self._end_air_s)
        if not self._settled:
            return False
        self._accumulate(watch)
        watch.lap("decode")
        return True

    def end(self) -> float:
        """Return the simulated end of the round [s]."""
        return self._end_air_s

    @property
    def _max_frames(self) -> int:
        """Maximum number of frames that the next round can receive."""
        return self._peers.inbox.max_frames_to_come

    def _announce_clock(self, next_round: int, air_s: float) -> None:
        """Tell neighbours, which may wait for it, that the next frame does not begin before air_s."""
        outdated = [
            device for device, announced_air_s in self._announced_air_s.items() if announced_air_s < air_s
        ]
        for device in self._peers.send_not_before(outdated, next_round, air_s):
            self._announced_air_s[device] = air_s

    def _accumulate(self, watch: Stopwatch) -> None:
        """Receive the frames that have arrived, and add the newest one of each neighbour."""
        for device in self._peers.neighbours:
            for frame in self._peers.inbox.take(device):
                x, usable = self._link.receive(frame, self._arrived.s, watch)
                self._copies[device] = NeighbourModel(frame.header.round, x, usable, frame.header.air_s)
            self._add(device)

    def _add(self, device: int) -> None:
        """Add the usable packets of a neighbour's newest frame, or record why there is none."""
        counters, async_inbox = self._radio.counters.links[device], self._peers.inbox
        copy = self._copies.get(device)
        if copy is None or copy.round < async_inbox.round - self._staleness_rounds:
            self._copies.pop(device, None)
            counters.missing = async_inbox.why_missing(device)
            return
        counters.stale_rounds = max(async_inbox.round - copy.round, 0)
        self._add_model(device, copy, self._peers.neighbours[device].weight)

    def _add_model(self, device: int, model: NeighbourModel, weight: float) -> None:
        self._arrived.of(device).add_(model.x, weight, model.usable)
        if isinstance(self._arrived, NeighbourMessages):
            age = Age.of(model.round, model.sent_air_s, round_=self._peers.inbox.round, air_s=self._end_air_s)
            self._arrived.record_age(device, age)
        if model.usable.any():
            self._radio.sources.add_gossip(device, self._peers.inbox.round - model.round)
