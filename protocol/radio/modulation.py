"""Modulation: exact bit-error probabilities of Gray-mapped constellations, and the permitted modulations.

Legend: snr instantaneous Es/N0 (energy per symbol over noise density, linear), mean_snr its mean over fading,
ber bit-error probability.
"""
# See docs/decisions/radio.md#channel-capacity

from dataclasses import dataclass
from functools import cache
from math import log, log2, pi, sqrt

import numpy as np
import scipy

from protocol.arrays import Floats
from protocol.experiment.sections.radio import Modulation, Radio
from protocol.radio.phy import phy_bit_error_probability
from protocol.radio.shannon import in_outage
from protocol.theory.fading_distributions import Fading, laplace_transform

BITS_PER_SYMBOL: dict[Modulation, int] = {"bpsk": 1, "qpsk": 2, "qam16": 4, "qam64": 6, "qam256": 8}
"""The constellations, from the most robust to the fastest one."""
ROBUST: Modulation = "bpsk"
"""Modulation of headers, bitmaps and other side information."""


@dataclass(frozen=True)
class Constellation:
    """ber(snr) = sum_i weights[i] * erfc(sqrt(slopes[i] * snr)): exact for every Gray-mapped square QAM."""

    weights: tuple[float, ...]
    slopes: tuple[float, ...]


@cache
def constellation(modulation: Modulation) -> Constellation:
    """Expand the exact bit-error probability of a Gray-mapped constellation into erfc terms.

    M-QAM: Cho and Yoon, "On the general BER expression of one- and two-dimensional amplitude
    modulations", IEEE Trans. Commun. 50(7), 2002, eqs. 14 and 16, rewritten in Es/N0.
    BPSK: 0.5 erfc(sqrt(snr)).
    """
    if modulation == "bpsk":
        return Constellation((0.5,), (1.0,))
    order = 2 ** BITS_PER_SYMBOL[modulation]
    side = round(sqrt(order))
    num_bits = round(log2(side))
    weights = np.zeros(side)
    for k in range(1, num_bits + 1):
        for i in range(round((1 - 2.0**-k) * side)):
            sign = (-1) ** (i * 2 ** (k - 1) // side)
            weights[i] += sign * (2 ** (k - 1) - int(i * 2 ** (k - 1) / side + 0.5)) / (side * num_bits)
    kept = [i for i in range(side) if weights[i]]
    slopes = tuple((2 * i + 1) ** 2 * 3 / (2 * (order - 1)) for i in kept)
    return Constellation(tuple(float(weights[i]) for i in kept), slopes)


def bit_error_probability(modulation: Modulation, snr: Floats) -> Floats:
    """Return the bit-error probability over AWGN at instantaneous Es/N0 snr (linear), any shape."""
    terms = constellation(modulation)
    ber = np.zeros(np.shape(snr))
    for weight, slope in zip(terms.weights, terms.slopes, strict=True):
        ber += weight * scipy.special.erfc(np.sqrt(slope * snr))
    return np.minimum(np.maximum(ber, 0.0), 0.5)


def mean_bit_error_probability(modulation: Modulation, mean_snr: float, fading: Fading) -> float:
    """Return the bit-error probability averaged over fading at mean Es/N0 mean_snr (linear), by quadrature.

    Craig's form erfc(sqrt(x)) = (2 / pi) int_0^(pi/2) exp(-x / sin^2 t) dt turns the mean over g into the
    Laplace transform of its density (Simon and Alouini, "Digital Communication over Fading Channels", 2nd
    ed., section 8.2). The integrand is smooth: with 200 Gauss-Legendre nodes the relative error is below 2e-9
    wherever the value exceeds 1e-12, from -20 dB up.
    """
    terms = constellation(modulation)
    nodes, weights = _quadrature()
    inverse_sine2 = 1 / np.sin(nodes) ** 2
    return float(
        sum(
            weight * 2 / pi * np.dot(weights, laplace_transform(fading, slope * mean_snr * inverse_sine2))
            for weight, slope in zip(terms.weights, terms.slopes, strict=True)
        )
    )


@cache
def _quadrature() -> tuple[Floats, Floats]:
    nodes, weights = np.polynomial.legendre.leggauss(200)
    return (nodes + 1) * pi / 4, weights * pi / 4


def coded_snr(radio: Radio, snr: Floats) -> Floats:
    """Return the Es/N0 at which uncoded transmission has the error rate of the code at snr (both linear).

    A code of rate R spends 1 / R as much symbol energy on each information bit. Its coding gain G is its
    saving in Eb/N0 at equal error rate. So the equivalent is snr G / R (Proakis, "Digital Communications",
    4th ed., section 8.1).
    """
    return snr * (10 ** (radio.coding_gain_db / 10) / radio.code_rate)


def coded_bit_error_probability(radio: Radio, modulation: Modulation, snr: Floats) -> Floats:
    """Return the bit-error probability after the decoder at instantaneous Es/N0 snr (linear), any shape.

    It is that of uncoded transmission at the equivalent SNR, but at least that of the best possible code: b R
    bits per symbol arrive with a share p of wrong bits only if b R (1 - h(p)) <= log2(1 + snr), h being the
    binary entropy (MacKay, "Information Theory, Inference, and Learning Algorithms", section 10.1).
    A real radio has its own curve. The Shannon rate has no errors, except in outage, where bits are random.
    Links without an SNR have `radio.ber`. For a file of losses, as for a trace, plans use the SNRs at which
    these formulas give them.
    """
    if radio.snr == "none" and not radio.loss_file:
        return np.full_like(snr, radio.ber)
    if modulation == "shannon":
        return in_outage(radio, snr) / 2
    if radio.is_real:
        return phy_bit_error_probability(radio, modulation, snr)
    ber = bit_error_probability(modulation, coded_snr(radio, snr))
    if not radio.coding_gain_db:  # uncoded transmission and repetition codes never reach that limit
        return ber
    capacity_share = np.log2(1 + snr) / bit_rate_bps(radio, modulation, 1.0)
    return np.maximum(ber, np.interp(1 - capacity_share, *_binary_entropy()))


@cache
def _binary_entropy() -> tuple[Floats, Floats]:
    """Return h(p) in bits and p, both ascending from 0; linear interpolation overestimates p."""
    p = np.concatenate(([0.0], np.geomspace(1e-15, 0.5, 5000)))
    return (scipy.special.entr(p) + scipy.special.entr(1 - p)) / log(2), p


def bit_rate_bps(radio: Radio, modulation: Modulation, bandwidth_hz: float) -> float:
    """Return the information bits per second: bandwidth times bits per symbol times code rate."""
    if modulation == "shannon":
        return bandwidth_hz * radio.spectral_efficiency
    return bandwidth_hz * BITS_PER_SYMBOL[modulation] * radio.code_rate


def permitted(radio: Radio, slowest: Modulation = ROBUST) -> tuple[Modulation, ...]:
    """Return the modulations that frames may use, slowest first; slowest: the one that slots fit."""
    if radio.rate == "fixed" or not radio.has_constellation or radio.modulation == "shannon":
        return (radio.modulation,)
    most = BITS_PER_SYMBOL["qam64" if radio.is_real else "qam256"]
    return tuple(m for m, bits in BITS_PER_SYMBOL.items() if BITS_PER_SYMBOL[slowest] <= bits <= most)
