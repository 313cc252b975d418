"""`data.encoder = "signal"`: statistics and band energies of windows.

Stored models depend on these features, so they must not change. Exports include this file, so it needs only
NumPy.
"""

import numpy as np
import numpy.typing as npt

QUANTILES = (0, 0.25, 0.5, 0.75, 1)
MAX_BANDS = 32
MAX_CORRELATED = 16
"""Of more channels, only neighbours are correlated, since the pairs grow with their square."""
LONG_WINDOW = 1024
"""A longer window, such as a spoken word, also gets a coarse spectrogram."""
NUM_PARTS = 8
DECIMALS = 4
"""Rounding makes the mean of windows that were centred a constant, where scaling would magnify its noise."""


def encode(windows: npt.ArrayLike) -> npt.NDArray[np.float64]:
    """Return a vector for each window of the shape (time,), (channels, time) or (time, channels).

    The longer axis is the time.
    """
    x = np.asarray(windows, np.float64)
    x = x.reshape(len(x), -1, x.shape[-1])
    if x.shape[1] > x.shape[2]:
        x = x.swapaxes(1, 2)
    _, num_channels, length = x.shape
    mean = x.mean(2)
    is_flat = np.ptp(x, axis=2) == 0
    deviation = np.where(is_flat, 1, x.std(2))
    z = (x - mean[..., None]) / deviation[..., None]
    first, second = np.triu_indices(num_channels, 1)
    is_paired = (second - first == 1) | (num_channels <= MAX_CORRELATED)
    a = z[:, first[is_paired]]
    b = z[:, second[is_paired]]
    lag = max(1, length // 20)
    features = [
        np.where(is_flat, mean, deviation * np.round(mean / deviation, DECIMALS)),
        np.round(np.log(deviation), DECIMALS),
        (z**3).mean(2),
        np.log1p((z**4).mean(2)),
        *np.quantile(x, QUANTILES, axis=2),
        (a * b).mean(2),
        # Which of two channels leads, as in the direction of a rotation.
        (a[..., :-lag] * b[..., lag:] - b[..., :-lag] * a[..., lag:]).mean(2),
        _band_energies(z, min(max(length // 12, 4), MAX_BANDS)),
    ]
    if length > LONG_WINDOW:
        features += [_band_energies(part, MAX_BANDS // 2) for part in np.array_split(z, NUM_PARTS, axis=2)]
    return np.hstack(features)


def _band_energies(z: npt.NDArray[np.float64], num_bands: int) -> npt.NDArray[np.float64]:
    """Return the logarithm of the energy in bands that widen with the frequency."""
    length = z.shape[2]
    power = np.abs(np.fft.rfft(z * np.hanning(length))[..., 1:]) ** 2 / length
    starts = np.unique((power.shape[2] * (np.arange(num_bands) / num_bands) ** 1.5).astype(int))
    energies: npt.NDArray[np.float64] = np.add.reduceat(power, starts, axis=2)
    return np.log(energies + 1e-3).reshape(len(z), -1)
