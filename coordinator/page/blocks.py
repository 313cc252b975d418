"""A table with a row for each block of rounds, in memory that does not grow with the rounds."""

import numpy as np
import numpy.typing as npt

from coordinator.results.thinning import Floats

Integers = npt.NDArray[np.int64]

MIN_BLOCKS = 2


class Blocks:
    """Values by block and column, combined by a function such as `np.add`; all begin as 0.

    A block has the smallest power of two of rounds with which all fit into max_blocks (a power of two, too)
    and max_values.
    """

    def __init__(self, combine: np.ufunc, *, max_blocks: int, max_values: int) -> None:
        self._combine = combine
        self._max_values = max_values
        self.block = 1
        """Rounds of a block."""
        self.values: Floats = np.zeros((max_blocks, 0))
        """Shape (blocks, columns); there may be more columns than were asked for."""

    def widen(self, num_columns: int) -> None:
        """Make room for so many columns."""
        if (missing := num_columns - self.values.shape[1]) <= 0:
            return
        while len(self.values) > MIN_BLOCKS and len(self.values) * num_columns > self._max_values:
            half = len(self.values) // 2
            self.values = self._merged() if self.values[half:].any() else self.values[:half]
        self.values = np.pad(self.values, ((0, 0), (0, missing)))

    def add(self, rounds: Integers, columns: Integers, values: Floats) -> None:
        """Combine values, shape (k, m), into m adjacent columns; rounds and first columns: shape (k,)."""
        while rounds.max(initial=0) >= self.block * len(self.values):
            half = len(self.values) // 2
            self.values[:half] = self._merged()
            self.values[half:] = 0
        first = rounds // self.block * self.values.shape[1] + columns
        places = first[:, None] + np.arange(values.shape[1])
        self._combine.at(self.values.reshape(-1), places.reshape(-1), values.reshape(-1))

    def _merged(self) -> Floats:
        self.block *= 2
        merged: Floats = self._combine(self.values[::2], self.values[1::2])
        return merged
