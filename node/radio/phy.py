"""The physical layer: gives each transmission its time, modulation and cost, and applies the channel.

It does not wait and does not track frames in flight; the calling code does. With `radio.kind = "ideal"`
frames take no time and have no errors.
"""

import sys
from dataclasses import dataclass, replace
from functools import cached_property
from math import inf
from typing import NamedTuple

import numpy as np

from node.peers.inbox import Inbox
from node.peers.neighbours import Peers, Stamp
from node.radio.radio import DeviceRadio
from node.radio.receptions import Receptions
from node.radio.round_links import SlotTiming
from node.transport.payloads import SendBuffer
from protocol.arrays import Floats
from protocol.experiment.participation import SERVER
from protocol.experiment.sections.radio import Modulation
from protocol.link.access.contention import Attempt, Passage
from protocol.link.access.medium_access import Access
from protocol.link.bit_errors import Reception
from protocol.link.channel import TransmissionKey, meets_target
from protocol.radio.shannon import airtime_share
from protocol.wire.choice import FULL_BITS, UNTUNED, Tuning
from protocol.wire.codecs.codec import Layout, side_bytes
from protocol.wire.codecs.rounded import on_air
from protocol.wire.frame import MODULATION_OF, UNADAPTED, Adaptation, Header, Kind
from protocol.wire.sent_sizes import SentSizes

_FREE_S = sys.float_info.min
"""The airtime of the packets on a free link. In a header, 0 means the airtime of the modulation."""


@dataclass(frozen=True)
class FrameFormat:
    """Format of a frame: its part of the round, its packets, and the size of its side information.

    Side information precedes the packets and is taken as error-free.
    """

    part: int
    layout: Layout
    side_bits: int = 0
    length: int = 0
    """The values of a message that is shorter than declared; 0 for any other."""

    @cached_property
    def side_bytes(self) -> int:
        """Bytes before the packets."""
        return side_bytes(-(-self.side_bits // 8))

    @cached_property
    def without_errors(self) -> Reception:
        """Its reception over an ideal channel."""
        return Reception(np.ones(self.layout.num_packets, dtype=np.bool_), 0)

    @property
    def max_values(self) -> int:
        """The values that it has if its message has the declared length."""
        return self.layout.num_values

    @cached_property
    def sizes(self) -> SentSizes:
        """What one transmission of it adds to the sizes of a report."""
        layout = self.layout
        return SentSizes(
            1, layout.num_packets, layout.num_values, self.max_values, layout.num_bits, layout.content_bits
        )

    def on_air(self, tuning: Tuning) -> "FrameFormat":
        """Return the format with the packet sizes of the bits that a sender has chosen."""
        return self if tuning.bits == FULL_BITS else replace(self, layout=on_air(self.layout, tuning.bits))

    def subset(self, layout: Layout) -> "FrameFormat":
        """Return the format of a retransmission of some packets, whose bitmap is the side information."""
        return FrameFormat(self.part, layout, side_bits=self.layout.num_packets, length=self.length)


class Transmission(NamedTuple):
    """One transmission of parameters: its frame, its receivers, and its turn of this device's slot."""

    frame_format: FrameFormat
    outgoing: SendBuffer
    receivers: tuple[int, ...]
    turn: int
    attempt: int = 0
    waives_ack: bool = False


class Transmitted(NamedTuple):
    """Result of a transmission; if there was no time for it, no receiver was reached."""

    start_air_s: float
    end_air_s: float
    """Simulated end [s]; 0 if there was no time for it."""
    reached: list[int]
    """Receivers whose queue accepted the frame."""
    modulation: Modulation


class Phy:
    """The physical layer of one device."""

    def __init__(self, peers: Peers[Inbox], radio: DeviceRadio) -> None:
        self.radio = radio
        self._peers = peers
        self.grid = radio.links.grid
        """Slots of the current exchange."""
        self.config = radio.config
        """Radio settings of the current exchange."""
        self.acknowledged = False
        """Whether receivers acknowledge frames in the current exchange."""
        self._round = 0
        self._timed: tuple[Access, FrameFormat, Modulation, Tuning] | None = None
        self._timed_s = 0.0
        """Airtime of the last kind of frame. In gossip, all frames of all rounds are usually of one kind."""
        self._ideal = radio.config.kind == "ideal"
        num_rounds = 0 if radio.has_sampled_links else radio.num_rounds  # draws ahead would be in vain
        self._receptions = Receptions(
            radio.link_channels, radio.tables, seed=radio.seed, receiver=peers.device, num_rounds=num_rounds
        )

    def begin(self, round_: int, grid: SlotTiming, *, acknowledged: bool) -> None:
        """Start an exchange; `acknowledged`: whether receivers send ACKs."""
        self._round, self.grid, self.acknowledged = round_, grid, acknowledged
        self.config = grid.access.radio

    def is_free(self, sender: int) -> bool:
        """Say whether the frames of a sender bypass the radio; they are not acknowledged."""
        return self.grid.access.has_ideal_downlink and sender == SERVER

    def transmit(self, transmission: Transmission, ready_air_s: float) -> Transmitted:
        """Send a transmission in its first turn that does not begin before ready_air_s.

        It is not sent if it or its ACKs would end after this device has to be silent.
        """
        if self.is_free(self._peers.device):
            modulation = self.grid.access.modulations[0]
            stamp = Stamp(ready_air_s, transmission.frame_format.part, transmission.attempt, modulation)
            reached = self._peers.send(transmission.receivers, Kind.PARAMETERS, transmission.outgoing, stamp)
            return Transmitted(ready_air_s, ready_air_s, reached, modulation)
        tuning = self.radio.tuning
        if tuning.bits < FULL_BITS:
            transmission = transmission._replace(frame_format=transmission.frame_format.on_air(tuning))
        frame_format, receivers, access = transmission.frame_format, transmission.receivers, self.grid.access
        modulation = self._choose(transmission, tuning)
        start_air_s = access.data_start_s(ready_air_s, self.grid.slot, transmission.turn)
        adaptation = self._adapt(transmission, tuning)
        airtime_s = self._adapted_airtime_s(frame_format, modulation, adaptation)
        passage = None
        if self.radio.links.medium is not None:
            num_packets = frame_format.layout.num_packets
            attempt = Attempt(self._round, frame_format.part, transmission.attempt, num_packets)
            passage = self.radio.links.medium.passage(attempt, self._peers.device, receivers[0])
        end_air_s = start_air_s + (self._took_s(frame_format, passage) if passage else airtime_s)
        if not self.radio.meter.can_send_until(
            access.acknowledged_s(end_air_s) if self.acknowledged else end_air_s
        ):
            stamp = Stamp(start_air_s, frame_format.part, transmission.attempt)
            self._peers.send_void(receivers, Kind.PARAMETERS, stamp)
            return Transmitted(start_air_s, 0.0, [], modulation)
        stamp = Stamp(
            start_air_s,
            frame_format.part,
            transmission.attempt,
            modulation,
            transmission.waives_ack,
            adaptation=adaptation,
            length=frame_format.length,
        )
        reached = self._peers.send(receivers, Kind.PARAMETERS, transmission.outgoing, stamp)
        if self.radio.counts_sizes and not transmission.attempt:
            self.radio.counters.add_sizes(frame_format.sizes)
        bits = frame_format.layout.num_bits
        if reached and passage:
            self.radio.meter.ledger.wait_for_slot(start_air_s, start_air_s + passage.waited_s)
            sending_s = passage.sending_s(airtime_s, self._header_s(frame_format))
            self.radio.meter.ledger.transmit(reached, sending_s, joules=self.radio.tx_power_w * sending_s)
            header_s = self._header_s(frame_format)
            repeats = (sending_s - header_s) / (airtime_s - header_s)  # collided packets are sent again
            bits = round(bits * repeats)
        elif reached and not self._ideal:
            self.radio.meter.ledger.wait_for_slot(ready_air_s, start_air_s)
            joules = self.radio.tx_power_w * airtime_s
            self.radio.meter.ledger.transmit(reached, airtime_s, joules=joules, start_air_s=start_air_s)
        if reached and self.radio.is_on_air and not (self.radio.channel and self._is_free_to(receivers)):
            self.radio.meter.ledger.tx_bits += bits
        return Transmitted(start_air_s, end_air_s, reached, modulation)

    def receive(self, header: Header, frame_format: FrameFormat, *, turn: int) -> tuple[float, Reception]:
        """Apply the channel to a frame, sent in a turn of its sender's slot.

        Returns the simulated time at which it has arrived completely [s], and which packets survive.
        """
        if self._ideal or self.is_free(header.sender):
            return header.air_s, frame_format.without_errors
        modulation, sender = MODULATION_OF[header.modulation], header.sender
        slot, tuning = self.grid.slots[sender], header.adaptation.tuning
        frame_format = frame_format.on_air(tuning)
        key = TransmissionKey(header.round, sender, slot, turn, header.attempt, modulation, header.part)
        reception = frame_format.without_errors
        if self.grid.access.uplink is None:  # the downlink of over-the-air FedAvg is taken as error-free
            access = self._access(tuning)
            if frame_format.length or self.radio.channel:
                quality = self.radio.quality(sender, self._peers.device)
                reception = self._receptions.draw(key, frame_format.layout, access, tuning.snr_db, quality)
            else:
                reception = self._receptions.of(key, frame_format.layout, access, tuning.snr_db)
        if reception.sinr < inf:
            counters = self.radio.counters.links[sender]
            counters.sinr_sum += reception.sinr
            counters.num_sinrs += 1
        airtime_s = self._adapted_airtime_s(frame_format, modulation, header.adaptation)
        arrival_air_s, acks_s = header.air_s + airtime_s, 0.0
        if self.radio.links.medium is not None:
            attempt = Attempt(header.round, header.part, header.attempt, frame_format.layout.num_packets)
            passage = self.radio.links.medium.passage(attempt, sender, self._peers.device)
            arrival_air_s, acks_s = header.air_s + self._took_s(frame_format, passage), passage.acks_s
            reception = reception.only(passage.clear)
            if passage.intact is not None:
                reception = reception._replace(intact=passage.intact)
            airtime_s = passage.receiving_s(airtime_s, self._header_s(frame_format))
        if arrival_air_s <= self.radio.meter.until_air_s:
            self.radio.meter.ledger.receive(sender, airtime_s)
            if acks_s:
                self.radio.meter.ledger.transmit((sender,), acks_s)
        return arrival_air_s, reception

    def _is_free_to(self, receivers: tuple[int, ...]) -> bool:
        """Say whether a custom channel has made the links to all receivers of a transmission free."""
        return all(self.radio.quality(self._peers.device, device).sinr_db == inf for device in receivers)

    def _access(self, tuning: Tuning) -> Access:
        """Return the slot timing with the bandwidth that a sender has chosen."""
        access = self.grid.access
        return access if tuning.band == 1 else replace(access, bandwidth_hz=tuning.band * access.bandwidth_hz)

    def _took_s(self, frame_format: FrameFormat, passage: Passage) -> float:
        return self._header_s(frame_format) + passage.took_s

    def _header_s(self, frame_format: FrameFormat) -> float:
        return self.grid.access.side_airtime_s(frame_format.side_bits)

    def _airtime_s(self, frame_format: FrameFormat, modulation: Modulation, tuning: Tuning) -> float:
        conditions = (self.grid.access, frame_format, modulation, tuning)
        if conditions != self._timed:
            self._timed = conditions
            self._timed_s = self._access(tuning).frame_airtime_s(
                frame_format.layout, modulation, side_bits=frame_format.side_bits
            )
        return self._timed_s

    def _choose(self, transmission: Transmission, tuning: Tuning) -> Modulation:
        """Return the highest modulation that meets the target loss at every receiver, else the slowest."""
        slowest, *faster = self.grid.access.modulations
        if not faster:
            return slowest
        packet_bits = transmission.frame_format.layout.max_packet_bits
        for modulation in reversed(faster):
            table, snrs = self.radio.tables.get(modulation), self._snrs(transmission, modulation, tuning)
            if all(meets_target(self.config, modulation, snr, packet_bits, table) for snr in snrs):
                return modulation
        return slowest

    def _adapt(self, transmission: Transmission, tuning: Tuning) -> Adaptation:
        """Return the airtime at an adaptive Shannon rate: each packet has the capacity of its worst link."""
        if not self.config.has_capacity_rate:
            return UNADAPTED if tuning == UNTUNED else Adaptation(tuning=tuning)
        frame_format, access = transmission.frame_format, self._access(tuning)
        shares = airtime_share(self.config, np.min(self._snrs(transmission, "shannon", tuning), axis=0))
        packets_s = float(np.sum(access.each_airtime_s(frame_format.layout, "shannon") * shares))
        # Rounding must not make the frame longer than its turn.
        packets_s = min(packets_s, access.payload_airtime_s(frame_format.layout, "shannon"))
        packets_s = max(packets_s, _FREE_S)
        return Adaptation(packets_s + access.side_airtime_s(frame_format.side_bits), tuning)

    def _adapted_airtime_s(
        self, frame_format: FrameFormat, modulation: Modulation, adaptation: Adaptation
    ) -> float:
        if adaptation.airtime_s == _FREE_S:
            return 0.0
        return adaptation.airtime_s or self._airtime_s(frame_format, modulation, adaptation.tuning)

    def _snrs(self, transmission: Transmission, modulation: Modulation, tuning: Tuning) -> list[Floats]:
        """Return the Es/N0 (linear) of each packet at each receiver, as the sender knows it."""
        frame_format, me, slot = transmission.frame_format, self._peers.device, self.grid.slot
        key = TransmissionKey(
            self._round, me, slot, transmission.turn, transmission.attempt, modulation, frame_format.part
        )
        gain, access = 10 ** (tuning.snr_db / 10), self._access(tuning)
        return [
            self.radio.quality(me, d).sinr(
                gain * self.radio.link_channels[d].snr(key, frame_format.layout, access)
            )
            for d in transmission.receivers
        ]
