"""The result for one link: its settings, the measured values, and the values expected by theory."""

from collections.abc import Callable

from coordinator.results.models import Strict
from hearsay.link_curves.bench import SENDER, Bench, Counted, measure
from hearsay.link_curves.theory import Expected, expect, interval
from protocol.components.loader import called_by_coordinator, short
from protocol.experiment.sections.radio import Radio
from protocol.radio.hardware import hardware
from protocol.radio.packet_errors import PacketErrorTable
from protocol.theory.fading_distributions import Fading


class LinkPoint(Strict):
    """Settings and results of one link. Fields in `_theory` are None if theory has no closed form.

    `_low` and `_high` are the ends of 99 % intervals; None if neighbouring fades are correlated.
    """

    modulation: str
    fading: str
    """As in `--fading`."""
    snr_db: float
    """Es/N0, mean over the fading."""
    distance_m: float | None
    packet_bytes: int
    packets: int
    frame_packets: int
    """Packets of a frame. Each frame has one header, and one acknowledgement per attempt."""
    coherence_packets: int
    arq: str
    max_attempts: int
    tx_power_dbm: float
    bandwidth_hz: float
    code_rate: float
    coding_gain_db: float
    seed: int

    packets_sent: int
    """First attempts and retransmissions."""
    bits: int
    """Bits of all packets sent, checksums included."""
    bit_errors: int
    """Flipped bits among `bits`."""
    ber: float
    """bit_errors / bits."""
    ber_low: float | None
    ber_high: float | None
    ber_theory: float | None
    per: float
    """Share of packets that failed their CRC at the first attempt."""
    per_low: float | None
    per_high: float | None
    per_theory: float
    per_after_arq: float
    """Share of packets that failed their CRC at every attempt."""
    per_after_arq_low: float | None
    per_after_arq_high: float | None
    per_after_arq_theory: float | None
    attempts_mean: float
    """packets_sent / packets."""
    attempts_mean_theory: float | None
    delivered_bits: int
    """Bits of the numbers in the packets that arrived."""
    airtime_s: float
    """Simulated airtime of packets, headers, bitmaps and acknowledgements."""
    airtime_s_theory: float | None
    goodput_bps: float
    """delivered_bits / airtime_s."""
    goodput_bps_theory: float | None
    joules: float
    """Energy for sending and receiving at both ends, acknowledgements included."""
    joules_per_bit: float | None
    """joules / delivered_bits; None if no packet arrived."""
    joules_per_bit_theory: float | None


def measure_point(
    bench: Bench, table: PacketErrorTable | None = None, *, tick: Callable[[int], None] = lambda packets: None
) -> LinkPoint:
    """Simulate a link and compare the results with theory.

    tick is called after each frame with the number of its packets.
    """
    with called_by_coordinator(bench.experiment.folder):
        return _compare(bench, measure(bench, table, tick=tick), expect(bench, table))


def _compare(bench: Bench, counted: Counted, expected: Expected) -> LinkPoint:
    radio, own = bench.experiment.radio, hardware(bench.experiment, SENDER)
    nowhere = (None, None)
    ber_low, ber_high = interval(counted.bit_errors, counted.bits, expected.ber_effect) or nowhere
    per_low, per_high = interval(counted.lost_first_attempt, counted.packets, expected.per_effect) or nowhere
    after_low, after_high = interval(counted.lost, counted.packets, expected.per_after_arq_effect) or nowhere
    goodput_theory = joules_per_bit_theory = None
    if expected.airtime_s is not None and expected.delivered_bits is not None:
        goodput_theory = expected.delivered_bits / expected.airtime_s
        # At any time one end sends and the other receives, and both have the same hardware.
        joules = (own.tx_power_w + own.rx_power_w) * expected.airtime_s
        joules_per_bit_theory = joules / expected.delivered_bits if expected.delivered_bits else None
    return LinkPoint(
        modulation=modulation_text(radio),
        fading=fading_text(radio.fade),
        snr_db=radio.snr_db,
        distance_m=bench.distance_m,
        packet_bytes=bench.experiment.codec.packet_bytes,
        packets=counted.packets,
        frame_packets=bench.frame_packets,
        coherence_packets=radio.coherence_packets,
        arq=radio.arq,
        max_attempts=radio.attempts,
        tx_power_dbm=own.tx_power_dbm,
        bandwidth_hz=radio.bandwidth_hz,
        code_rate=radio.code_rate,
        coding_gain_db=radio.coding_gain_db,
        seed=bench.experiment.seed,
        packets_sent=counted.packets_sent,
        bits=counted.bits,
        bit_errors=counted.bit_errors,
        ber=counted.bit_errors / counted.bits,
        ber_low=ber_low,
        ber_high=ber_high,
        ber_theory=expected.ber,
        per=counted.lost_first_attempt / counted.packets,
        per_low=per_low,
        per_high=per_high,
        per_theory=expected.per,
        per_after_arq=counted.lost / counted.packets,
        per_after_arq_low=after_low,
        per_after_arq_high=after_high,
        per_after_arq_theory=expected.per_after_arq,
        attempts_mean=counted.packets_sent / counted.packets,
        attempts_mean_theory=expected.attempts_mean,
        delivered_bits=counted.delivered_bits,
        airtime_s=counted.airtime_s,
        airtime_s_theory=expected.airtime_s,
        goodput_bps=counted.delivered_bits / counted.airtime_s,
        goodput_bps_theory=goodput_theory,
        joules=counted.joules,
        joules_per_bit=counted.joules / counted.delivered_bits if counted.delivered_bits else None,
        joules_per_bit_theory=joules_per_bit_theory,
    )


def modulation_text(radio: Radio) -> str:
    """Name the modulation; a real radio has its own."""
    if not radio.is_real:
        return radio.modulation
    more = {"ofdm": f" {radio.modulation}", "chirp": f" SF{radio.phy.spreading_factor}"}
    return radio.phy.kind + more.get(radio.phy.kind, "")


def fading_text(fading: Fading) -> str:
    """Format a kind of fading as `--fading` accepts it."""
    kind = short(fading.kind)
    return f"{kind}:{fading.shape:g}" if kind in ("rician", "nakagami") else kind
