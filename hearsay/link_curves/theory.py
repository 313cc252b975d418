"""Theoretical results for a simulated link, and how far a measurement may deviate from them.

Legend: g power gain of a fade (mean 1); ber(g) and loss(g) the probabilities that a bit flips and that a
packet fails its CRC, given the fade; n the largest number of attempts. Means are taken over 20,000 equally
likely g.
"""

from dataclasses import dataclass
from math import inf

import numpy as np
from scipy.special import betaincinv

from hearsay.link_curves.bench import Batch, Bench, batches
from protocol.arrays import Floats
from protocol.experiment.sections.radio import Radio
from protocol.radio.link_budget import loss_after_attempts, mean_attempts, packet_loss_probability
from protocol.radio.modulation import coded_bit_error_probability, coded_snr, mean_bit_error_probability
from protocol.radio.packet_errors import PacketErrorTable
from protocol.theory.fading_distributions import equally_likely_gains

CONFIDENCE = 0.99


@dataclass(frozen=True)
class Expected:
    """Expected results of a simulated link; None if there is no closed form.

    An `effect` is the design effect of a measured share: its variance divided by that for independent trials.
    It is None if neighbouring fades are correlated.
    """

    ber: float | None
    per: float
    per_after_arq: float | None
    attempts_mean: float | None
    airtime_s: float | None
    delivered_bits: float | None
    ber_effect: float | None
    per_effect: float | None
    per_after_arq_effect: float | None


def expect(bench: Bench, table: PacketErrorTable | None = None) -> Expected:
    """Calculate the expected results of a simulated link.

    Packet loss: E[loss(g)]. After ARQ: (E loss)^n if every attempt meets an independent fade, E[loss^n] if
    all meet the same one. Attempts: the sum of this loss after 0 to n - 1 attempts. Bit errors: E[ber]; or
    E[ber a] / E[a] with a(g) = 1 + loss + ... + loss^(n - 1), if retransmissions meet the same fade as the
    first attempt.
    """
    radio = bench.experiment.radio
    full, *_ = frames = batches(bench)
    snr = 10 ** (radio.snr_db / 10) * equally_likely_gains(radio.fade)
    packet_bits = int(full.layout.packet_bits[0])
    loss = packet_loss_probability(radio, radio.modulation, snr, packet_bits, table)
    ber = None
    if table is None:
        ber = _with_bursts(radio, coded_bit_error_probability(radio, radio.modulation, snr))
    fresh = _fresh(bench)
    after = attempts_mean = None
    if fresh is not None:
        after = loss_after_attempts(loss, radio.attempts, fresh=fresh)
        attempts_mean = mean_attempts(loss, radio.attempts, fresh=fresh)
    value_bits = 8 * full.layout.body_dtype.itemsize * full.layout.values_per_packet
    return Expected(
        ber=_mean_ber(radio, ber, loss, fresh),
        per=float(np.mean(loss)),
        per_after_arq=after,
        attempts_mean=attempts_mean,
        airtime_s=_airtime_s(bench, frames, loss, fresh),
        delivered_bits=None if after is None else bench.packets * value_bits * (1 - after),
        # Bits of retransmissions count, too: if their fade is the same, more bits depend on one fade.
        ber_effect=None
        if ber is None
        else _effect(bench, _spread(ber), packet_bits * (1 if fresh else radio.attempts)),
        per_effect=_effect(bench, _spread(loss)),
        per_after_arq_effect=_effect(bench, _spread_after(loss, radio.attempts, fresh)),
    )


def interval(count: int, total: int, effect: float | None) -> tuple[float, float] | None:
    """Return the 99 % interval of the share count / total; None without an effect.

    This is the exact interval of Clopper and Pearson for the number of independent trials that has the same
    variance (Korn and Graubard, "Confidence intervals for proportions with small expected number of positive
    counts estimated from survey data", Survey Methodology 24(2), 1998).
    """
    if effect is None:
        return None
    trials, hits = total / effect, count / effect
    tail = (1 - CONFIDENCE) / 2
    low = float(betaincinv(hits, trials - hits + 1, tail)) if count else 0.0
    high = float(betaincinv(hits + 1, trials - hits, 1 - tail)) if count < total else 1.0
    return low, high


def _fresh(bench: Bench) -> bool | None:
    """Return whether every attempt meets an independent fade (True) or all meet the same one (False).

    Returns None if neither holds. Frames hold whole fades, and retransmissions follow their frame. (In the
    last frame, packets that do not fill a fade may meet the same one again.)
    """
    radio = bench.experiment.radio
    if radio.attempts == 1 or radio.fading == "none":
        return True
    if not radio.coherence_packets or radio.doppler_hz == 0:
        return False
    if radio.doppler_hz < inf or radio.coherence_packets > bench.frame_packets:
        return None
    return True


def _with_bursts(radio: Radio, ber: Floats) -> Floats:
    """Return the bit-error probability given the fade, averaged over packets in bursts and outside them."""
    if not radio.burst_packets:
        return ber
    return (1 - radio.burst_share) * ber + radio.burst_share * np.maximum(ber, radio.burst_ber)


def _mean_ber(radio: Radio, ber: Floats | None, loss: Floats, fresh: bool | None) -> float | None:
    if ber is None or fresh is None:
        return None
    if not fresh:
        attempts = sum((loss**k for k in range(1, radio.attempts)), np.ones_like(loss))
        return float(np.mean(ber * attempts) / np.mean(attempts))
    if radio.burst_packets or radio.coding_gain_db or radio.is_real or radio.modulation == "shannon":
        return float(np.mean(ber))
    mean_snr = coded_snr(radio, np.array(10 ** (radio.snr_db / 10)))
    return mean_bit_error_probability(radio.modulation, float(mean_snr), radio.fade)


def _airtime_s(bench: Bench, frames: list[Batch], loss: Floats, fresh: bool | None) -> float | None:
    """Return the expected airtime: that of packets for every transmission, the rest once per attempt.

    A frame of p packets that are lost independently needs attempt k + 1 with probability 1 - (1 - loss^k)^p,
    where loss^k is (E loss)^k if every attempt meets an independent fade.
    """
    radio = bench.experiment.radio
    independent = radio.fading == "none" or radio.coherence_packets < 2
    if fresh is None or (radio.attempts > 1 and (radio.burst_packets or not independent)):
        return None
    attempts_mean = mean_attempts(loss, radio.attempts, fresh=fresh)
    given = np.mean(loss, keepdims=True) if fresh else loss
    airtime_s = 0.0
    for batch in frames:
        layout, access = batch.layout, batch.access
        per_frame_s = attempts_mean * access.payload_airtime_s(layout, radio.modulation)
        per_frame_s += access.side_airtime_s(0) + access.ack_turn_s
        with np.errstate(divide="ignore"):  # log(0) if loss is certain
            again = sum(
                float(np.mean(-np.expm1(layout.num_packets * np.log1p(-(given**k)))))
                for k in range(1, radio.attempts)
            )
        per_frame_s += again * (access.side_airtime_s(layout.num_packets) + access.ack_turn_s)
        airtime_s += batch.num_frames * per_frame_s
    return airtime_s


def _spread(share: Floats) -> tuple[float, float]:
    """Return mean and variance over the fades."""
    return float(np.mean(share)), float(np.var(share))


def _spread_after(loss: Floats, attempts: int, fresh: bool | None) -> tuple[float, float]:
    """Return mean and variance of the loss after all attempts, for packets that share every fade."""
    if not fresh:
        return _spread(loss**attempts)
    mean = float(np.mean(loss)) ** attempts
    return mean, float(np.mean(loss**2)) ** attempts - mean**2


def _effect(bench: Bench, spread: tuple[float, float], per_packet: int = 1) -> float | None:
    """Return the design effect of trials that share a fade: 1 + (m - 1) rho (Kish, "Survey Sampling", 1965).

    m trials share a fade, and rho = variance / (mean (1 - mean)). spread: mean and variance over the fades of
    the probability of an event; per_packet: trials in a packet. Packets in the same burst count as fully
    correlated.
    """
    radio = bench.experiment.radio
    mean, variance = spread
    if not 0 < mean < 1:
        return 1.0
    packets, rho = 1, variance / (mean * (1 - mean))
    if radio.fading != "none":
        if radio.doppler_hz < inf:
            return None
        whole_rounds = bench.frame_packets * radio.coherence_rounds
        packets = min(radio.coherence_packets, bench.frame_packets) or whole_rounds
    if radio.burst_packets:  # a random packet lies in a burst of 2 L - 1 on average, L the mean length
        packets, rho = max(packets, min(round(2 * radio.burst_packets), bench.frame_packets)), 1.0
    return 1 + (packets * per_packet - 1) * rho
