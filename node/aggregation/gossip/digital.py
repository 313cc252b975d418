"""Gossip over the digital radio: each device sends one frame to all neighbours, and receives one from each.

Received frames are accumulated in the order of neighbours, so the sum does not depend on the order of
arrival. On a link that goes one way the receiver sends a void frame back, which the sender awaits: otherwise
it could run ahead without limit. That is no radio transmission.

A device may send a neighbour nothing in a gossip step. It still receives and acknowledges that neighbour's
frame, which counts as on a link that goes one way.
"""

from collections.abc import Mapping
from math import isinf

import numpy as np
import torch

from node.aggregation.gossip.gossip import Encoded
from node.aggregation.mixing import WeightedSum
from node.host.checkpoint import State
from node.host.stopwatch import Stopwatch
from node.peers.neighbours import Stamp
from node.radio.link_layer import Inbound, LinkLayer, Outbound, Reader, accumulate_
from node.radio.packets import decoded_copy, encode_packets, quantised, rounding_stream
from node.radio.phy import FrameFormat
from node.radio.radio import SlotTiming
from protocol.arrays import Bytes
from protocol.experiment.sections.aggregation import Aggregation
from protocol.link.bit_errors import Mask
from protocol.link.budgets import max_energy
from protocol.random_streams import Purpose, stream
from protocol.topology.links import MixingRow
from protocol.wire.choice import FULL_BITS
from protocol.wire.codecs.codec import Layout, side_bytes
from protocol.wire.device_stats import STATS_BITS, STATS_BYTES, DeviceStats
from protocol.wire.frame import Kind


class DigitalExchange:
    """Exchanges parameters with the neighbours as digital frames, throughout the run."""

    def __init__(
        self,
        link_layer: LinkLayer,
        grid: SlotTiming,
        layout: Layout,
        arrived: WeightedSum,
        aggregation: Aggregation,
        *,
        adaptive: bool,
        needs_acks: bool = False,
    ) -> None:
        """grid: when and how frames are sent.

        adaptive: whether frames carry the statistics for adaptive local steps. needs_acks: whether even an
        ideal radio acknowledges frames, since the host may lose them.
        """
        self._peers = link_layer.peers
        self._radio = link_layer.radio
        self._link_layer = link_layer
        self._fixed_grid = grid
        self._config = grid.access.radio
        self._acknowledged = self._config.acknowledged or needs_acks
        self._is_lossless = self._config.kind == "ideal" and isinf(aggregation.round_deadline_air_s)
        self._layout = layout
        self._arrived = arrived
        self._aggregation = aggregation
        self.mixed: dict[int, Mask] = {}
        """Packets of each neighbour that were mixed in this gossip step."""
        self._adaptive = adaptive
        payload_bytes = self.payload_bytes(layout, adaptive=adaptive)[Kind.PARAMETERS]
        self._buffers = self._peers.buffer_pool(payload_bytes)
        self._frame_formats: dict[int, FrameFormat] = {}
        self._own = torch.empty(0)
        """This device's parameters as its neighbours decode them."""
        self.mean_stats = DeviceStats()
        self._stats = DeviceStats()
        self._gossip_step = 0
        self._inbounds: list[Inbound] = []
        self._outbounds: dict[int, Outbound] = {}
        """By receiver."""
        self._only_sent_to: list[int] = []
        """Receivers on links that go one way, until they have answered."""
        self._priced: tuple[MixingRow, float] | None = None

    @property
    def _grid(self) -> SlotTiming:
        return self._radio.grid if self._radio.links_change else self._fixed_grid

    @property
    def max_energy_j(self) -> float:
        """Maximum energy that all gossip steps of a round can cost this device, idling excluded [J]."""
        row = self._radio.row
        if self._priced is None or self._priced[0] is not row:
            access, own, steps = self._grid.access, self._radio.hardware, self._aggregation.gossip_steps
            step_j = max_energy.digital_step_j(access, own, len(row.shares), receives=len(row.weights))
            self._priced = row, steps * step_j + own.compute_j(steps * self._coding_cycles())
        return self._priced[1]

    def state_dict(self) -> State:
        """Return nothing: every round begins anew."""
        return {}

    def load_state_dict(self, state: State) -> None:
        """Do nothing."""

    @staticmethod
    def payload_bytes(layout: Layout, *, adaptive: bool) -> dict[Kind, int]:
        """Return the payload size of each kind of frame [bytes]."""
        side = side_bytes(STATS_BYTES) if adaptive else 0
        return {Kind.PARAMETERS: side + layout.payload_bytes, Kind.ACK: -(-layout.num_packets // 8)}

    def encode(self, x: torch.Tensor, round_: int, gossip_step: int, stats: DeviceStats) -> Encoded:
        """Encode the parameters x, shape (num_values,), as radio packets for the neighbours."""
        sent = Encoded({}, None)
        if self._radio.row.shares or not self._radio.links_change:
            sent = self._encode(x, round_, gossip_step, self._frame_format(gossip_step).side_bytes)
        return self._with_stats(sent, x, stats)

    def encode_each(
        self,
        messages: Mapping[int, torch.Tensor],
        own: torch.Tensor,
        round_: int,
        gossip_step: int,
        stats: DeviceStats,
    ) -> Encoded:
        """Encode a message for each of some neighbours; own replaces impossible values that are received."""
        side_bytes = self._frame_format(gossip_step).side_bytes
        outgoing = dict(zip(messages, self._buffers.take(len(messages)), strict=True))
        for device, buffer in outgoing.items():
            self._write(messages[device], round_, gossip_step, buffer.payload[side_bytes:])
        return self._with_stats(Encoded(outgoing, None), own, stats)

    def begin(self, sent: Encoded, round_: int, gossip_step: int) -> None:
        """Send the neighbours their frames, or silence, and await the neighbours' frames and ACKs."""
        link_layer, grid, row = self._link_layer, self._grid, self._radio.row
        self._clear_for(gossip_step)
        link_layer.begin(
            round_, gossip_step, grid, acknowledged=self._acknowledged, waives_acks=self._waives_acks
        )
        self._inbounds, self._outbounds, self._only_sent_to = [], {}, list(row.only_sent_to)
        broadcast, frame_format = self._config.cast == "broadcast", self._frame_format(gossip_step)
        ready_air_s, starts_air_s = self._radio.air_s, []
        for outgoing, devices in sent.receivers().items():
            turns = {device: 0 if broadcast else grid.turns[device] for device in devices}
            outbound = link_layer.send(frame_format, outgoing, turns, ready_air_s=ready_air_s)
            self._outbounds |= dict.fromkeys(turns, outbound)
            starts_air_s.append(outbound.start_air_s)
        if unused := {d: 0 if broadcast else grid.turns[d] for d in row.shares if d not in sent.outgoing}:
            starts_air_s.append(link_layer.send_silence(frame_format, unused, ready_air_s=ready_air_s))
        if row.only_heard or row.only_sent_to:
            self._peers.send_void(row.only_heard, Kind.PARAMETERS, Stamp(ready_air_s, gossip_step))
            self._peers.inbox.await_(row.only_sent_to, Kind.PARAMETERS, part=gossip_step)
        deadline_air_s = min(starts_air_s or [ready_air_s]) + self._aggregation.round_deadline_air_s
        for device in row.weights:
            turn = 0 if broadcast else grid.turns_there[device]
            self._inbounds.append(
                link_layer.expect_frame(
                    frame_format,
                    device,
                    self._own,
                    turn=turn,
                    deadline_air_s=deadline_air_s,
                    reader=self._reader,
                )
            )

    def advance(self, watch: Stopwatch) -> bool:
        """Receive frames, and accumulate complete ones in neighbour order; True once no more can come."""
        if not (self._inbounds or self._outbounds or self._only_sent_to):
            return True
        self._link_layer.process_frames(watch)
        while self._inbounds and self._is_over(device := self._inbounds[0].device):
            self._close(self._inbounds.pop(0), self._outbounds.get(device))
        while self._only_sent_to and self._is_over(self._only_sent_to[0]):
            self._close_one_way(self._only_sent_to.pop(0))
        watch.lap("decode")
        return not (self._inbounds or self._only_sent_to)

    def end(self) -> float:
        """Return the simulated time at which the last frame sent or awaited here has ended [s]."""
        return self._link_layer.end_air_s

    def _clear_for(self, gossip_step: int) -> None:
        row = self._radio.row
        self._arrived.clear_()
        self.mixed = {}
        self._gossip_step = gossip_step
        if gossip_step == 0:
            self.mean_stats = DeviceStats().joined(self._stats, max(1 - sum(row.weights.values()), 0.0))

    def _frame_format(self, gossip_step: int) -> FrameFormat:
        if gossip_step not in self._frame_formats:
            side_bits = STATS_BITS if self._adaptive else 0
            self._frame_formats[gossip_step] = FrameFormat(gossip_step, self._layout, side_bits)
        return self._frame_formats[gossip_step]

    def _with_stats(self, sent: Encoded, x: torch.Tensor, stats: DeviceStats) -> Encoded:
        """Complete the frames with the statistics, and keep what the gossip step needs of this device."""
        self._stats = stats
        for outgoing in set(sent.outgoing.values()) if self._adaptive else ():
            stats.write(outgoing.payload)
        self._own = x if sent.xhat is None else sent.xhat
        return sent

    def _is_over(self, device: int) -> bool:
        """Say whether no more frames can pass between this device and a neighbour in this gossip step."""
        if self._peers.inbox.may_come(device, Kind.PARAMETERS, self._gossip_step):
            return False
        outbound = self._outbounds.get(device)
        return outbound is None or not self._link_layer.awaits_ack(outbound, device)

    @property
    def _waives_acks(self) -> bool:
        """Whether this device can do without ACKs in this gossip step."""
        return False

    def _coding_cycles(self) -> float:
        """Return the processor cycles of compression in a gossip step of this round."""
        return 0.0

    def _encode(self, x: torch.Tensor, round_: int, gossip_step: int, side_bytes: int) -> Encoded:
        """Write x behind the side information of one buffer for all receivers."""
        [outgoing] = self._buffers.take(1)
        xhat = self._write(x, round_, gossip_step, outgoing.payload[side_bytes:])
        return Encoded(dict.fromkeys(self._radio.row.shares, outgoing), xhat)

    def _write(self, x: torch.Tensor, round_: int, gossip_step: int, payload: Bytes) -> torch.Tensor | None:
        """Write x into packets; return it as the neighbours decode it, None if that is x itself."""
        seed, me = self._radio.seed, self._peers.device
        if (bits := self._radio.tuning.bits) < FULL_BITS:
            rng = stream(seed, Purpose.POLICY_ROUNDING, round_=round_, attempt=gossip_step, a=me)
            x = quantised(x, self._layout, bits, rng)
            encode_packets(x, self._layout, payload, None)
            return x
        rounding = rounding_stream(self._layout, seed, round_, part=gossip_step, device=me)
        self._radio.values_out_of_range += encode_packets(x, self._layout, payload, rounding)
        return decoded_copy(x, payload, self._layout)

    @property
    def _reader(self) -> Reader | None:
        """What reads the neighbours' packets; None if they can be decoded by themselves."""
        return None

    def _close(self, inbound: Inbound, outbound: Outbound | None) -> None:
        """Finish a neighbour's frame: add the packets that count, and record the losses."""
        if inbound.is_silent:
            self._close_one_way(inbound.device)
            return
        device, counted = inbound.device, self._counted(inbound, outbound)
        if counted is None:
            inbound.is_open = False
            self._link_layer.record_missing(device, is_late=self._is_late(inbound, outbound))
            return
        self.mixed[device] = self._link_layer.close(inbound, counted, is_lossless=self._is_lossless)
        weight = self._radio.row.weights[device]
        if outbound is not None:
            self._arrived.record_delivery(device, self._delivered(device, counted, outbound))
        accumulate_(self._arrived.of(device), inbound, weight, self.mixed[device])
        if np.count_nonzero(self.mixed[device]):
            self._radio.sources.add_gossip(device)
        inbound.pieces.clear()  # frees the neighbour's parameters before the next training
        if self._adaptive and self._gossip_step == 0:
            self.mean_stats = self.mean_stats.joined(DeviceStats.read(inbound.whole), weight)
        # If only a retransmission was late, the packets of earlier attempts count.
        if inbound.receiving.late and inbound.receiving.attempt == 0:
            self._link_layer.record_missing(device, is_late=True)

    def _close_one_way(self, device: int) -> None:
        """Finish a frame to a neighbour that sends none."""
        self._radio.counters(device)  # the link is in the report even if nothing was sent
        if self._peers.inbox.get(device, Kind.PARAMETERS, part=self._gossip_step) is None:
            self._link_layer.record_missing(device)
        elif device in self._outbounds and self._shares_epoch(device):
            self._arrived.record_delivery(device, self._outbounds[device].sending.got(device))

    def _delivered(self, device: int, counted: Mask, outbound: Outbound) -> Mask | None:
        """Return which packets of this device count at a neighbour; None without its ACK."""
        theirs = outbound.sending.got(device)
        is_mutual = self._config.symmetric or not self._shares_epoch(device)
        return counted if theirs is not None and is_mutual else theirs

    def _shares_epoch(self, device: int) -> bool:
        """Say whether a neighbour's frame has come, and is of this device's correction epoch."""
        frame = self._peers.inbox.get(device, Kind.PARAMETERS, part=self._gossip_step)
        return frame is not None and frame.header.correction_epoch == self._peers.epoch.number

    def _is_late(self, inbound: Inbound, outbound: Outbound | None) -> bool:
        """Say whether no packet of a neighbour is mixed because one end had no time left."""
        kept_back = refused = False
        if outbound is not None:
            kept_back = self._radio.is_out_of_time and inbound.device not in outbound.reached
            refused = outbound.sending.unacknowledged(inbound.device) is None
        return inbound.receiving.late or (inbound.has_arrived and (kept_back or refused))

    def _counted(self, inbound: Inbound, outbound: Outbound | None) -> Mask | None:
        """Return which packets of a neighbour count; None if its frame or its ACK is missing.

        With symmetric losses a packet counts only if it arrived in both directions, unless the link goes one
        way. None counts if only one end has begun anew with its correction, since biases must sum to zero.
        """
        frame = self._peers.inbox.get(inbound.device, Kind.PARAMETERS, part=self._gossip_step)
        if frame is None or not inbound.has_arrived:
            return None
        if not self._shares_epoch(inbound.device):
            return np.zeros_like(inbound.receiving.intact)
        if outbound is None or not (self._acknowledged and self._config.symmetric):
            return inbound.receiving.intact
        theirs = outbound.sending.got(inbound.device)
        return None if theirs is None else inbound.receiving.intact & theirs
