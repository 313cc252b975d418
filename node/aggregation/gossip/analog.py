"""Gossip over the analog radio: parameters are sent as amplitudes, and signals add up at every receiver.

With `payload = "differences"` a sender transmits its change since the copy that the receiver holds. Noise
accumulates in these copies until a refresh replaces them. A refresh is a digital gossip step over the same
links.
"""

from collections.abc import Mapping

import torch

from node.aggregation.gossip.neighbour_copies import Copies
from node.aggregation.gossip.refresh import Refresh
from node.aggregation.mixing import WeightedSum
from node.host.checkpoint import State
from node.host.stopwatch import Stopwatch
from node.peers.frame_filter import PartFormat
from node.peers.inbox import SyncInbox
from node.peers.neighbours import Peers
from node.radio.analog_link import AnalogLink
from node.radio.buckets import Encoded
from node.radio.link_layer import LinkLayer
from node.radio.radio import DeviceRadio
from protocol.experiment.sections.aggregation import Aggregation
from protocol.link.budgets import max_energy
from protocol.wire.codecs.codec import Layout
from protocol.wire.device_stats import DeviceStats
from protocol.wire.frame import Kind


class AnalogExchange:
    """Exchanges parameters with the neighbours over the analog radio, throughout the run."""

    mean_stats = DeviceStats()
    """Always empty: analog frames carry no statistics."""

    def __init__(
        self,
        peers: Peers[SyncInbox],
        radio: DeviceRadio,
        layout: Layout,
        arrived: WeightedSum,
        x: torch.Tensor,
        aggregation: Aggregation,
    ) -> None:
        self._aggregation = aggregation
        self._peers = peers
        self._radio = radio
        self._link = AnalogLink(peers, radio, layout, x)
        self._arrived = arrived
        self._config = radio.config.analog
        differences = self._config.payload == "differences"
        self._copies = Copies(radio.links.row.weights, layout, x) if differences else None
        self._refresh: Refresh | None = None
        if self._copies is not None and radio.refresh_grid is not None:
            link_layer = LinkLayer(peers, radio)
            self._refresh = Refresh(link_layer, radio.refresh_grid, layout, arrived, self._copies)
        self._round = 0
        self._x = x
        self._gossip_step, self._summed = 0, False
        self._open: list[int] = []

    @property
    def max_energy_j(self) -> float:
        """Maximum energy that all gossip steps of a round can cost this device, idling excluded [J]."""
        refresh_grid = self._radio.refresh_grid
        return max_energy.analog_gossip_j(
            self._radio.links.grid.access,
            self._radio.hardware,
            len(self._radio.links.row.weights),
            num_steps=self._aggregation.gossip_steps,
            refresh=refresh_grid.access if refresh_grid else None,
        )

    def state_dict(self) -> State:
        """Return the copies on which differences are based."""
        return {} if self._copies is None else self._copies.state_dict()

    def load_state_dict(self, state: State) -> None:
        """Continue from a checkpoint."""
        if self._copies is not None:
            self._copies.load_state_dict(state)

    @staticmethod
    def frames(radio: DeviceRadio, layout: Layout) -> PartFormat:
        """Return the format of this radio's frames, including those of refreshes."""
        sizes = AnalogLink.payload_bytes(radio, layout)
        if radio.refresh_grid is None:
            return PartFormat(sizes, layout)
        sizes |= Refresh.payload_bytes(layout)
        return PartFormat(sizes, layout, radio.refresh_grid.access.modulations)

    def encode(self, x: torch.Tensor, round_: int, gossip_step: int, stats: DeviceStats) -> Encoded:
        """Write the amplitudes: x, shape (num_values,), or for each neighbour the change since its copy."""
        self._x, self._round, self._gossip_step = x, round_, gossip_step
        if (refresh := self._refreshing) is not None:
            return refresh.encode(x, round_, gossip_step, stats)
        neighbours = self._radio.links.row.weights
        if self._copies is not None:
            outgoing = dict(zip(neighbours, self._link.buffers.take(len(neighbours)), strict=True))
            for device, own in outgoing.items():
                self._copies.write_change(self._link.values(own), device, x)
                self._link.write_energies(own)
            return Encoded(outgoing, None)
        return Encoded(dict.fromkeys(neighbours, self._link.encode(x)), None)

    def encode_each(
        self,
        messages: Mapping[int, torch.Tensor],
        own: torch.Tensor,
        round_: int,
        gossip_step: int,
        stats: DeviceStats,
    ) -> Encoded:
        """Write the amplitudes of a message for each of some neighbours."""
        self._round, self._gossip_step = round_, gossip_step
        outgoing = dict(zip(messages, self._link.buffers.take(len(messages)), strict=True))
        for device, buffer in outgoing.items():
            torch.from_numpy(self._link.values(buffer)).copy_(messages[device])
            self._link.write_energies(buffer)
        return Encoded(outgoing, None)

    def begin(self, sent: Encoded, round_: int, gossip_step: int) -> None:
        """Send this device's frame to every neighbour, and await their frames and shares of power."""
        if (refresh := self._refreshing) is not None:
            refresh.begin(sent, round_, gossip_step)
            return
        self._summed, self._open = False, list(sent.outgoing)
        inbox = self._peers.inbox
        inbox.begin(round_, gossip_step)
        inbox.await_(self._radio.links.row.weights, Kind.AMPLITUDES, part=gossip_step)
        inbox.await_(sent.outgoing, Kind.SCALE, part=gossip_step)
        self._link.begin(round_, gossip_step, self._radio.links.grid)
        for device, outgoing in sent.outgoing.items():
            self._link.send(device, outgoing)
        if unaddressed := [device for device in self._radio.links.row.weights if device not in sent.outgoing]:
            self._link.send_silence(unaddressed)
            for device in unaddressed:
                self._radio.counters.add_link(device)  # the link is in the report even if nothing was sent

    def advance(self, watch: Stopwatch) -> bool:
        """Sum the frames once none is missing, then read how each neighbour scaled this device's signal."""
        if (refresh := self._refreshing) is not None:
            return refresh.advance(watch)
        inbox = self._peers.inbox
        if not self._summed and not any(
            inbox.may_come(device, Kind.AMPLITUDES) for device in self._radio.links.row.weights
        ):
            self._summed = True
            arrivals = self._link.arrivals(self._radio.links.row.weights)
            watch.lap("decode")
            s, m = self._arrived.deliver()
            self._link.receive_sum_(s, m, arrivals, wait_air_s=self._aggregation.round_deadline_air_s)
            if self._copies is not None:
                self._copies.add_(s, m)
            watch.lap("air")
        while self._summed and self._open and not inbox.may_come(self._open[0]):
            device = self._open.pop(0)
            sent = self._link.receive_scale(device)
            if self._copies is not None:
                self._copies.move(device, self._x, sent)
        return not self._open and self._summed

    def end(self) -> float:
        """Return the simulated end of the last sum that this device takes part in [s]."""
        refresh = self._refreshing
        return self._link.end_air_s if refresh is None else refresh.end()

    @property
    def _refreshing(self) -> Refresh | None:
        """The refresh that carries out this gossip step; None if the step is analog.

        The last gossip step of every `refresh_rounds` rounds is a refresh.
        """
        last = self._aggregation.gossip_steps - 1
        is_last = self._refresh is not None and self._gossip_step == last
        return self._refresh if is_last and (self._round + 1) % self._config.refresh_rounds == 0 else None
