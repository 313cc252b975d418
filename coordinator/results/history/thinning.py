"""Thins values that devices report round by round, so that their memory does not grow with the rounds."""

from array import array
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from math import isfinite

import numpy as np

from coordinator.results.history.blocks import Blocks
from protocol.arrays import Bools, Floats, Ints
from protocol.random_streams import Purpose, stream

MAX_POINTS = 800
"""Most points of a curve, since a panel has no more pixels; longer curves have means of blocks of rounds."""
MAX_VALUES = 2**21
"""Most values of a curve over all devices; with more than 2,600 of them, it has fewer points."""
MAX_SAMPLED = 100_000
"""Most values that quantiles are estimated from: the rank of a median is then off by 0.2 %."""


@dataclass(frozen=True)
class DeviceCurve:
    """Mean and range over devices for each round; arrays of shape (num_points,), nan if none is finite."""

    rounds: Floats
    """Rounds count from 1."""
    mean: Floats
    low: Floats
    high: Floats
    block: int = 1
    """Largest number of rounds that a point is the mean of."""
    not_finite: Mapping[int, int] = field(default_factory=dict)
    """Round -> number of devices whose value was NaN or infinite, which no mean includes."""


class ThinnedSeries:
    """A value of each device over the rounds, as means over blocks of rounds.

    A block has the smallest power of two of rounds with which there are blocks enough for all rounds. Up to
    MAX_POINTS rounds have a block each, unless there are very many devices.
    """

    def __init__(self, num_devices: int, weights: Sequence[int] = ()) -> None:
        """weights: of each device in the mean; empty: equal."""
        self.weights = weights
        num_blocks = min(MAX_POINTS, max(MAX_VALUES // num_devices // 2 * 2, 2))
        self._sums = Blocks(np.add, 2 * num_devices + 2, max_blocks=num_blocks)
        """Sum and number of the finite values of each device; then of the rounds of all values, from 1."""
        self._faults = Blocks(_first_fault, num_devices, max_blocks=num_blocks)
        """First round with a value that is not finite, counted from 1; 0: none."""

    def add(self, device: int, round_: int, value: float) -> None:
        """Add the value of a device in a round."""
        sums, block = self._sums.values[self._sums.row_of(round_)], self._faults.row_of(round_)
        if isfinite(value):
            sums[2 * device] += value
            sums[2 * device + 1] += 1
        elif not self._faults.values[block, device]:
            self._faults.values[block, device] = round_ + 1
        sums[-2] += round_ + 1
        sums[-1] += 1

    def replace(self, device: int, round_: int, value: float) -> None:
        """Make a value the only one of a device in the block of a round."""
        self._sums.values[self._sums.row_of(round_), 2 * device : 2 * device + 2] = 0
        self.add(device, round_, value)

    def over(
        self, devices: Sequence[int], num_rounds: int | None = None, ended: Collection[int] = ()
    ) -> DeviceCurve:
        """Return mean and range over some devices, in blocks that begin within the first num_rounds.

        ended: devices that keep their last value.
        """
        end = None if num_rounds is None else -(-num_rounds // self._sums.block)
        table = self._sums.values[:end]
        sums, numbers, faults = (
            np.ascontiguousarray(values[:, devices].T)
            for values in (table[:, ::2], table[:, 1::2], self._faults.values[:end])
        )
        known = (numbers + faults).any(axis=0)
        numbers, faults = numbers[:, known], faults[:, known]
        sums = np.ma.masked_array(sums[:, known], numbers == 0)
        points, sources = keep_last(numbers + faults > 0, [device in ended for device in devices])
        values = np.take_along_axis(sums / np.maximum(numbers, 1), sources, axis=1)
        rounds, number = table[known, -2:][points].T
        mean, low, high = (f(values, axis=0).filled(np.nan) for f in (np.ma.mean, np.ma.min, np.ma.max))
        if self.weights:
            weights = [self.weights[device] for device in devices]
            mean = np.ma.filled(np.ma.average(values, axis=0, weights=weights), np.nan)
        broken = {int(k[k > 0].min()): int(np.count_nonzero(k)) for k in faults.T if k.any()}
        return DeviceCurve(rounds / number, mean, low, high, int(numbers.max(initial=1)), broken)


def keep_last(has_value: Bools, has_ended: Sequence[bool]) -> tuple[Ints, Ints]:
    """Return the points of a curve in which ended devices keep their last value, and each value's point.

    has_value has a row for each device, and so has the second result. A point with nothing but such last
    values is left out unless it ends the curve, since the other devices were not evaluated there.
    """
    points = np.arange(has_value.shape[1])
    last = np.where(has_ended, (has_value * points).max(axis=1, initial=0), len(points))[:, None]
    points = points[(has_value & (points < last)).any(axis=0) | (points == len(points) - 1)]
    return points, np.minimum(points, last)


def _first_fault(earlier: Floats, later: Floats) -> Floats:
    return np.where(earlier, earlier, later)


class Sample:
    """A random sample of values, for quantiles; up to MAX_SAMPLED values it has all of them."""

    def __init__(self) -> None:
        self.values = array("d")
        self._number = 0
        self._random = stream(0, Purpose.SAMPLED_ROUNDS)

    def add(self, value: float) -> None:
        """Add a value. Each one is in the sample with the same probability (reservoir sampling)."""
        self._number += 1
        if len(self.values) < MAX_SAMPLED:
            self.values.append(value)
        elif (place := int(self._random.integers(self._number))) < MAX_SAMPLED:
            self.values[place] = value
