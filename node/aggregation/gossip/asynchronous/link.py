"""The link layer of asynchronous gossip: frames and retransmissions between devices in different rounds.

Devices keep the slots of the graph of all possible links, which never collide, instead of those of a round.

A receiver's radio acknowledges each attempt at once, even while the device computes. Its process cannot, so
ACKs cost airtime and energy at both ends but are not sent on the host. The channel is a pure function of the
transmission, so the sender computes the bitmap of each ACK itself, and sends all attempts without waiting.
"""

from collections.abc import Mapping
from copy import copy

import torch

from node.aggregation.gossip.asynchronous.inbox import WholeFrame
from node.host.stopwatch import Stopwatch
from node.peers.inbox import Inbox
from node.peers.neighbours import Peers, Stamp
from node.radio.buckets import ReceivedAttempt
from node.radio.link_layer import select_packets
from node.radio.packets import decode_packets, finite
from node.radio.phy import FrameFormat, Phy, Transmission, Transmitted
from node.radio.radio import DeviceRadio
from node.radio.receptions import Receptions
from node.transport.payloads import SendBuffer
from protocol.link.arq import Receiving, Sending
from protocol.link.bit_errors import Counts, Mask
from protocol.link.channel import TransmissionKey
from protocol.wire.codecs.codec import Layout
from protocol.wire.frame import Kind


class AsyncLink:
    """The links of one device whose neighbours may be in other rounds."""

    def __init__(self, peers: Peers[Inbox], radio: DeviceRadio, layout: Layout) -> None:
        self._peers = peers
        self._radio = radio
        self._phy = Phy(peers, radio)
        self._frame_format = FrameFormat(0, layout)
        self.grid = radio.links.grid
        """Slots of all possible links."""
        self._max_attempts = radio.config.attempts
        self._receptions_at: dict[int, Receptions] = {}
        """Receptions of this device's frames, by receiver."""

    def send(self, outgoing: Mapping[int, SendBuffer], round_: int) -> tuple[float, dict[int, float]]:
        """Send a round's frame to its receivers, from this device's present time on.

        Returns the simulated time at which this device has finished, and that at which the frame has reached
        each receiver [s].
        """
        radio, receivers = self._radio, tuple(outgoing)
        self._phy.begin(round_, self.grid, acknowledged=self._max_attempts > 1)
        together = radio.config.cast == "broadcast"
        free_air_s, arrivals_air_s = dict[int, float](), dict[int, float]()
        for group in [receivers] if together and receivers else [(device,) for device in receivers]:
            turn = self._turn(self.grid.turns, group[0])
            first = Transmission(self._frame_format, outgoing[group[0]], group, turn)
            ready_air_s = free_air_s.get(turn, radio.meter.air_s)
            sent = self._phy.transmit(first, ready_air_s)
            for device in sent.reached:
                radio.counters.links[device].packets_sent += self._frame_format.layout.num_packets
                arrivals_air_s[device] = sent.end_air_s
            end_air_s = self._repeat(first, sent, arrivals_air_s) if self._max_attempts > 1 else 0.0
            free_air_s[turn] = max(ready_air_s, sent.end_air_s, end_air_s)
        return max(free_air_s.values(), default=radio.meter.air_s), arrivals_air_s

    def receive(self, frame: WholeFrame, like: torch.Tensor, watch: Stopwatch) -> tuple[torch.Tensor, Mask]:
        """Apply the channel to a frame; return its values, where `like` is, and the packets to mix."""
        device, layout, access = frame.header.sender, self._frame_format.layout, self.grid.access
        turn, counters = self._turn(self.grid.turns_there, device), self._radio.counters.links[device]
        receiving = Receiving(layout.num_packets, max_attempts=self._max_attempts)
        for attempt in (ReceivedAttempt.of(one, self._frame_format) for one in frame.attempts):
            arrival_air_s, reception = self._phy.receive(attempt.header, attempt.frame_format, turn=turn)
            receiving.take(attempt.header.attempt, attempt.packets, reception.intact, on_time=True)
            counters.attempts += 1
            counters.packets_corrupted += reception.num_corrupted
            counters.bit_errors += reception.bit_errors
            if self._max_attempts > 1:
                start_air_s = access.ack_start_s(arrival_air_s, self.grid.slot, self.grid.turns[device])
                self._radio.meter.ledger.transmit((device,), access.ack_turn_s, start_air_s=start_air_s)
        watch.lap("air")
        x = decode_packets(frame.attempts[0].payload, layout, like=like)  # errors only erase packets
        usable = receiving.intact & finite(x, layout)
        counters.packets_lost += int((~receiving.intact).sum())
        counters.packets_not_finite += int((receiving.intact & ~usable).sum())
        watch.lap("decode")
        return x, usable

    def _repeat(self, first: Transmission, sent: Transmitted, arrivals_air_s: dict[int, float]) -> float:
        """Retransmit what the receivers of a first attempt miss; return the time of the last ACK [s].

        arrivals_air_s: gets the time at which each receiver has its last attempt.
        """
        num_packets, access = self._frame_format.layout.num_packets, self.grid.access
        sending = Sending(sent.reached, max_attempts=self._max_attempts, together=True)
        receivers = {d: Receiving(num_packets, max_attempts=self._max_attempts) for d in sent.reached}
        transmission, end_air_s = first, 0.0
        packets: Counts | slice = slice(None)
        while True:
            for device in sent.reached:
                receiving, intact = receivers[device], self._intact_at(device, transmission, sent)
                receiving.take(transmission.attempt, packets, intact, on_time=True)
                slot, turn = self.grid.slots[device], self.grid.turns_there[device]
                ack_air_s = access.ack_start_s(sent.end_air_s, slot, turn) + access.ack_turn_s
                sending.record_ack(device, receiving.intact, final=receiving.complete, air_s=ack_air_s)
                self._radio.meter.ledger.receive(device, access.ack_turn_s)
                arrivals_air_s[device], end_air_s = sent.end_air_s, max(end_air_s, ack_air_s)
            retransmission = next(iter(sending.retransmissions()), None)
            if retransmission is None:
                break
            packets = retransmission.packets
            transmission = select_packets(self._frame_format, first.outgoing, retransmission, first.turn)
            sent = self._phy.transmit(transmission, retransmission.ready_air_s)
            for device in retransmission.receivers:
                if device in sent.reached:
                    self._radio.counters.links[device].packets_resent += len(packets)
                else:
                    sending.cancel_retransmission(device)
        for device in receivers:
            self._peers.send_void((device,), Kind.PARAMETERS, Stamp(arrivals_air_s[device], final=True))
        return end_air_s

    def _intact_at(self, device: int, transmission: Transmission, sent: Transmitted) -> Mask:
        """Return which packets of a transmission reach a receiver, exactly as that will find."""
        radio, me = self._radio, self._peers.device
        if device not in self._receptions_at:
            link = copy(radio.link_channels[device])
            link.delivery = self._peers.neighbours[device].delivery_there
            self._receptions_at[device] = Receptions(
                {me: link}, radio.tables, seed=radio.seed, receiver=device, num_rounds=radio.num_rounds
            )
        round_, slot = self._peers.inbox.round, self.grid.slot
        key = TransmissionKey(round_, me, slot, transmission.turn, transmission.attempt, sent.modulation)
        return self._receptions_at[device].of(key, transmission.frame_format.layout, self.grid.access).intact

    def _turn(self, turns: Mapping[int, int], device: int) -> int:
        """Return the turn of a link within its sender's slot; links share a slot that has a single turn."""
        return turns[device] if self.grid.access.data_turns > 1 else 0
