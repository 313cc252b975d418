"""Measures the aggregation error of an analog receiver, and collects the values that its transceiver logs."""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from math import fsum
from typing import NamedTuple

import numpy as np
import torch

from node.host.processor import bring
from protocol.arrays import Bools
from protocol.radio.analog_values import ACTIVE_NMSE, MSE, NMSE
from protocol.radio.logged_values import means_of

_TILE = 1 << 16
"""Values that are compared at a time, so that a large model needs no further copies."""


class Term(NamedTuple):
    """What one sender should contribute to a sum."""

    values: torch.Tensor
    weight: float
    is_active: Bools
    """Whether it transmitted in each fading block."""


@dataclass
class AnalogLog:
    """The values of one device in one round, which may have several sums."""

    logged: defaultdict[str, list[float]] = field(default_factory=lambda: defaultdict(list))
    """Name -> all its values, of which the round reports the mean."""
    _num_values: int = 0
    _squares: list[list[float]] = field(default_factory=list)
    """For each tile: the squared norms of the error and the exact sum, of all and of the active senders."""

    def compare(self, received: torch.Tensor, terms: Sequence[Term], block_values: int) -> None:
        """Add the error of a received sum, whose fading blocks have block_values values."""
        self._num_values += len(received)
        for start in range(0, len(received), _TILE):
            tile = slice(start, start + _TILE)
            exact = torch.zeros_like(received[tile])
            active = torch.zeros_like(exact)
            for term in terms:
                weighted = term.weight * term.values[tile]
                exact += weighted
                if term.is_active.all():
                    active += weighted
                elif term.is_active.any():
                    blocks = np.arange(start, start + len(exact)) // block_values
                    active += weighted * bring(term.is_active[blocks], exact.device)
            vectors = torch.stack([received[tile] - exact, exact, received[tile] - active, active])
            self._squares.append(vectors.double().square_().sum(dim=1).tolist())

    def values(self) -> dict[str, float]:
        """Return the values of the round by name; a ratio is left out if its exact sum is zero."""
        found = means_of(self.logged)
        if not self._squares:
            return found
        error, exact, active_error, active = map(fsum, zip(*self._squares, strict=True))
        found[MSE] = error / self._num_values
        if exact:
            found[NMSE] = error / exact
        if active:
            found[ACTIVE_NMSE] = active_error / active
        return found
