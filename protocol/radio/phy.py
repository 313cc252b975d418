"""Physical layers of real radios: the duration of a packet, and the probability of a bit error.

Legend: B bandwidth, snr received power over the noise in B (linear), SF spreading factor, Q the tail of the
normal distribution. The profiles in protocol/experiment/files/profiles/ name the sources.
"""

from math import ceil, comb, sqrt
from typing import NamedTuple

import numpy as np
import scipy

from protocol.arrays import Floats
from protocol.experiment.sections.phy import ofdm_code_rate
from protocol.experiment.sections.radio import Modulation, Radio

_OFDM_CARRIERS = 48
_OFDM_BITS: dict[Modulation, int] = {"bpsk": 1, "qpsk": 2, "qam16": 4, "qam64": 6}
_LONG_CHIRP_S = 0.016
"""Longer symbols carry two bits less, since the clocks of both ends drift apart."""

_SPECTRA: dict[float, tuple[int, int, tuple[int, ...]]] = {
    1 / 2: (
        1,
        10,
        (36, 0, 211, 0, 1404, 0, 11633, 0, 77433, 0, 502690, 0, 3322763, 0, 21292910, 0, 134365911),
    ),
    2 / 3: (2, 6, (3, 70, 285, 1276, 6160, 27128, 117019, 498860, 2103891, 8784123)),
    3 / 4: (3, 5, (42, 201, 1492, 10469, 62935, 379644, 2253373, 13073811, 75152755, 428005675)),
}
"""Convolutional code of 802.11 by rate: information bits per period, free distance, and the wrong bits of all
paths at this and the following distances."""
_PATHS = {
    1 / 2: (11, 0, 38, 0, 193, 0, 1331, 0, 7275, 0, 40406, 0, 234969, 0, 1337714, 0, 7594819),
    2 / 3: (1, 16, 48, 158, 642, 2435, 9174, 34701, 131533, 499312),
    3 / 4: (8, 31, 160, 892, 4512, 23297, 120976, 624304, 3229885, 16721329),
}
"""The number of these paths."""


class _Coding(NamedTuple):
    """Bits are sent in whole blocks of symbols."""

    symbol_samples: int
    """Duration of a symbol in units of 1 / B."""
    block_symbols: int
    block_bits: int
    extra_bits: int = 0
    """Bits of a packet besides its bytes; negative if some of these go with the preamble."""


def packet_s(radio: Radio, payload_bytes: int, modulation: Modulation) -> float:
    """Return the duration of one packet on the air, from its preamble to its last symbol."""
    phy, coding = radio.phy, _coding(radio, modulation)
    bits = 8 * (payload_bytes + phy.header_bytes) + coding.extra_bits
    symbols = phy.preamble_symbols + coding.block_symbols * max(0, ceil(bits / coding.block_bits))
    return symbols * coding.symbol_samples / radio.bandwidth_hz


def fragments_s(radio: Radio, num_bytes: int, modulation: Modulation) -> float:
    """Return the airtime of any number of bytes: as few packets as possible, each followed by a gap."""
    phy = radio.phy
    num_full, rest = divmod(num_bytes, phy.max_payload_bytes)
    full_s = num_full * (packet_s(radio, phy.max_payload_bytes, modulation) + phy.gap_s) if num_full else 0.0
    return full_s + (packet_s(radio, rest, modulation) + phy.gap_s if rest else 0.0)


def phy_bit_error_probability(radio: Radio, modulation: Modulation, snr: Floats) -> Floats:
    """Return the probability of a bit error after the decoder, for snr of any shape."""
    if snr.ndim == 1 and len(snr) > 1 and (snr == snr[0]).all():  # the many packets of a frame in one fade
        return phy_bit_error_probability(radio, modulation, snr[:1]).repeat(len(snr))
    match radio.phy.kind:
        case "oqpsk":
            ber = sum((-1) ** k * comb(16, k) / 30 * np.exp(20 * (1 / k - 1) * snr) for k in range(2, 17))
        case "gfsk":
            ber = _q(np.sqrt(snr))
        case "ofdm":
            is_soft = radio.senses_power if radio.phy.decoder == "auto" else radio.phy.decoder == "soft"
            ber = (_after_soft_viterbi if is_soft else _after_viterbi)(
                _uncoded(modulation, snr), _code_rate(radio)
            )
        case "chirp":
            # Elshabrawy and Robert, "Closed-form approximation of LoRa modulation BER performance", IEEE
            # Commun. Lett. 22(9), 2018.
            sf = radio.phy.spreading_factor
            ber = _q(np.sqrt(2 ** (sf + 1) * snr) - sqrt(1.386 * sf + 1.154)) / 2
        case "textbook":
            raise AssertionError("modulation.py has its errors")
    clipped: Floats = np.clip(ber, 0.0, 0.5)
    return clipped


def _coding(radio: Radio, modulation: Modulation) -> _Coding:
    match radio.phy.kind:
        case "oqpsk":
            return _Coding(symbol_samples=32, block_symbols=1, block_bits=4)
        case "gfsk":
            return _Coding(symbol_samples=1, block_symbols=1, block_bits=1)
        case "ofdm":  # 16 bits of service, and 6 that end the code
            bits = round(_OFDM_CARRIERS * _OFDM_BITS[modulation] * _code_rate(radio))
            return _Coding(symbol_samples=80, block_symbols=1, block_bits=bits, extra_bits=22)
        case "chirp":  # code rate 4/5, with an explicit header and a CRC-16
            sf = radio.phy.spreading_factor
            bits = sf - 2 * (2**sf / radio.bandwidth_hz > _LONG_CHIRP_S)
            return _Coding(symbol_samples=2**sf, block_symbols=5, block_bits=4 * bits, extra_bits=44 - 4 * sf)
        case "textbook":
            raise AssertionError("it has no packets of its own")


def _code_rate(radio: Radio) -> float:
    rate = ofdm_code_rate(radio.code_rate)
    assert rate is not None  # the section refuses others
    return rate


def _q(x: Floats) -> Floats:
    tail: Floats = scipy.special.erfc(x / sqrt(2)) / 2
    return tail


def _uncoded(modulation: Modulation, snr: Floats) -> Floats:
    """Return the bit-error probability before the decoder, from errors to the nearest points only."""
    if modulation == "bpsk":
        return _q(np.sqrt(2 * snr))
    bits = _OFDM_BITS[modulation]
    ber: Floats = 4 / bits * (1 - 2 ** (-bits / 2)) * _q(np.sqrt(3 * snr / (2**bits - 1)))
    return ber


def _after_soft_viterbi(ber: Floats, code_rate: float) -> Floats:
    """Return the union bound of error events per bit with soft decisions: sum_d a_d Q(sqrt(d) Q^-1(ber)).

    An event counts as one wrong bit, since all its errors fall into the same packet.
    """
    (period, free_distance, _), x = _SPECTRA[code_rate], -scipy.special.ndtri(ber)
    terms = [paths * _q(sqrt(d) * x) for d, paths in enumerate(_PATHS[code_rate], free_distance) if paths]
    bound: Floats = np.sum(terms, axis=0) / period
    return bound


def _after_viterbi(ber: Floats, code_rate: float) -> Floats:
    """Return the union bound of hard decisions, as in the NIST model of ns-3."""
    period, free_distance, wrong_bits = _SPECTRA[code_rate]
    d = np.sqrt(4 * ber * (1 - ber))
    bound: Floats = d**free_distance * np.polyval(np.array(wrong_bits[::-1], dtype=np.float64), d)
    return bound / (2 * period)
