"""The interface of analog transceivers, and the built-in one: truncated channel inversion."""

from collections.abc import Callable, Sequence
from functools import cached_property
from math import inf, isnan
from typing import Any, NamedTuple, Protocol

import numpy as np
from numpy.typing import ArrayLike

from protocol.arrays import Float32s, Floats, Ints
from protocol.experiment.sections.radio import Analog
from protocol.radio.analog import Signal, truncated_inversion
from protocol.radio.analog_values import BUILT_IN
from protocol.radio.logged_values import log_values
from protocol.theory.fading_distributions import Complexes


class InvalidEstimate(ValueError):
    """A transceiver has passed values that cannot be added to the sum, or logged."""


class Vectors(Protocol):
    """The values that are sent in a fading block, and the receiver's sum, on any processor."""

    def read(self) -> Float32s:
        """Return the values of the senders, shape (num_senders, num_values)."""

    def add_(self, values: Float32s) -> None:
        """Add values to the sum."""

    def superpose_(self, factors: Sequence[complex]) -> None:
        """Add the symbols of each sender, multiplied by its factor."""

    def add_noise_(self, noise_energy: float, rng: np.random.Generator) -> None:
        """Add white Gaussian noise of this expected energy."""


class Sender(NamedTuple):
    """One sender of a slot. Its sequences have an entry for each fading block."""

    device: int
    weight: float
    mass: float
    mean_snr: float
    energies: Sequence[float]
    gains: Sequence[float]
    gain_errors: Sequence[complex]
    fades: Callable[[], Complexes]


class Slot(NamedTuple):
    """What all fading blocks of one analog sum share."""

    config: Analog
    seed: int
    round: int
    receiver: int
    rng: np.random.Generator
    points_m: Callable[[], Floats]
    memory: dict[Any, Any]
    logged: dict[str, list[float]]
    """Name -> the values that the receiver's transceiver has logged in this round."""


class AnalogBlock:
    """One fading block at one receiver, which a custom `radio.transceiver` gets as its first argument.

    The transceiver adds its estimate of `weights @ signals`, summed over the senders that transmit. It
    returns each sender's share of its power limit, or 0 for one that stays silent. Arrays have one entry or
    row per sender. A symbol x arrives as `sqrt(mean_snr) * fades * x`, beside complex noise of variance 1,
    and the share of power is the mean of `abs(x) ** 2`. It may exceed 1 only with
    `radio.analog.power_limit = "mean"`.
    """

    def __init__(
        self, slot: Slot, index: int, senders: Sequence[Sender], vectors: Vectors, num_values: int
    ) -> None:
        self._slot = slot
        self._index = index
        self._senders = senders
        self._vectors = vectors
        self._num_values = num_values

    @property
    def round(self) -> int:
        """The round, from 0."""
        return self._slot.round

    @property
    def index(self) -> int:
        """The number of this fading block within the frame, from 0."""
        return self._index

    @property
    def receiver(self) -> int:
        """The device that receives."""
        return self._slot.receiver

    @property
    def senders(self) -> Ints:
        """The devices that may transmit."""
        return np.array([one.device for one in self._senders])

    @property
    def num_values(self) -> int:
        """The number of real values that each sender has for this block."""
        return self._num_values

    @cached_property
    def signals(self) -> Floats:
        """A copy of the real values of each sender, shape (num_senders, num_values)."""
        return self._vectors.read().astype(np.float64)

    @cached_property
    def symbols(self) -> Complexes:
        """The signals with two values in each complex symbol. An odd last value is a real symbol."""
        return np.pad(self.signals, ((0, 0), (0, self.num_values % 2))).view(np.complex128)

    @property
    def energies(self) -> Floats:
        """The squared norm of each signal."""
        return np.array([one.energies[self._index] for one in self._senders])

    @property
    def weights(self) -> Floats:
        """The factor of each signal in the sum. With a server it is 1, since clients scale their updates."""
        return np.array([one.weight for one in self._senders])

    @property
    def device_weights(self) -> Floats:
        """The relative weight of each sender in the average, for example by its number of samples."""
        return np.array([one.mass for one in self._senders])

    @property
    def mean_snr(self) -> Floats:
        """The linear SNR of each sender at its power limit, without fading."""
        return np.array([one.mean_snr for one in self._senders])

    @property
    def gains(self) -> Floats:
        """The power gain of each sender's fade, with mean 1."""
        return np.array([one.gains[self._index] for one in self._senders])

    @property
    def fades(self) -> Complexes:
        """The complex fade of each sender, whose squared magnitude is its gain."""
        return np.array([one.fades()[self._index] for one in self._senders])

    @property
    def gain_errors(self) -> Complexes:
        """The errors of `radio.analog.gain_error_variance`. Estimates are `fades / (1 + gain_errors)`."""
        return np.array([one.gain_errors[self._index] for one in self._senders])

    @property
    def settings(self) -> Analog:
        """The settings of `[radio.analog]`, such as `gain_threshold`."""
        return self._slot.config

    @property
    def points_m(self) -> Floats:
        """The x, y and height of all devices in metres, shape (num_devices, 3)."""
        return self._slot.points_m()

    @property
    def rng(self) -> np.random.Generator:
        """The generator for noise and further channels. Its draws differ in each block."""
        return self._slot.rng

    @property
    def seed(self) -> int:
        """The seed of the run, for draws that last longer than a block."""
        return self._slot.seed

    @property
    def memory(self) -> dict[Any, Any]:
        """A dict that this receiver keeps between blocks and rounds, and that checkpoints contain.

        It can hold numbers, strings, arrays, tensors, and plain lists or dicts of them.
        """
        return self._slot.memory

    def log(self, **values: float) -> None:
        """Add columns to this receiver's row of `Run.rounds`; a round has the mean over its blocks.

        Args:
            **values: A real number for each name.
        """
        log_values(self._slot.logged, values, "block.log", InvalidEstimate, reserved=BUILT_IN)

    def add(self, estimate: ArrayLike) -> None:
        """Add to the estimate of the sum.

        Args:
            estimate: Real values like a row of `signals`, or complex ones like a row of `symbols`.
        """
        if np.iscomplexobj(estimate):
            symbols = _checked(estimate, (self.num_values + 1) // 2, "block.add", "complex symbols")
            values = symbols.view(np.float64)[: self.num_values]
        else:
            values = _checked(estimate, self.num_values, "block.add", "real values").real
        with np.errstate(over="ignore"):  # the run reports a model that has diverged
            self._vectors.add_(values.astype(np.float32))

    def add_signals(self, factors: ArrayLike) -> None:
        """Add `factors @ symbols` to the estimate, without copying the signals from a GPU.

        Args:
            factors: The real or complex factor with which each signal arrives; 0 for a silent sender.
        """
        checked = _checked(factors, len(self._senders), "block.add_signals", "factors")
        self._vectors.superpose_(checked.tolist())

    def add_noise(self, energy: float) -> None:
        """Add white Gaussian noise to the estimate.

        Args:
            energy: Its expected squared norm, which is `num_values` times the variance of one value.
        """
        if not 0 <= energy <= inf:
            raise InvalidEstimate(f"block.add_noise got {energy}; expected an energy of at least 0")
        self._vectors.add_noise_(float(energy), self.rng)


def _checked(given: ArrayLike, length: int, method: str, what: str) -> Complexes:
    numbers = np.array(given, dtype=np.complex128)
    if numbers.shape != (length,):
        raise InvalidEstimate(f"{method} got the shape {numbers.shape}; expected {length} {what}")
    if not np.isfinite(numbers).all():
        raise InvalidEstimate(f"{method} got NaN or infinity; expected finite {what}")
    return numbers


def invert_channels(block: AnalogBlock) -> Sequence[float]:
    """Receive a block by truncated channel inversion, and return the shares of power; NaN if silent."""
    gains = block.gains
    columns = (block.weights, block.energies, block.mean_snr * gains, block.gain_errors)
    signals = [Signal(None, *row) for row in zip(*(one.tolist() for one in columns), strict=True)]
    power = truncated_inversion(signals, gains.tolist(), block.settings)
    pairs = zip(signals, power.shares, strict=True)
    block.add_signals([0j if isnan(share) else signal.factor for signal, share in pairs])
    block.add_noise(power.noise_energy)
    return power.shares
