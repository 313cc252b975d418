"""Analog transmission: truncated channel inversion, superposition of signals, and receiver noise.

Receiver i, for d real numbers per fading block, two of them per complex symbol:

    y_i = sum_j h_ij b_ij s_j + z_i,    b_ij = sqrt(gamma_i) W_ij / h_ij  if g_ij >= g_th, else silent
    y_i / sqrt(gamma_i) = sum_j W_ij beta_ij s_j + n_i,    var(n_i) = nu_i^2 / d per real number
    nu_i^2 = max_j W_ij^2 ||s_j||^2 / SNR_ij,   SNR_ij = P g_ij / sigma_z^2 times the mean path gain

gamma_i is the largest scale at which every sender's power, averaged over the block, is at most P. Derived for
this project from the model of Yan and Li (arXiv 2308.06496); truncated inversion as in Goldsmith and Varaiya,
"Capacity of fading channels with channel side information", IEEE Trans. Inf. Theory 43(6), 1997.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import compress
from math import inf, nan, sqrt
from typing import NamedTuple

import numpy as np

from protocol.arrays import Float32s, Floats
from protocol.experiment.sections.radio import Analog
from protocol.theory.fading_distributions import Fading, equally_likely_gains

NO_PATH_SNR = 1e-20
"""A sender below this SNR has no path, and stays silent: inverting its channel would leave only noise."""
_TILE = 16_384
"""Numbers processed at a time, so that they stay in the cache; even, so that no symbol is split."""
_NOISE_LEVELS = 500
"""Number of noise levels for the mean over fading; with geometric spacing the error is below 0.1 %."""


@dataclass(frozen=True)
class Signal[Numbers]:
    """Contribution of one sender to a block: its numbers s_j, shape (d,), and their scale.

    `energy`: ||s_j||^2 from its header. `gain_error`: complex relative error of the channel inversion.
    """

    s: Numbers
    weight: float
    energy: float
    snr: float
    gain_error: complex = 0j

    @property
    def factor(self) -> complex:
        """Return the complex factor on its symbols."""
        return self.weight * (1 + self.gain_error)

    @property
    def is_finite(self) -> bool:
        """Whether power control can use its energy; that of a diverged model is not finite."""
        return 0 <= self.energy < inf


class Scaled[Numbers](NamedTuple):
    """The numbers of a sender, and the complex factor with which its symbols arrive."""

    s: Numbers
    factor: complex


@dataclass(frozen=True)
class Power:
    """Power control of a block: noise_energy nu^2 = E||n||^2 at the receiver, each sender's share of P."""

    noise_energy: float
    shares: tuple[float, ...]


def truncated_inversion[Numbers](
    signals: Sequence[Signal[Numbers]], gains: Sequence[float], config: Analog
) -> Power:
    """Decide which senders of a block transmit, and with which power; a silent one has the share NaN.

    gains: the power gain g of each sender's fade. Receivers and plans make no other decision about power.
    """
    sends = [
        one.is_finite and one.snr > NO_PATH_SNR and g >= config.gain_threshold
        for one, g in zip(signals, gains, strict=True)
    ]
    power = power_control(list(compress(signals, sends)))
    shares = iter(power.shares)
    return Power(power.noise_energy, tuple(next(shares) if one else nan for one in sends))


def power_control[Numbers](signals: Sequence[Signal[Numbers]]) -> Power:
    """Return the power control for senders that transmit at the same time.

    noise_energy = max_j W_j^2 ||s_j||^2 / SNR_j. The sender that attains the maximum has full power P; any
    other has the share (W_j^2 ||s_j||^2 / SNR_j) / noise_energy of P. If all senders are silent, all results
    are 0.
    """
    needs = [signal.weight**2 * signal.energy / signal.snr for signal in signals]
    most = max(needs, default=0.0)
    return Power(most, tuple(need / most if most else 0.0 for need in needs))


def mean_noise_energy(needs: Floats, fading: Fading, *, gain_threshold: float) -> float:
    """Return E[max_j a_j / g_j] over the active senders: the mean noise of `power_control` over fading.

    needs: a_j = W_j^2 ||s_j||^2 / SNR_j at mean SNRs, all above 0, shape (senders,). Gains g_j are
    independent; a sender below the threshold is silent. The mean is the integral of P(noise > level) over all
    levels; for one Rayleigh sender it is a E1(gain_threshold). If 1 / g has no mean (threshold 0), the result
    is that of 20,000 equally likely fades.
    """
    gains = equally_likely_gains(fading)
    silent = np.searchsorted(gains, gain_threshold) / len(gains)
    if silent == 1 or not len(needs):
        return 0.0
    levels = np.geomspace(
        needs.min() / gains[-1], needs.max() / max(gains[0], gain_threshold), _NOISE_LEVELS, dtype=np.float64
    )
    exceed = np.searchsorted(gains, needs[:, None] / levels, side="right") / len(gains) - silent
    largest_exceeds = 1 - np.prod(1 - exceed.clip(min=0), axis=0)
    return float(levels[0] * largest_exceeds[0] + np.trapezoid(largest_exceeds, levels))


def superpose_(out: Float32s, signals: Sequence[Signal[Float32s] | Scaled[Float32s]]) -> None:
    """Add the weighted signals to out, shape (d,), without noise.

    Numbers 2k and 2k + 1 are one complex symbol, which is multiplied by the factor. An odd last
    number is the real part of its own symbol.
    """
    scratch = np.empty(min(_TILE, len(out)), dtype=np.float32)
    for start in range(0, len(out), _TILE):
        heard = out[start : start + _TILE]
        part = scratch[: len(heard)]
        pairs = len(heard) // 2
        for signal in signals:
            s = signal.s[start : start + _TILE]
            factor = signal.factor
            np.multiply(s, np.float32(factor.real), out=part)
            heard += part
            if factor.imag:  # real arithmetic, since numpy's complex product rounds differently per processor
                turned = np.float32(factor.imag)
                heard[: 2 * pairs : 2] -= turned * s[1::2]
                heard[1::2] += turned * s[: 2 * pairs : 2]


def add_noise_(out: Float32s, noise_energy: float, rng: np.random.Generator) -> None:
    """Add white Gaussian noise of E||n||^2 = noise_energy to out, shape (d,)."""
    if not noise_energy:
        return
    std = np.float32(sqrt(noise_energy / len(out)))
    scratch = np.empty(min(_TILE, len(out)), dtype=np.float32)
    for start in range(0, len(out), _TILE):
        heard = out[start : start + _TILE]
        noise = scratch[: len(heard)]
        rng.standard_normal(dtype=np.float32, out=noise)
        noise *= std
        heard += noise


def energies(x: Float32s, block_values: int) -> Floats:
    """Return ||x||^2 of each block of block_values numbers, shape (num_blocks,); the last may be shorter."""
    whole = len(x) // block_values * block_values
    rows = x[:whole].reshape(-1, block_values)
    found = np.einsum("ij,ij->i", rows, rows, dtype=np.float64)
    rest = x[whole:]
    return np.append(found, np.einsum("i,i->", rest, rest, dtype=np.float64)) if len(rest) else found
