"""Simulated channel between two devices: fades, SNR and packet errors of each transmission.

All of it is a pure function of seed, round, attempt and pair. So both ends compute the same fades and the
same bit errors, wherever they run and in whatever order frames arrive.
"""
# See docs/decisions/radio.md#the-receiver-simulates-the-channel

from dataclasses import replace
from math import ceil, dist, isinf, log10
from pkgutil import resolve_name
from typing import NamedTuple

import numpy as np

from protocol.arrays import Floats, Int64s
from protocol.errors import BadInput
from protocol.experiment.base.codec_specs import codec_spec
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.checks.compression import has_compressed_tree
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.radio import MAX_ATTEMPTS, Modulation, Radio
from protocol.experiment.sized import message_size
from protocol.link.access.medium_access import Access
from protocol.link.access.rhythm import planned_compute_s
from protocol.link.bit_errors import Reception, apply_errors, receive
from protocol.link.buckets import uses_buckets
from protocol.radio.bursts import burst_mask
from protocol.radio.custom_path_loss import LinkInRound
from protocol.radio.delivery import Delivery
from protocol.radio.fading import BlockFading, ClarkeFading
from protocol.radio.hardware import hardware
from protocol.radio.link_budget import mean_snr_db, packet_loss_probability, shadowing_db
from protocol.radio.mobility import Point, Walk
from protocol.radio.modulation import ROBUST, coded_bit_error_probability
from protocol.radio.packet_errors import PacketErrorTable, packet_loss, residual_ber, table_in_use
from protocol.random_streams import Purpose, link_stream, stream
from protocol.theory.fading_distributions import Complexes, fades_of
from protocol.topology.places import Places, lag_rounds, mean_snrs_vary
from protocol.wire.codecs.codec import MAX_PAYLOAD_BYTES, Chunk, Layout
from protocol.wire.codecs.split import SplitLayout

_FIRST_BLOCK = np.zeros(1, dtype=np.int64)
_ROUNDING = 1e-9
"""Tolerance as a share of a coherence block: a packet that starts this close before a block belongs to it."""


def distorts_values(experiment: Experiment) -> bool:
    """Say whether values can arrive changed: by rounding, by analog noise or by accepted bit errors."""
    radio = experiment.radio
    accepts = radio.kind == "digital" and radio.bad_packets == "accept"
    chooses_bits = is_custom(experiment.policy.kind) and not experiment.has_step_policy
    is_rounded = experiment.codec.kind != "float32" or chooses_bits
    return is_rounded or radio.kind == "analog" or accepts


def frame_layout(experiment: Experiment, num_values: int, num_statistics: int = 0) -> Layout:
    """Return the layout of a frame for num_values values; some methods send more numbers than that.

    The last num_statistics of them are running statistics. If values can arrive changed, these have float32
    packets of their own. The gossip that replaces a compressed tree has float32, since it lacks memories.
    In gossip, a custom method may have declared another size.
    """
    if (size := message_size(experiment)) and experiment.aggregation.kind != "server":
        num_values, num_statistics = size, 0
    kind = "float32" if has_compressed_tree(experiment) else experiment.codec.kind
    layout = _layout(experiment, kind, num_values, num_statistics)
    if layout.payload_bytes >= MAX_PAYLOAD_BYTES and not uses_buckets(experiment):
        raise BadInput(
            f"model: {num_values:,} parameters need a frame of {layout.payload_bytes:,} bytes, which must be "
            f'below {MAX_PAYLOAD_BYTES:,}; use buckets, as with radio.kind = "ideal" and method = "dpsgd" '
            "(`hearsay docs gpus`), or a smaller model or codec.kind"
        )
    return layout


def tree_chunks(experiment: Experiment, layout: Layout) -> tuple[Chunk, ...]:
    """Return the chunks that pass along a tree; layout: from `frame_layout`."""
    if has_compressed_tree(experiment):
        layout = _layout(experiment, experiment.codec.kind, layout.num_values, layout.num_exact)
    return layout.cut(min(experiment.aggregation.chunks, layout.num_values))


def _layout(experiment: Experiment, kind: str, num_values: int, num_statistics: int) -> Layout:
    if not (num_statistics and distorts_values(experiment)):
        return _coded_layout(experiment, kind, num_values)
    coded = _coded_layout(experiment, kind, num_values - num_statistics)
    exact = Layout("float32", num_statistics, experiment.codec.packet_bytes, coded.checked)
    return SplitLayout.of(coded, _with_scalars(exact, experiment))


def _coded_layout(experiment: Experiment, kind: str, num_values: int) -> Layout:
    """Return the layout of values in a number format; packets of a digital radio or refresh have a CRC."""
    codec, radio = experiment.codec, experiment.radio
    checked = radio.kind == "digital" or radio.refresh is not None
    num_values *= experiment.aggregation.method_spec.num_vectors
    spec = codec_spec(kind)
    layout_class: type[Layout] = resolve_name(spec.layout)
    packet_bytes = codec.packet_bytes
    if radio.is_real and packet_bytes >= radio.phy.max_payload_bytes:  # it sends a block in fragments
        packet_bytes = max(packet_bytes, layout_class.least_packet_bytes(codec.bits, checked=checked))
    settings = {name: getattr(codec, name) for name in spec.settings}
    layout = layout_class(kind, num_values, packet_bytes, checked, codec.options, **settings)
    return _with_scalars(layout, experiment)


def _with_scalars(layout: Layout, experiment: Experiment) -> Layout:
    """Return the layout with room for the scalars that the method appends to each packet."""
    layout = replace(layout, scalars_per_packet=experiment.aggregation.method_spec.scalars_per_packet)
    num_packets = -(-layout.num_values // (layout.values_per_packet - layout.num_scalar_places))
    return replace(layout, num_values=layout.num_values + num_packets * layout.num_scalar_places)


class TransmissionKey(NamedTuple):
    """Identifies one transmission, so that both ends draw the same fades and bit errors for it."""

    round: int
    sender: int
    slot: int
    turn: int
    attempt: int = 0
    modulation: Modulation = ROBUST
    part: int = 0


class LinkChannel:
    """Channel between two neighbours, which both ends compute alike without exchanging messages.

    Fades and shadowing are the same in both directions; transmit powers may differ. Pairs of values are in
    the order of `pair`. mean_snrs_db: mean SNR of each device's signal at the other device.
    """

    def __init__(
        self,
        experiment: Experiment,
        access: Access,
        *,
        pair: tuple[int, int],
        mean_snrs_db: tuple[float, float],
        places_m: tuple[Point, Point],
        delivery: Delivery | None = None,
        places: Places | None = None,
    ) -> None:
        """places: those of all devices, if a changing graph, a trace or a custom path loss needs them."""
        self._places, self._pair = places, list(pair)
        self.delivery = delivery
        """Measured share of the second device's packets that reach the first; it replaces all models."""
        self._experiment = experiment
        self._access = access
        self._mean_snrs_db = dict(zip(pair, mean_snrs_db, strict=True))
        radio = experiment.radio
        self._shadowing_db = shadowing_db(radio, seed=experiment.seed, pair=pair)
        self._tx_powers_dbm = {device: hardware(experiment, device).tx_power_dbm for device in pair}
        self._block_s = radio.coherence_packets * access.packet_s
        """Duration of a fade [s]; 0 if it lasts for whole rounds, as on an ideal channel, which takes no
        time."""
        self._num_blocks = 1 + ceil(exchanges_s(experiment, access) / self._block_s) if self._block_s else 1
        """Coherence blocks per round."""
        self._is_flat = not self._block_s or radio.fade.kind == "none"
        """Whether all packets of a round have the same gain."""
        self._fading: BlockFading | ClarkeFading
        if isinf(radio.doppler_hz):
            self._fading = BlockFading(
                radio.fade, seed=experiment.seed, pair=pair, blocks_per_round=self._num_blocks
            )
        else:
            self._fading = ClarkeFading(
                radio.fade,
                link_stream(experiment.seed, Purpose.FADING, *pair),
                doppler_hz=radio.doppler_hz,
                round_s=radio.coherence_rounds * planned_round_s(experiment, access),
                block_s=self._block_s,
            )
        self.is_moving = mean_snrs_vary(experiment) and radio.snr == "geometry"
        """Whether the mean SNR varies; then a round that is earlier than the last one may be slow."""
        self.is_steady = not (self.is_moving or experiment.links_change)
        """Whether the next rounds use this link, too, with the same mean SNR."""
        area_m, lag = experiment.graph.area_m, lag_rounds(experiment)
        self._walks = [
            Walk(experiment.mobility, area_m, place_m, seed=experiment.seed, device=device, lag_rounds=lag)
            for device, place_m in zip(pair, places_m, strict=True)
            if places is None
        ]

    def mean_snr_db(self, round_: int, sender: int) -> float:
        """Return the mean Es/N0 [dB] of one end's signal over fading, at the positions of this round."""
        if not self.is_moving:
            return self._mean_snrs_db[sender]
        link = None
        if self._places:
            receiver = sum(self._pair) - sender
            link = LinkInRound.of(self._experiment, round_, sender, receiver, self._places.points_m(round_))
        return mean_snr_db(
            link.distance_m if link else dist(*(walk.place_m(round_) for walk in self._walks)),
            self._experiment.radio,
            self._access.bandwidth_hz,
            tx_power_dbm=self._tx_powers_dbm[sender],
            shadowing_db=self._shadowing_db,
            link=link,
        )

    def round_snr_db(self, round_: int, sender: int) -> float:
        """Return the Es/N0 [dB] of one end's signal, averaged over all fades of a round."""
        gains = self._gains(round_, np.arange(self._num_blocks))
        return self.mean_snr_db(round_, sender) + 10 * log10(float(gains.mean()))

    def snr(self, transmission: TransmissionKey, layout: Layout, access: Access | None = None) -> Floats:
        """Return the instantaneous Es/N0 (linear) of each packet of a transmission, shape (num_packets,)."""
        mean_snr_db = self.mean_snr_db(transmission.round, transmission.sender)
        return 10 ** (mean_snr_db / 10) * self.gains(transmission, layout, access)

    def compact_snr(
        self, transmission: TransmissionKey, layout: Layout, access: Access | None = None
    ) -> Floats:
        """Return `snr`, but with the shape (1,) if all packets have the same, which saves work for each."""
        if not self._is_flat:
            return self.snr(transmission, layout, access)
        mean_snr_db = self.mean_snr_db(transmission.round, transmission.sender)
        return 10 ** (mean_snr_db / 10) * self._gains(transmission.round, _FIRST_BLOCK)

    def gains(self, transmission: TransmissionKey, layout: Layout, access: Access | None = None) -> Floats:
        """Return the power gain of each packet: that of the coherence block in which its airtime begins.

        access: slot timing of the transmission, if it differs from that of this link.
        """
        access = access or self._access
        packets_s = access.each_airtime_s(layout, transmission.modulation)
        starts_s = _offset_s(transmission, access) + np.cumsum(packets_s) - packets_s
        return self._gains(transmission.round, self._blocks_at(starts_s))

    def block_gains(self, transmission: TransmissionKey, num_blocks: int) -> Floats:
        """Return the power gain of each fading block of an analog frame, shape (num_blocks,)."""
        return self._gains(transmission.round, self._analog_blocks(transmission, num_blocks))

    def block_fades(self, transmission: TransmissionKey, num_blocks: int) -> Complexes:
        """Return the complex fades whose power gains `block_gains` returns."""
        radio = self._experiment.radio
        blocks = self._analog_blocks(transmission, num_blocks)
        return fades_of(radio.fade, self._fading.waves(transmission.round // radio.coherence_rounds, blocks))

    def _analog_blocks(self, transmission: TransmissionKey, num_blocks: int) -> Int64s:
        first = self._blocks_at(np.array([_offset_s(transmission, self._access.uplink or self._access)]))
        return first + np.arange(num_blocks)

    def _blocks_at(self, offsets_s: Floats) -> Int64s:
        """Return the coherence block of each moment, given in seconds after the first superframe."""
        if not self._block_s:
            return np.zeros(len(offsets_s), dtype=np.int64)
        return (offsets_s / self._block_s + _ROUNDING).astype(np.int64)

    def _gains(self, round_: int, blocks: Int64s) -> Floats:
        return self._fading.gains(round_ // self._experiment.radio.coherence_rounds, blocks)


def _offset_s(transmission: TransmissionKey, access: Access) -> float:
    return access.offset_s(
        transmission.slot, transmission.turn, attempt=transmission.attempt, part=transmission.part
    )


def planned_round_s(experiment: Experiment, access: Access) -> float:
    """Return the simulated seconds of a round that needs all attempts: computing, then superframes."""
    round_s = planned_compute_s(experiment) + exchanges_s(experiment, access)
    if experiment.radio.duty_cycle == 1 or not access.num_slots:
        return round_s
    return max(round_s, exchanges_s(experiment, access) * access.rhythm.period_s / access.superframe_s)


def exchanges_s(experiment: Experiment, access: Access) -> float:
    """Return the simulated seconds of all exchanges of a round that needs all attempts."""
    return experiment.aggregation.gossip_steps * experiment.radio.attempts * access.attempt_s


def apply_channel(
    layout: Layout,
    radio: Radio,
    snr: Floats,
    transmission: TransmissionKey,
    *,
    seed: int,
    receiver: int,
    table: PacketErrorTable | None = None,
) -> Reception:
    """Simulate the channel for packets with Es/N0 snr, and return which are intact.

    snr has the shape (num_packets,), or (1,) if it is the same for all.
    """
    rng, keep = (
        _receiver_stream(Purpose.BIT_ERRORS, transmission, seed, receiver),
        radio.bad_packets == "accept",
    )
    table = table_in_use(radio, table)
    if table is None:
        ber = coded_bit_error_probability(radio, transmission.modulation, snr)
    else:
        snr_db = 10 * np.log10(snr)
        unit = radio.loss_unit if radio.snr == "none" else "packet"
        bad = _draw_for_losses(layout, unit, rng) < packet_loss(table, snr_db)
        ber = np.where(bad, residual_ber(table, snr_db), 0.0)
    if radio.burst_packets:
        bursts = _receiver_stream(Purpose.BURSTS, transmission, seed, receiver)
        in_burst = burst_mask(radio, layout.num_packets, bursts)
        ber = np.where(in_burst, np.maximum(ber, radio.burst_ber), ber)
    # Placing thousands of errors would take long.
    if transmission.modulation == "shannon" and table is None and not keep:
        counts = rng.binomial(layout.packet_bits, ber)
        return Reception(counts == 0, int(counts.sum()))
    if table is None:
        return receive(layout, ber, rng, keep=keep)
    if table.residual_ber is None:  # only the bit errors of bursts are known
        counts = rng.binomial(layout.packet_bits, ber)
        return Reception(~bad & (counts == 0), int(counts.sum()))
    # Where decoding failed, at least one bit is wrong.
    counts = np.maximum(rng.binomial(layout.packet_bits, ber), bad)
    return apply_errors(layout, counts, rng, keep=keep)


def replay_channel(
    layout: Layout, radio: Radio, ratio: float, transmission: TransmissionKey, *, seed: int, receiver: int
) -> Reception:
    """Let packets arrive with a measured or given probability, which does not tell of single bits."""
    rng = _receiver_stream(Purpose.BIT_ERRORS, transmission, seed, receiver)
    return Reception(_draw_for_losses(layout, radio.loss_unit, rng) < ratio, 0)


def _draw_for_losses(layout: Layout, loss_unit: str, rng: np.random.Generator) -> Floats:
    """Return a uniform number for each packet; the same for all if a message is lost as a whole."""
    if loss_unit == "message":
        return np.full(layout.num_packets, rng.random())
    return rng.random(layout.num_packets)


def _receiver_stream(
    purpose: Purpose, transmission: TransmissionKey, seed: int, receiver: int
) -> np.random.Generator:
    """Return the random generator of one transmission at one receiver."""
    return stream(
        seed,
        purpose,
        round_=transmission.round,
        attempt=transmission.part * MAX_ATTEMPTS + transmission.attempt,
        a=transmission.sender,
        b=receiver,
    )


def meets_target(
    radio: Radio, modulation: Modulation, snr: Floats, packet_bits: int, table: PacketErrorTable | None = None
) -> bool:
    """Return whether the expected loss of packets with Es/N0 snr (linear) is at most the target."""
    loss = packet_loss_probability(radio, modulation, snr, packet_bits, table)
    return float(np.mean(loss)) <= radio.target_packet_loss
