"""Distribution of fades: the power gain g of a link, with mean 1.

Each link has one complex Gaussian process, the scattered waves s ~ CN(0, 1), from which every kind of fading
is derived:

    rayleigh   g = |s|^2                                            Exp(1)
    rician     g = |sqrt(K / (K + 1)) + sqrt(1 / (K + 1)) s|^2       K: direct over scattered power
    nakagami   g = Q^-1(m, exp(-|s|^2)) / m                          Gamma(m, 1 / m)
    none       g = 1
    own        g = F^-1(1 - exp(-|s|^2))                            F: distribution function

Q is the regularised upper incomplete gamma function. exp(-|s|^2) is uniform, so the marginal distribution of
Nakagami and own fading is exact, and their fades have the order of the Rayleigh fades (a translation
process).

The quantile function F^-1 of own fading is a function of the user. It is called once, for a table between
whose rows gains are interpolated.

Source: Simon and Alouini, "Digital Communication over Fading Channels", 2nd ed., section 2.2.
"""

import json
from functools import cache
from math import sqrt
from typing import Literal, NamedTuple, TypeAlias

import numpy as np
import numpy.typing as npt
import scipy

from protocol.arrays import Floats
from protocol.components.loader import call, short
from protocol.errors import BadInput

Complexes: TypeAlias = npt.NDArray[np.complex128]
FadingKind: TypeAlias = Literal["none", "rayleigh", "rician", "nakagami"]

NUM_SLICES = 20_000
"""Number of equally likely gains over which means are taken."""


POWERS: Floats = np.geomspace(1e-12, 36, 20_000)
"""Values of |s|^2 in the table of own fading. Beyond the last one 1 - exp(-|s|^2) is no number below 1."""
_SHARES: Floats = -np.diff(np.exp(-np.concatenate([[0.0], np.sqrt(POWERS[1:] * POWERS[:-1]), [np.inf]])))
"""Probability of each row of the table: that |s|^2 is closest to its power."""
MIN_GAIN = 1e-20
"""Lowest gain of own fading: a gain of 0 has no value in dB."""
MAX_FALL = 1e-9
"""Largest mean distance of own fading from a function that grows."""
MAX_MEAN_ERROR = 0.01
"""Largest distance of the mean gain of own fading from 1."""


class Fading(NamedTuple):
    """Kind of fading, and its shape: K of Rician fading, m of Nakagami fading, otherwise 0."""

    kind: FadingKind | str
    """A built-in kind, or a custom component."""
    shape: float = 0.0
    options: str = ""
    """Options of a custom component, as JSON."""


def gains_of(fading: Fading, scatter: Complexes) -> Floats:
    """Convert scattered waves s ~ CN(0, 1) to power gains g of mean 1, same shape."""
    power: Floats = scatter.real**2 + scatter.imag**2
    gains: Floats
    match fading.kind:
        case "none":
            gains = np.ones(scatter.shape)
        case "rayleigh":
            gains = power
        case "rician":
            k = fading.shape
            gains = np.abs(sqrt(k / (k + 1)) + sqrt(1 / (k + 1)) * scatter) ** 2
        case "nakagami":
            gains = (
                np.asarray(scipy.special.gammainccinv(fading.shape, np.exp(-power)), dtype=np.float64)
                / fading.shape
            )
        case _:
            gains = np.interp(power, POWERS, _custom_gains(fading))
    return gains


def fades_of(fading: Fading, scatter: Complexes) -> Complexes:
    """Convert scattered waves to complex fades h with |h|^2 = g. A direct path has the phase 0."""
    if fading.kind == "none":
        return np.ones(scatter.shape, np.complex128)
    direct = sqrt(fading.shape) if fading.kind == "rician" else 0.0
    fades: Complexes = np.sqrt(gains_of(fading, scatter)) * np.exp(1j * np.angle(direct + scatter))
    return fades


def survival_probability(fading: Fading, gain: float) -> float:
    """Return P(g >= gain), the probability that a fade is at least this strong; 1 minus it is the outage."""
    if gain <= 0:
        return 1.0
    match fading.kind:
        case "none":
            return float(gain <= 1)
        case "rayleigh":
            return float(np.exp(-gain))
        case "rician":  # 2 (K + 1) g is noncentral chi-squared: 2 degrees of freedom, noncentrality 2 K
            k = fading.shape
            return float(1 - scipy.special.chndtr(2 * (k + 1) * gain, 2, 2 * k))
        case "nakagami":
            return float(scipy.special.gammaincc(fading.shape, fading.shape * gain))
        case _:
            return float(np.mean(equally_likely_gains(fading) >= gain))


@cache
def equally_likely_gains(fading: Fading) -> Floats:
    """Return the gains at the middle of NUM_SLICES equally likely slices, ascending; 1 without fading."""
    u: Floats = (np.arange(NUM_SLICES) + 0.5) / NUM_SLICES
    gains: Floats
    match fading.kind:
        case "none":
            gains = np.ones(1)
        case "rayleigh":
            gains = -np.log1p(-u)
        case "rician":
            k = fading.shape
            gains = scipy.special.chndtrix(u, 2, 2 * k) / (2 * (k + 1))
        case "nakagami":
            gains = (
                np.asarray(scipy.special.gammainccinv(fading.shape, 1 - u), dtype=np.float64) / fading.shape
            )
        case _:
            gains = np.interp(-np.log1p(-u), POWERS, _custom_gains(fading))
    gains.setflags(write=False)
    return gains


def fewer_gains(fading: Fading, number: int) -> Floats:
    """Return about this number of `equally_likely_gains`, evenly spread."""
    gains = equally_likely_gains(fading)
    step = max(1, len(gains) // number)
    return gains[step // 2 :: step]


def laplace_transform(fading: Fading, s: Floats) -> Floats:
    """Return E[exp(-s g)], the moment-generating function at -s, any shape (Simon and Alouini, table 2.2)."""
    transform: Floats
    match fading.kind:
        case "none":
            transform = np.exp(-s)
        case "rayleigh":
            transform = 1 / (1 + s)
        case "rician":
            k = fading.shape
            transform = (1 + k) / (1 + k + s) * np.exp(-k * s / (1 + k + s))
        case "nakagami":
            transform = (1 + s / fading.shape) ** -fading.shape
        case _:
            transform = np.exp(-np.multiply.outer(s, _custom_gains(fading))) @ _SHARES
    return transform


@cache
def _custom_gains(fading: Fading) -> Floats:
    """Return the gain at each of POWERS, from the user's quantile function; raises BadInput."""
    u: Floats = -np.expm1(-POWERS)
    where = f"radio.fading = {short(fading.kind)}"
    found = call("radio.fading", fading.kind, {"u": u}, json.loads(fading.options))
    try:
        gains = np.asarray(found, dtype=np.float64)
    except TypeError, ValueError:
        gains = np.empty(0)
    if gains.shape != u.shape:
        raise BadInput(f"{where}: must return an array of power gains, one for each value of u")
    growing = np.maximum.accumulate(gains)  # quantile functions of scipy are inexact where u is almost 1
    if not np.isfinite(gains).all() or gains[0] < 0 or (growing - gains) @ _SHARES > MAX_FALL:
        raise BadInput(f"{where}: is not a quantile function: gains must be finite, >= 0 and grow with u")
    mean = float(growing @ _SHARES)
    if abs(mean - 1) > MAX_MEAN_ERROR:
        raise BadInput(f"{where}: the gains have mean {mean:.4g} instead of 1; divide them by it")
    return np.maximum(growing, MIN_GAIN)
