"""Simulates one link: a device sends packets to another as in a run, and the results are counted.

This module has no model of its own: codec, channel, ARQ, airtime and energy are those of the devices. The
link is alone. So a device never waits for a slot, a retransmission follows its acknowledgement at once, and
all simulated time is airtime.
"""

from collections.abc import Callable
from dataclasses import dataclass

import numpy as np

from protocol.arrays import Bytes
from protocol.experiment.experiment import Experiment
from protocol.link.access.medium_access import Access, plan_access
from protocol.link.arq import Receiving, Sending
from protocol.link.bit_errors import Counts
from protocol.link.budgets.energy_ledger import Ledger
from protocol.link.channel import LinkChannel, TransmissionKey, apply_channel, frame_layout
from protocol.radio.hardware import hardware
from protocol.radio.packet_errors import PacketErrorTable
from protocol.random_streams import Purpose, stream
from protocol.wire.codecs.codec import (
    Layout,
    decode,
    encode,
    finite_packets,
    pack_selection,
    parse_selection,
)

SENDER, RECEIVER = 0, 1
FRAME_PACKETS = 128
"""Packets of a frame, unless the length of a fade or the size of a packet requires another number."""
_USUAL_FRAME_BYTES = 4 << 20
MAX_FRAME_BYTES = 64 << 20
"""Largest total size of the packets in one fade, since a fade lies within one frame."""


@dataclass(frozen=True)
class Bench:
    """A link to simulate: two devices whose radio has `snr = "given"`, and the number of packets to send."""

    experiment: Experiment
    packets: int
    distance_m: float | None = None
    """Distance between the antennas, if the mean SNR comes from a link budget; else None."""

    @property
    def frame_packets(self) -> int:
        """Packets of every frame but the last: whole fades, so that no attempt meets the same fade again."""
        packet_bytes = self.experiment.codec.packet_bytes
        usual = max(1, min(FRAME_PACKETS, _USUAL_FRAME_BYTES // packet_bytes))
        in_a_fade = self.experiment.radio.coherence_packets or 1
        return min(self.packets, -(-usual // in_a_fade) * in_a_fade)


@dataclass(frozen=True)
class Batch:
    """Frames of one size."""

    num_frames: int
    layout: Layout
    access: Access


@dataclass
class Counted:
    """Counters over all packets. Bits are those of packets after decoding, checksums included."""

    packets: int = 0
    packets_sent: int = 0
    """First attempts and retransmissions."""
    bits: int = 0
    """Bits of all packets sent."""
    bit_errors: int = 0
    """Flipped bits among `bits`."""
    lost_first_attempt: int = 0
    """Packets that failed their CRC at the first attempt."""
    lost: int = 0
    """Packets that failed their CRC at every attempt."""
    delivered_bits: int = 0
    """Bits of the numbers in the packets that arrived."""
    airtime_s: float = 0.0
    """Airtime of packets, headers, bitmaps and acknowledgements."""
    joules: float = 0.0
    """Energy for sending and receiving, at both ends."""


def batches(bench: Bench) -> list[Batch]:
    """Divide the packets into frames of one size, and a smaller frame for the rest."""
    num_frames, rest = divmod(bench.packets, bench.frame_packets)
    sizes = {bench.frame_packets: num_frames} | ({rest: 1} if rest else {})
    return [_batch(bench.experiment, number, num_packets) for num_packets, number in sizes.items()]


def _batch(experiment: Experiment, num_frames: int, num_packets: int) -> Batch:
    values_per_packet = frame_layout(experiment, 1).values_per_packet
    layout = frame_layout(experiment, num_packets * values_per_packet)
    return Batch(num_frames, layout, plan_access(experiment, layout, num_colours=2, max_degree=1))


def measure(
    bench: Bench, table: PacketErrorTable | None = None, *, tick: Callable[[int], None] = lambda packets: None
) -> Counted:
    """Send all packets and count the results.

    tick is called after each frame with the number of its packets.
    """
    counted, link, round_ = Counted(), _Link(bench.experiment, table), 0
    for batch in batches(bench):
        air = LinkChannel(
            bench.experiment,
            batch.access,
            pair=(SENDER, RECEIVER),
            mean_snrs_db=(bench.experiment.radio.snr_db, bench.experiment.radio.snr_db),
            places_m=((0.0, 0.0), (0.0, 0.0)),
        )
        payload = np.empty(batch.layout.payload_bytes, dtype=np.uint8)
        for _ in range(batch.num_frames):
            rng = stream(bench.experiment.seed, Purpose.LINK_BENCH, round_=round_)
            x = rng.standard_normal(batch.layout.num_values, dtype=np.float32)
            encode(x, batch.layout, payload, rng)
            link.send(payload, batch, air, round_, counted)
            tick(batch.layout.num_packets)
            round_ += 1
    for account in (link.sender.links[RECEIVER], link.receiver.links[SENDER]):
        counted.airtime_s += account.tx_air_s
        counted.joules += account.tx_j + account.rx_j
    return counted


class _Link:
    """Both ends of the link, each with a ledger of its airtime and energy."""

    def __init__(self, experiment: Experiment, table: PacketErrorTable | None) -> None:
        self._radio = experiment.radio
        self._seed = experiment.seed
        self._table = table
        self.sender = Ledger(hardware(experiment, SENDER))
        self.receiver = Ledger(hardware(experiment, RECEIVER))

    def send(self, payload: Bytes, batch: Batch, air: LinkChannel, round_: int, counted: Counted) -> None:
        """Send a frame, then retransmit its lost packets until all have arrived or no attempt is left."""
        layout, attempts = batch.layout, self._radio.attempts
        sending = Sending([RECEIVER], max_attempts=attempts, together=False)
        receiving = Receiving(layout.num_packets, max_attempts=attempts)
        packets: Counts | slice = slice(None)
        part, data, attempt, air_s = layout, payload, 0, 0.0
        while True:
            key = TransmissionKey(round_, SENDER, 0, 0, attempt, self._radio.modulation)
            reception = apply_channel(
                part,
                self._radio,
                air.snr(key, part),
                key,
                seed=self._seed,
                receiver=RECEIVER,
                table=self._table,
            )
            intact = reception.intact & finite_packets(decode(data, part), part)
            receiving.take(attempt, packets, intact, on_time=True)
            air_s += self._spend(batch, part, attempt)
            counted.packets_sent += part.num_packets
            counted.bits += part.num_bits
            counted.bit_errors += reception.bit_errors
            if attempt == 0:
                counted.lost_first_attempt += int(np.count_nonzero(~receiving.intact))
            sending.record_ack(RECEIVER, receiving.intact, final=receiving.complete, air_s=air_s)
            retransmissions = sending.retransmissions()
            if not retransmissions:
                break
            [again] = retransmissions
            selection = parse_selection(pack_selection(payload, layout, again.packets), layout)
            packets, part, data = selection.packets, selection.layout, selection.payload
            attempt = again.attempt
        numbers = int(layout.values_of_each()[receiving.intact].sum())
        counted.packets += layout.num_packets
        counted.lost += int(np.count_nonzero(~receiving.intact))
        counted.delivered_bits += 8 * layout.body_dtype.itemsize * numbers

    def _spend(self, batch: Batch, part: Layout, attempt: int) -> float:
        """Charge both ends for one attempt and its acknowledgement; return the airtime of the two."""
        access, bitmap_bits = batch.access, batch.layout.num_packets if attempt else 0
        data_s = access.frame_airtime_s(part, self._radio.modulation, side_bits=bitmap_bits)
        self.sender.transmit((RECEIVER,), data_s)
        self.receiver.receive(SENDER, data_s)
        # Without acknowledgements this airtime is 0.
        self.receiver.transmit((SENDER,), access.ack_turn_s)
        self.sender.receive(RECEIVER, access.ack_turn_s)
        return data_s + access.ack_turn_s
