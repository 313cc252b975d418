"""A table with a row for each block of rounds, in memory that does not grow with the rounds."""

from collections.abc import Callable
from math import inf

import numpy as np

from protocol.arrays import Floats, Int64s

MIN_BLOCKS = 2


class Blocks:
    """Values by block and column, combined by a function such as `np.add`; all begin as 0.

    A block has the smallest power of two of rounds with which all fit into max_blocks and max_values.
    max_blocks is even; with max_values, it is a power of two.
    """

    def __init__(
        self,
        combine: Callable[[Floats, Floats], Floats],
        num_columns: int,
        *,
        max_blocks: int,
        max_values: float = inf,
    ) -> None:
        self._combine = combine
        self._max_values = max_values
        self.block = 1
        """Rounds of a block."""
        self.values: Floats = np.zeros((max_blocks, 0))
        """Shape (blocks, columns); there may be more columns than were asked for."""
        self.widen(num_columns)

    def widen(self, num_columns: int) -> None:
        """Make room for so many columns."""
        if num_columns <= self.values.shape[1]:
            return
        while len(self.values) > MIN_BLOCKS and len(self.values) * num_columns > self._max_values:
            half = len(self.values) // 2
            self.values = self._merged() if self.values[half:].any() else self.values[:half]
        narrow, self.values = self.values, np.zeros((len(self.values), num_columns))
        self.values[:, : narrow.shape[1]] = narrow

    def row_of(self, round_: int) -> int:
        """Return the row of a round; pairs of blocks are merged until it has one."""
        while round_ >= self.block * len(self.values):
            half = len(self.values) // 2
            self.values[:half] = self._merged()
            self.values[half:] = 0
        return round_ // self.block

    def add(self, rounds: Int64s, columns: Int64s, values: Floats) -> None:
        """Combine values, shape (k, m), into m adjacent columns; rounds and first columns: shape (k,)."""
        assert isinstance(self._combine, np.ufunc)
        self.row_of(int(rounds.max(initial=0)))
        first = rounds // self.block * self.values.shape[1] + columns
        places = first[:, None] + np.arange(values.shape[1])
        self._combine.at(self.values.reshape(-1), places.reshape(-1), values.reshape(-1))

    def _merged(self) -> Floats:
        self.block *= 2
        return self._combine(self.values[::2], self.values[1::2])
