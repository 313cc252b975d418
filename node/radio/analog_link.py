"""The link layer of the analog radio: vectors are sent as amplitudes, and signals add up at a receiver.

A sender's frame carries its amplitudes and, as side information, the energy of each fading block. Once the
receiver has all frames, it can compute the common scale of its slot. It superposes the signals, adds its
noise, and answers each sender with the share of power that each block was given.

Running statistics are no amplitudes: they follow the energies as side information, and arrive exactly.
"""
# See docs/decisions/radio.md#analog-power-control

from collections.abc import Iterable, Mapping
from functools import cache, partial
from math import inf, isnan, sqrt
from typing import NamedTuple

import numpy as np
import torch

from node.host.processor import bring
from node.peers.inbox import SyncInbox
from node.peers.neighbours import Peers, Stamp
from node.radio.analog_log import Term
from node.radio.radio import DeviceRadio
from node.radio.round_links import SlotTiming
from node.radio.superposition import TensorSum
from node.radio.transceivers import transceiver_of
from node.transport.payloads import SendBuffer
from protocol.arrays import Float32s, Floats
from protocol.link.access.medium_access import NORM_BITS, num_blocks, statistics_airtime_s
from protocol.link.channel import TransmissionKey
from protocol.radio.analog import energies
from protocol.radio.analog_values import POWER_SHARE
from protocol.radio.transceiver import Sender, Slot
from protocol.random_streams import Purpose, stream
from protocol.wire.codecs.codec import Layout, side_bytes
from protocol.wire.frame import Adaptation, Kind

LATE = -1.0
"""Sent in place of the shares of power if a frame came too late."""


class Arrival(NamedTuple):
    """One sender's frame, and its place in the sum."""

    values: torch.Tensor
    statistics: torch.Tensor
    energies: Floats
    air_s: float
    """Simulated time at which the sender was ready to send [s]."""
    weight: float
    """Factor on its values."""
    mass: float
    """What it adds to the weight of the sum; it differs from `weight` if the sender has scaled its values."""
    power_db: float = 0.0
    """The sender's power limit in this round, relative to its maximum."""


class AnalogLink:
    """Sends and receives the analog frames of one device, throughout the run."""

    def __init__(self, peers: Peers[SyncInbox], radio: DeviceRadio, layout: Layout, x: torch.Tensor) -> None:
        """x: is where the vectors are (host or GPU)."""
        self._peers, self._radio, self._grid = peers, radio, radio.links.grid
        self._processor = x.device
        self._layout = layout.coded
        """Of the values that are sent as amplitudes."""
        self._num_packets = layout.num_packets
        self._statistics_s = statistics_airtime_s(radio.links.grid.access, layout)
        self._config = radio.config.analog
        self._transceiver = transceiver_of(radio.config)
        self._num_blocks = num_blocks(radio.config, layout)
        packets = min(radio.config.coherence_packets or self._layout.num_packets, self._layout.num_packets)
        self._block_values = packets * self._layout.values_per_packet
        self._block_packets = packets
        self._over_the_air = self._config.superposition == "over_the_air"
        self._budget_end_air_s = {d: radio.budget_air_s(d) for d in peers.neighbours}
        """Simulated time at which each neighbour's time budget ends [s]; all devices know all budgets."""
        self.buffers = peers.buffer_pool(self.payload_bytes(radio, layout)[Kind.AMPLITUDES])
        self._round = self._part = 0
        self._start_air_s = 0.0
        self.end_air_s = 0.0
        """Simulated end of the last sum that this device takes part in [s]."""

    @staticmethod
    def payload_bytes(radio: DeviceRadio, layout: Layout) -> dict[Kind, int]:
        """Return the payload size of each kind of frame [bytes]."""
        energy_bytes = 4 * num_blocks(radio.config, layout)
        return {Kind.AMPLITUDES: side_bytes(energy_bytes) + layout.body_bytes, Kind.SCALE: energy_bytes}

    def values(self, outgoing: SendBuffer) -> Float32s:
        """View the amplitudes of a frame, followed by its running statistics, shape (num_values,)."""
        return outgoing.payload[side_bytes(4 * self._num_blocks) :].view("<f4")

    def write_energies(self, outgoing: SendBuffer) -> None:
        """Write the energy of each fading block in front of the amplitudes."""
        with np.errstate(over="ignore"):  # the energy of a diverged model may overflow
            found = energies(self.values(outgoing)[: self._layout.num_values], self._block_values)
            outgoing.payload[: 4 * self._num_blocks].view("<f4")[:] = found

    def encode(self, vector: torch.Tensor) -> SendBuffer:
        """Return the frame of a vector, shape (num_values,)."""
        [outgoing] = self.buffers.take(1)
        torch.from_numpy(self.values(outgoing)).copy_(vector)
        self.write_energies(outgoing)
        return outgoing

    def begin(self, round_: int, part: int, grid: SlotTiming) -> None:
        """Start an exchange; grid: this device's slot, and the turn of each orthogonal sender in it."""
        self._round, self._part, self._grid = round_, part, grid
        self._start_air_s = self.end_air_s = self._radio.meter.air_s

    def send(self, device: int, outgoing: SendBuffer) -> None:
        """Send a frame; its costs are charged by `receive_scale`."""
        counters = self._radio.counters.links[device]
        stamp = Stamp(self._start_air_s, self._part, adaptation=Adaptation(tuning=self._radio.tuning))
        if self._peers.send((device,), Kind.AMPLITUDES, outgoing, stamp):
            counters.packets_sent += self._num_packets

    def send_silence(self, devices: Iterable[int]) -> None:
        """Send some receivers nothing, at no cost; they do not answer."""
        self._peers.send_void(devices, Kind.AMPLITUDES, Stamp(self._start_air_s, self._part, final=True))

    def arrivals(
        self, weights: Mapping[int, float], masses: Mapping[int, float] | None = None
    ) -> dict[int, Arrival]:
        """Return the frames of the senders with these weights, and record which are missing."""
        side, found = side_bytes(4 * self._num_blocks), {}
        for device, weight in weights.items():
            frame = self._peers.inbox.get(device, Kind.AMPLITUDES, part=self._part)
            if frame is None:
                ended = self._peers.inbox.has_ended(device)
                self._radio.counters.links[device].missing = "dead" if ended else "wall"
                continue
            if frame.is_silent:
                self.end_air_s = max(self.end_air_s, frame.header.air_s)
                continue
            if frame.is_void:
                self._radio.counters.links[device].missing = "air"
                continue
            norms = frame.payload[: 4 * self._num_blocks].view("<f4").astype(np.float64)
            values, end = bring(frame.payload[side:].view("<f4"), self._processor), self._layout.num_values
            mass = (masses or weights)[device]
            air_s, power_db = frame.header.air_s, frame.header.adaptation.tuning.power_db
            found[device] = Arrival(values[:end], values[end:], norms, air_s, weight, mass, power_db)
        return found

    def receive_sum_(
        self, s: torch.Tensor, m: Float32s, arrivals: dict[int, Arrival], *, wait_air_s: float
    ) -> None:
        """Add the signals and noise to s and their masses to m, and send each sender its shares of power.

        s: zeros, shape (num_values,). m: shape (num_packets,). wait_air_s: later signals are left out.
        """
        access = self._grid.access
        deadline_air_s = min(self._start_air_s + wait_air_s, self._radio.meter.until_air_s)
        deadlines = {d: min(deadline_air_s, self._budget_end_air_s[d]) for d in arrivals}
        starts = {device: self._slot_start_s(a.air_s, device) for device, a in arrivals.items()}
        on_time = {d: s for d, s in starts.items() if s + access.data_turn_s <= deadlines[d]}
        # A neighbour is known to be late only after its last possible slot: until then it is awaited.
        chances = {d: self._last_start_s(deadlines[d], d) for d in starts.keys() - on_time.keys()}
        self.end_air_s = max(self.end_air_s, *chances.values(), 0.0)
        if self._over_the_air and on_time:
            together_s = max(*chances.values(), *on_time.values(), 0.0)
            on_time = {d: together_s for d in on_time if together_s + access.data_turn_s <= deadlines[d]}
        together = [tuple(on_time)] if on_time else []
        is_active = {device: np.zeros(self._num_blocks, dtype=np.bool_) for device in arrivals}
        for group in together if self._over_the_air else [(device,) for device in on_time]:
            shares = self._receive_(
                s[: self._layout.num_values], m[: self._layout.num_packets], {d: arrivals[d] for d in group}
            )
            self._radio.meter.ledger.transmit(group, self._norms_s())
            self._radio.meter.ledger.note_side_information(sent_s=self._norms_s())
            for device in group:
                self._send_scale(device, shares[device], on_time[device])
                is_active[device] = ~np.isnan(shares[device])
        for device in arrivals.keys() - on_time.keys():
            counters = self._radio.counters.links[device]
            counters.missing = "air"
            counters.packets_lost += self._num_packets
            self._send_scale(device, np.full(self._num_blocks, LATE), self._start_air_s)
        if on_time:
            self.end_air_s = max(self.end_air_s, max(on_time.values()) + access.data_turn_s)
        # The exact sum is undefined if a model has diverged.
        if arrivals and all(np.isfinite(one.energies).all() for one in arrivals.values()):
            terms = [Term(one.values, one.weight, is_active[device]) for device, one in arrivals.items()]
            self._radio.counters.analog_log.compare(s[: self._layout.num_values], terms, self._block_values)
        self._add_statistics_(s, m, ((device, arrivals[device]) for device in on_time))

    def receive_scale(self, device: int) -> list[slice]:
        """Charge this device's signal, if its receiver has answered; return the values that were sent."""
        scale, access = self._peers.inbox.get(device, Kind.SCALE, part=self._part), self._grid.access
        if scale is None or scale.is_void:
            return []
        shares, size = scale.payload.view("<f4"), self._block_values
        heard = np.isfinite(shares) & (shares >= 0)
        if not (shares == LATE).any():  # a silent sender, too, powers its circuits and exchanges norms
            sizes = np.full(self._num_blocks, size)
            sizes[-1] = self._layout.num_values - (self._num_blocks - 1) * size
            used = float(np.sum(np.where(heard, shares, 0) * sizes))
            circuit_w = self._radio.hardware.tx_circuit_power_w
            joules = (self._radio.tx_power_w - circuit_w) * access.symbols_airtime_s(used)
            joules += circuit_w * access.symbols_airtime_s(self._layout.num_values)
            self._radio.meter.ledger.transmit(
                (device,), access.symbols_airtime_s(int(sizes[heard].sum())), joules=joules
            )
            self._radio.meter.ledger.transmit((device,), self._norms_s() + self._statistics_s)
            self._radio.meter.ledger.receive(device, self._norms_s())
            self._radio.meter.ledger.note_side_information(sent_s=self._norms_s(), received_s=self._norms_s())
            if self._config.power_limit == "mean":
                self._radio.counters.analog_log.logged[POWER_SHARE].append(used / self._layout.num_values)
        self.end_air_s = max(self.end_air_s, scale.header.air_s + access.data_turn_s)
        return [slice(k * size, (k + 1) * size) for k in np.flatnonzero(heard).tolist()]

    def _add_statistics_(self, s: torch.Tensor, m: Float32s, arrivals: Iterable[tuple[int, Arrival]]) -> None:
        """Add the senders' running statistics to s and their masses to m, unless they are not finite."""
        sums, masses = s[self._layout.num_values :], m[self._layout.num_packets :]
        for device, arrival in arrivals if len(sums) else ():
            if arrival.statistics.isfinite().all():
                sums += arrival.weight * arrival.statistics
                masses += np.float32(arrival.mass)
                self._radio.sources.add_gossip(device)
            else:
                self._radio.counters.links[device].packets_not_finite += len(masses)

    def _receive_(self, s: torch.Tensor, m: Float32s, group: dict[int, Arrival]) -> dict[int, Floats]:
        """Receive senders that transmit together: add signals and noise to s and masses to m, per block.

        Returns the share of power that each block of each sender was given, shape (num_blocks,).
        """
        me, seed = self._peers.device, self._radio.seed
        sender = 0 if self._over_the_air else 1 + next(iter(group))
        noise = stream(seed, Purpose.ANALOG_NOISE, round_=self._round, attempt=self._part, a=me, b=sender)
        points_m = partial(self._radio.points_m, self._round)
        memory = self._radio.transceiver_memory
        slot = Slot(
            self._config,
            seed,
            self._round,
            me,
            noise,
            points_m,
            memory,
            self._radio.counters.analog_log.logged,
        )
        senders = [self._sender(device, arrival) for device, arrival in group.items()]
        shares = {device: np.empty(self._num_blocks) for device in group}
        for block in range(self._num_blocks):
            values = slice(block * self._block_values, (block + 1) * self._block_values)
            packets = slice(block * self._block_packets, (block + 1) * self._block_packets)
            vectors = TensorSum(s[values], [arrival.values[values] for arrival in group.values()])
            for one, share in zip(senders, self._transceiver(slot, block, senders, vectors), strict=True):
                shares[one.device][block] = share
                if not isnan(share):
                    self._radio.sources.add_gossip(one.device)
                    m[packets] += np.float32(one.mass)
                elif 0 <= one.energies[block] < inf:
                    self._radio.counters.links[one.device].packets_lost += len(m[packets])
                else:
                    self._radio.counters.links[one.device].packets_not_finite += len(m[packets])
        # The receiver listens to the sum once, and to the norms and statistics of each sender.
        symbols_s = self._grid.access.symbols_airtime_s(self._layout.num_values)
        listened_s = symbols_s + len(group) * (self._norms_s() + self._statistics_s)
        self._radio.meter.ledger.note_side_information(received_s=len(group) * self._norms_s())
        for device in group:
            self._radio.counters.links[device].attempts += 1
            self._radio.meter.ledger.receive(device, listened_s / len(group))
        return shares

    def _turn(self, device: int) -> int:
        """Return the turn of this device's slot in which a neighbour sends; over the air all share turn 0."""
        return 0 if self._over_the_air else self._grid.turns[device]

    def _slot_start_s(self, ready_air_s: float, device: int) -> float:
        return self._grid.access.data_start_s(ready_air_s, self._grid.slot, self._turn(device))

    def _last_start_s(self, deadline_air_s: float, device: int) -> float:
        access = self._grid.access
        return access.last_data_start_s(
            deadline_air_s - access.data_turn_s, self._grid.slot, self._turn(device)
        )

    def _sender(self, device: int, arrival: Arrival) -> Sender:
        link = self._radio.link_channels[device]
        key = TransmissionKey(self._round, device, self._grid.slot, self._turn(device), part=self._part)
        return Sender(
            device,
            weight=arrival.weight,
            mass=arrival.mass,
            mean_snr=10 ** ((link.mean_snr_db(self._round, device) + arrival.power_db) / 10),
            energies=arrival.energies.tolist(),
            gains=link.block_gains(key, self._num_blocks).tolist(),
            gain_errors=self._gain_errors(device).tolist(),
            fades=cache(partial(link.block_fades, key, self._num_blocks)),
        )

    def _gain_errors(self, device: int) -> np.ndarray[tuple[int], np.dtype[np.complex128]]:
        variance = self._config.gain_error_variance
        if not variance:
            return np.zeros(self._num_blocks, dtype=np.complex128)
        seed, me = self._radio.seed, self._peers.device
        rng = stream(seed, Purpose.GAIN_ERROR, round_=self._round, attempt=self._part, a=device, b=me)
        normals = rng.standard_normal((self._num_blocks, 2)) * sqrt(variance / 2)
        return normals[:, 0] + 1j * normals[:, 1]

    def _send_scale(self, device: int, shares: Floats, start_air_s: float) -> None:
        outgoing = SendBuffer(shares.astype("<f4").view(np.uint8))
        self._peers.send((device,), Kind.SCALE, outgoing, Stamp(start_air_s, self._part))

    def _norms_s(self) -> float:
        return self._grid.access.side_airtime_s(NORM_BITS * self._num_blocks)
