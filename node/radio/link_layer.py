"""The link layer of the digital radio: frames, acknowledgements (ACKs) and retransmissions (ARQ).

A frame goes to some neighbours (`Outbound`) or comes from one (`Inbound`), in one or more attempts. A
receiver acknowledges it with a bitmap of the packets that have arrived, unless the sender does not need it.
With ARQ, further attempts carry only the packets that are still missing. The channel is applied at the
receiver. The calling code decides which frames go to which device, and what happens to received ones.

If the two frames of a link both waive their ACKs, none is sent, and each end takes the neighbour's frame as
the ACK of its own. Both ends see both frames, so they agree.
"""
# See docs/decisions/0005-symmetric-losses.md
# See docs/decisions/0017-accepted-bits.md

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol, TypeAlias

import numpy as np
import torch

from node.host.stopwatch import Stopwatch
from node.peers.frame_filter import Frame, FrameStatus
from node.peers.inbox import SyncInbox
from node.peers.neighbours import NOTHING, Peers, Stamp
from node.radio.packets import decode_packets, finite, is_finite
from node.radio.phy import FrameFormat, Phy, Transmission
from node.radio.radio import SlotTiming
from node.transport.payloads import SendBuffer
from protocol.arrays import Bytes
from protocol.link.arq import Receiving, Retransmission, Sending
from protocol.link.bit_errors import Counts, Mask, Reception
from protocol.wire.codecs.codec import Selection, pack_selection, parse_selection
from protocol.wire.frame import FLAG_FINAL, FLAG_UNREAD, Header, Kind

Reader: TypeAlias = Callable[[Header, Selection, Mask], tuple[torch.Tensor, Mask]]
"""Decodes packets that refer to earlier ones; returns their values, and which intact ones it could read."""


class Accumulator(Protocol):
    """Adds up the parameters of neighbours; node/aggregation/mixing.py implements it."""

    def add_(self, xj: torch.Tensor, weight: float, intact: Mask) -> None:
        """Add a neighbour's intact packets with its weight."""

    def add_selection_(self, xj: torch.Tensor, weight: float, selection: Selection, counted: Mask) -> None:
        """Add retransmitted packets of a neighbour with its weight."""


@dataclass
class Outbound:
    """One frame that this device sends to some neighbours."""

    frame_format: FrameFormat
    outgoing: SendBuffer
    turns: Mapping[int, int]
    """Turn of this device's slot for each receiver; receivers with the same turn share one transmission."""
    sending: Sending
    reached: list[int]
    """Receivers whose queue accepted the frame."""
    start_air_s: float
    unread: set[int] = field(default_factory=set)
    """Receivers that could not read some intact packets."""


@dataclass
class Inbound:
    """One frame that a neighbour sends to this device."""

    frame_format: FrameFormat
    device: int
    turn: int
    """Turn of the sender's slot."""
    deadline_air_s: float
    own: torch.Tensor
    """This device's own parameters; they replace received values that are not finite or above
    `radio.max_abs_value`."""
    receiving: Receiving
    end_air_s: float
    """Simulated time at which its last packet arrived, or the deadline if that was earlier [s]."""
    reader: Reader | None = None
    arrival_air_s: float = 0.0
    """Simulated time at which its last attempt arrived, in time or not [s]."""
    has_unread: bool = False
    """Whether the reader has refused intact packets; they are not acknowledged."""
    not_finite: Mask | None = None
    """Packets that arrived intact from a diverged model, if there are any; they are never mixed."""
    whole: Bytes = field(default_factory=lambda: NOTHING.payload)
    """The first attempt as received, side information and packets; this memory must not be written."""
    pieces: list[tuple[torch.Tensor, Selection | None, Mask]] = field(default_factory=list)
    """Received values, the packets that they belong to (None: all), and which of these packets to use."""
    accepted: bool = False
    """Whether packets with bit errors were accepted."""
    is_open: bool = True
    """Whether further attempts count; a neighbour that was given up may return after its frame was mixed."""
    is_silent: bool = False
    """Whether the neighbour has chosen to send nothing."""

    @property
    def has_arrived(self) -> bool:
        """Whether at least one attempt has arrived."""
        return self.receiving.attempt >= 0

    @property
    def usable(self) -> Mask:
        """Packets that can be mixed, shape (num_packets,)."""
        intact = self.receiving.intact
        return intact if self.not_finite is None else intact & ~self.not_finite

    @property
    def side(self) -> Bytes:
        """Its side information."""
        return self.whole[: self.frame_format.side_bytes]


class ReceivedAttempt(NamedTuple):
    """One received attempt of a frame: all its packets, or a retransmission of some."""

    header: Header
    frame_format: FrameFormat
    payload: Bytes
    """Its packets, without side information."""
    selection: Selection | None = None
    """The retransmitted packets; None: all."""

    @classmethod
    def of(cls, frame: Frame, whole: FrameFormat) -> "ReceivedAttempt":
        """Parse an attempt of a frame that has the format `whole`."""
        if frame.header.attempt == 0:
            return cls(frame.header, whole, frame.payload[whole.side_bytes :])
        selection = parse_selection(frame.payload, whole.layout)
        return cls(frame.header, whole.subset(selection.layout), selection.payload, selection)

    @property
    def packets(self) -> Counts | slice:
        """Indices of its packets within the frame."""
        return slice(None) if self.selection is None else self.selection.packets


def select_packets(
    whole: FrameFormat, outgoing: SendBuffer, retransmission: Retransmission, turn: int
) -> Transmission:
    """Return the transmission that sends some packets of a frame again."""
    packets = retransmission.packets
    selected = SendBuffer(pack_selection(outgoing.payload[whole.side_bytes :], whole.layout, packets))
    frame_format = whole.subset(whole.layout.subset(packets))
    return Transmission(frame_format, selected, retransmission.receivers, turn, retransmission.attempt)


def accumulate_(arrived: Accumulator, inbound: Inbound, weight: float, wanted: Mask) -> None:
    """Add those received packets that are marked in wanted, shape (num_packets,), each once."""
    for x, selection, fresh in inbound.pieces:
        if selection is None:
            arrived.add_(x, weight, fresh & wanted)
        elif (counted := fresh & wanted[selection.packets]).any():
            arrived.add_selection_(x, weight, selection, counted)


class LinkLayer:
    """The digital radio; with `radio.kind = "ideal"` the same without errors and airtime."""

    def __init__(self, peers: Peers[SyncInbox], phy: Phy) -> None:
        self.peers = peers
        self.radio = phy.radio
        self._phy = phy
        self._outbounds: list[Outbound] = []
        self._inbounds: list[Inbound] = []
        self._waives_acks = False
        self._free_air_s: dict[int, float] = {}
        """Simulated time from which each turn of this device's slot is free again [s]."""
        self.end_air_s = 0.0
        """Simulated time at which the last frame sent or awaited here has ended [s]."""

    def begin(
        self,
        round_: int,
        gossip_step: int,
        grid: SlotTiming,
        *,
        acknowledged: bool,
        waives_acks: bool = False,
    ) -> None:
        """Start an exchange with no frames in flight.

        acknowledged: whether receivers send ACKs. waives_acks: whether this device can do without them; it
        must then send a frame on each link before it processes the neighbour's.
        """
        self._waives_acks = waives_acks
        self.peers.inbox.begin(round_, gossip_step)
        self._phy.begin(round_, grid, acknowledged=acknowledged)
        self._outbounds, self._inbounds, self._free_air_s = [], [], {}
        self.end_air_s = self.radio.air_s

    def send(
        self, frame_format: FrameFormat, outgoing: SendBuffer, turns: Mapping[int, int], *, ready_air_s: float
    ) -> Outbound:
        """Send a frame to neighbours, each in its turn of this device's slot, not before ready_air_s."""
        together = self._phy.config.cast == "broadcast"
        acknowledged = self._is_acknowledged(self.peers.device)
        sending = Sending(
            turns if acknowledged else (),
            max_attempts=self._phy.config.attempts,
            together=together,
        )
        outbound = Outbound(frame_format, outgoing, turns, sending, [], ready_air_s)
        self._outbounds.append(outbound)
        groups = [tuple(turns)] if together else [(device,) for device in turns]
        starts = []
        for group in groups:
            transmission = Transmission(
                frame_format, outgoing, group, turns[group[0]], waives_ack=self._waives_acks
            )
            start_air_s, reached = self._transmit(transmission, ready_air_s)
            starts.append(start_air_s)
            outbound.reached += reached
        for device in () if self._phy.is_free(self.peers.device) else outbound.reached:
            self.radio.counters(device).packets_sent += frame_format.layout.num_packets
        if acknowledged:
            self.peers.inbox.await_(outbound.reached, Kind.ACK, part=frame_format.part)
            for device in turns:
                self._receive_ack(outbound, device)  # gives up receivers that are gone or were not reached
        outbound.start_air_s = min(starts)
        return outbound

    def send_silence(
        self, frame_format: FrameFormat, turns: Mapping[int, int], *, ready_air_s: float
    ) -> float:
        """Leave the turns of some receivers unused, at no cost; return when the first would have begun.

        A receiver knows of the silence when the turn is over.
        """
        access, starts_air_s = self._phy.grid.access, []
        for device, turn in turns.items():
            starts_air_s.append(access.data_start_s(ready_air_s, self._phy.grid.slot, turn))
            end_air_s = starts_air_s[-1] + (access.data_turn_s if access.num_slots else 0.0)
            self.peers.send_void((device,), Kind.PARAMETERS, Stamp(end_air_s, frame_format.part, final=True))
            self.end_air_s = max(self.end_air_s, end_air_s)
        return min(starts_air_s)

    def expect_frame(
        self,
        frame_format: FrameFormat,
        device: int,
        own: torch.Tensor,
        *,
        turn: int,
        deadline_air_s: float,
        reader: Reader | None = None,
    ) -> Inbound:
        """Await a neighbour's frame, sent in a turn of its slot; it counts if it arrives by the deadline."""
        deadline_air_s = min(deadline_air_s, self.radio.until_air_s)
        num_packets = frame_format.layout.num_packets
        inbound = Inbound(
            frame_format,
            device,
            turn,
            deadline_air_s,
            own,
            Receiving(num_packets, max_attempts=self._phy.config.attempts),
            end_air_s=self.radio.air_s,
            reader=reader,
        )
        self._inbounds.append(inbound)
        self.radio.counters(device)  # a neighbour that stays silent is in the report, too
        self.peers.inbox.await_((device,), Kind.PARAMETERS, part=frame_format.part)
        return inbound

    def process_frames(self, watch: Stopwatch) -> None:
        """Apply the channel to received frames, acknowledge them, and retransmit what neighbours miss."""
        for inbound in self._inbounds:
            while inbound.is_open and self._receive_frame(inbound, watch):
                pass
        self._inbounds = [inbound for inbound in self._inbounds if inbound.is_open]
        for outbound in self._outbounds if self._is_acknowledged(self.peers.device) else ():
            for device in outbound.turns:
                self._receive_ack(outbound, device)
            for retransmission in outbound.sending.retransmissions():
                self._retransmit(outbound, retransmission)
                watch.lap("send")

    def may_receive(self, inbound: Inbound) -> bool:
        """Return whether more of a neighbour's frame can come."""
        return self.peers.inbox.may_come(inbound.device, Kind.PARAMETERS, inbound.frame_format.part)

    def awaits_ack(self, outbound: Outbound, device: int) -> bool:
        """Return whether a neighbour may still acknowledge a frame, or need a retransmission of it."""
        return outbound.sending.wants(device) or self.peers.inbox.may_come(
            device, Kind.ACK, outbound.frame_format.part
        )

    def close(self, inbound: Inbound, counted: Mask, *, is_lossless: bool = False) -> Mask:
        """Finish a frame that has arrived: count its losses, and return the usable packets.

        counted: the packets that are not lost, shape (num_packets,). is_lossless: the others count as dropped
        by the exchange, since the link loses nothing.
        """
        inbound.is_open = False
        counters, num_lost = (
            self.radio.counters(inbound.device),
            len(counted) - int(np.count_nonzero(counted)),
        )
        if num_lost and is_lossless:
            self.peers.inbox.dropped[inbound.device, FrameStatus.RESTARTING] += 1
        else:
            counters.packets_lost += num_lost
        if inbound.not_finite is None:
            return counted
        counters.packets_not_finite += int(np.count_nonzero(counted & inbound.not_finite))
        return counted & ~inbound.not_finite

    def record_missing(self, device: int, *, is_late: bool = False) -> None:
        """Record why a neighbour's frame is not used; is_late: one end had no simulated time left for it."""
        has_ended = self.peers.inbox.has_ended(device)
        self.radio.counters(device).missing = "air" if is_late else "dead" if has_ended else "wall"

    def _is_acknowledged(self, sender: int) -> bool:
        return self._phy.acknowledged and not self._phy.is_free(sender)

    def _transmit(self, transmission: Transmission, ready_air_s: float) -> tuple[float, list[int]]:
        """Send as soon as the turn is free; return the start time and the receivers reached."""
        free_air_s = self._free_air_s.get(transmission.turn, 0.0)
        transmitted = self._phy.transmit(transmission, max(ready_air_s, free_air_s))
        self._free_air_s[transmission.turn] = max(free_air_s, transmitted.end_air_s)
        self.end_air_s = max(self.end_air_s, transmitted.end_air_s)
        return transmitted.start_air_s, transmitted.reached

    def _receive_frame(self, inbound: Inbound, watch: Stopwatch) -> bool:
        """Process the next attempt of a neighbour's frame; False if it has not been received."""
        attempt = self._next_attempt(inbound)
        if attempt is None:
            return False
        counters = self.radio.counters(inbound.device)
        arrival_air_s, reception = self._phy.receive(attempt.header, attempt.frame_format, turn=inbound.turn)
        watch.lap("air")
        on_time = self._is_on_time(inbound, arrival_air_s)
        self._decode(inbound, attempt, reception, on_time=on_time)
        counters.attempts += 1
        counters.packets_corrupted += reception.num_corrupted
        counters.bit_errors += reception.bit_errors
        inbound.arrival_air_s = arrival_air_s
        inbound.end_air_s = min(arrival_air_s, inbound.deadline_air_s)
        self.end_air_s = max(self.end_air_s, inbound.end_air_s)
        watch.lap("decode")
        if self._waives_acks and attempt.header.flags & FLAG_FINAL:
            self._presume_ack(inbound.device, inbound.frame_format)
        elif self._is_acknowledged(inbound.device):
            ack_end_air_s = self._acknowledge(inbound, arrival_air_s)
            if on_time:  # a late frame is acknowledged after the round has ended
                self.end_air_s = max(self.end_air_s, ack_end_air_s)
            watch.lap("send")
        return True

    def _next_attempt(self, inbound: Inbound) -> ReceivedAttempt | None:
        """Parse the next attempt of a neighbour's frame; None if it is not there, void or not wanted."""
        receiving, whole = inbound.receiving, inbound.frame_format
        number = receiving.attempt + 1
        frame = self.peers.inbox.get(inbound.device, Kind.PARAMETERS, part=whole.part, attempt=number)
        if frame is None or (number and receiving.complete):
            return None
        if frame.is_silent:
            inbound.is_silent, inbound.is_open = True, False
            inbound.end_air_s = max(inbound.end_air_s, min(frame.header.air_s, inbound.deadline_air_s))
            self.end_air_s = max(self.end_air_s, inbound.end_air_s)
            return None
        if frame.is_void:
            receiving.late = True
            return None
        if number == 0:
            inbound.whole = frame.payload
        return ReceivedAttempt.of(frame, whole)

    def _is_on_time(self, inbound: Inbound, arrival_air_s: float) -> bool:
        """Return whether an attempt meets the deadline, and this device has time left for the ACK."""
        on_time = arrival_air_s <= inbound.deadline_air_s
        if not self._is_acknowledged(inbound.device):
            return on_time
        ack_end_air_s = self._ack_start_s(inbound, arrival_air_s) + self._phy.grid.access.ack_turn_s
        return on_time and ack_end_air_s <= self.radio.until_air_s

    def _decode(
        self, inbound: Inbound, attempt: ReceivedAttempt, reception: Reception, *, on_time: bool
    ) -> None:
        """Decode an attempt, and store its new packets; await the next attempt if some are still missing."""
        receiving, layout, packets = inbound.receiving, attempt.frame_format.layout, attempt.packets
        if inbound.reader is None:
            x, intact = decode_packets(attempt.payload, layout, like=inbound.own), reception.intact
        else:
            sent = attempt.selection or Selection(np.arange(layout.num_packets), layout, attempt.payload)
            x, intact = inbound.reader(attempt.header, sent, reception.intact)
            inbound.has_unread |= not np.array_equal(intact, reception.intact)
        fresh = receiving.take(attempt.header.attempt, packets, intact, on_time=on_time)
        if not is_finite(x):
            if inbound.not_finite is None:
                inbound.not_finite = np.zeros_like(receiving.intact)
            inbound.not_finite[packets] |= fresh & ~finite(x, layout)
        inbound.pieces.append((x, attempt.selection, fresh))
        if receiving.complete and on_time:
            for flips in reception.bad:
                self._accept(inbound, flips.apply(attempt.payload, layout), packets)
        inbound.is_open = not receiving.complete
        if inbound.is_open:
            part, following = inbound.frame_format.part, receiving.attempt + 1
            self.peers.inbox.await_((inbound.device,), Kind.PARAMETERS, part=part, attempt=following)

    def _accept(self, inbound: Inbound, bad: Selection, packets: Counts | slice) -> None:
        """Accept packets although they have bit errors.

        This device's own values replace those that are not finite or above `radio.max_abs_value`, so that
        their weight stays with this device. They also replace running statistics, which have no such bound.
        """
        x = decode_packets(bad.payload, bad.layout, like=inbound.own)
        which = bad.packets if isinstance(packets, slice) else packets[bad.packets]
        wanted = Selection(which, bad.layout, bad.payload)
        possible = x.abs() <= self._phy.config.max_abs_value  # False for NaN
        possible[bad.layout.coded.num_values :] = False
        if not possible.all():
            own = [inbound.own[inbound.frame_format.layout.values(packet)] for packet in which.tolist()]
            x = torch.where(possible, x, torch.cat(own))
        fresh = ~inbound.receiving.intact[which]
        inbound.accepted = inbound.accepted or bool(fresh.any())
        inbound.receiving.intact[which] = True
        inbound.pieces.append((x, wanted, fresh))

    def _ack_start_s(self, inbound: Inbound, arrival_air_s: float) -> float:
        turn = self._phy.grid.turns[inbound.device]
        return self._phy.grid.access.ack_start_s(arrival_air_s, self._phy.grid.slot, turn)

    def _acknowledge(self, inbound: Inbound, arrival_air_s: float) -> float:
        """Tell a neighbour which of its packets have arrived; return when the ACK has ended [s]."""
        access, receiving, device = self._phy.grid.access, inbound.receiving, inbound.device
        start_air_s = self._ack_start_s(inbound, arrival_air_s)
        if not self.radio.can_send_until(start_air_s + access.ack_turn_s):
            stamp = Stamp(start_air_s, inbound.frame_format.part, receiving.attempt)
            self.peers.send_void((device,), Kind.ACK, stamp)
            return arrival_air_s
        bitmap = SendBuffer(np.packbits(receiving.intact))
        part, final = inbound.frame_format.part, receiving.complete
        stamp = Stamp(start_air_s, part, receiving.attempt, final=final, unread=inbound.has_unread)
        if self.peers.send((device,), Kind.ACK, bitmap, stamp):
            self.radio.ledger.transmit((device,), access.ack_turn_s, start_air_s=start_air_s)
        return start_air_s + access.ack_turn_s

    def _presume_ack(self, device: int, frame_format: FrameFormat) -> None:
        """Count all packets for a neighbour as acknowledged, if its queue has accepted them."""
        self.peers.inbox.stop_awaiting(device, Kind.ACK, part=frame_format.part)
        for outbound in self._outbounds:
            if device in outbound.reached:
                got = frame_format.without_errors.intact
                outbound.sending.record_ack(device, got, final=True, air_s=outbound.start_air_s)

    def _receive_ack(self, outbound: Outbound, device: int) -> None:
        sending, part = outbound.sending, outbound.frame_format.part
        attempt = sending.unacknowledged(device)
        if attempt is None:
            return
        frame = self.peers.inbox.get(device, Kind.ACK, part=part, attempt=attempt)
        if frame is None:
            if not self.peers.inbox.may_come(device, Kind.ACK, part):
                sending.give_up(device)  # otherwise retransmissions to others would wait for it
            return
        if frame.is_void:
            sending.cancel_retransmission(device)  # it received nothing in this attempt
            return
        arrival_air_s = frame.header.air_s + self._phy.grid.access.ack_turn_s
        got = np.unpackbits(frame.payload, count=outbound.frame_format.layout.num_packets).view(np.bool_)
        final = bool(frame.header.flags & FLAG_FINAL) or bool(got.all())
        sending.record_ack(device, got, final=final, air_s=arrival_air_s)
        if frame.header.flags & FLAG_UNREAD:
            outbound.unread.add(device)
        self.radio.ledger.receive(device, self._phy.grid.access.ack_turn_s)
        turn = outbound.turns[device]  # retransmissions in this turn have to wait for the ACK
        self._free_air_s[turn] = max(self._free_air_s[turn], arrival_air_s)
        self.end_air_s = max(self.end_air_s, arrival_air_s)

    def _retransmit(self, outbound: Outbound, retransmission: Retransmission) -> None:
        """Send packets again to the receivers that miss some of them."""
        whole, receivers, attempt = outbound.frame_format, retransmission.receivers, retransmission.attempt
        transmission = select_packets(whole, outbound.outgoing, retransmission, outbound.turns[receivers[0]])
        _, reached = self._transmit(transmission, retransmission.ready_air_s)
        for device in receivers:
            if device in reached:
                self.radio.counters(device).packets_resent += len(retransmission.packets)
                self.peers.inbox.await_((device,), Kind.ACK, part=whole.part, attempt=attempt)
            else:
                outbound.sending.cancel_retransmission(device)
            self._receive_ack(outbound, device)
