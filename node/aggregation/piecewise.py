"""Mixes a large model in pieces that fit into the processor's cache, with the bits of mixing.py.

If no packet is lost, that needs neither the sum of the messages nor a copy of x for exact diffusion.
"""

import numpy as np
import torch

from node.aggregation.correction import Corrector
from node.aggregation.mixing import WeightedSum
from protocol.experiment.experiment import Experiment
from protocol.link.bit_errors import Mask
from protocol.wire.codecs.codec import Layout, Selection

PIECE_VALUES = 2**16
MIN_VALUES = 2**20
"""Smaller models gain less from the cache than the further calls cost."""


def mixes_in_pieces(experiment: Experiment, layout: Layout, x: torch.Tensor) -> bool:
    """Say whether messages are large, and lie in a codec's memories on the host until they are mixed."""
    in_memories = experiment.codec.has_memory and not (experiment.links_change or layout.num_exact)
    return in_memories and x.is_cpu and len(x) >= MIN_VALUES


class PiecewiseSum(WeightedSum):
    """Accumulator for the weighted mean; whole messages must stay unchanged until `mix_`."""

    def __init__(self, layout: Layout, x: torch.Tensor) -> None:
        super().__init__(layout, x)
        # Unlike torch's zeros, these take no memory until they are written.
        self._rows = torch.from_numpy(np.zeros(self._rows.shape, dtype=np.float32))
        self.s = self._rows.view(-1)[: layout.num_values]
        self._whole: list[tuple[torch.Tensor, float]] = []
        """Messages that are not in s and m yet, with their weights."""
        self.corrector: Corrector | None = None
        """Gets each piece before and after mixing."""

    def clear_(self) -> None:
        """Reset for a new gossip step."""
        super().clear_()
        self._whole = []

    def add_(self, xj: torch.Tensor, weight: float, intact: Mask) -> None:
        """Add a neighbour's intact packets."""
        if self._empty and intact.all():
            self._whole.append((xj, weight))
        else:
            super().add_(xj, weight, intact)

    def add_selection_(self, xj: torch.Tensor, weight: float, selection: Selection, counted: Mask) -> None:
        """Add retransmitted packets of a neighbour."""
        self._add_deferred_()
        super().add_selection_(xj, weight, selection, counted)

    def _add_deferred_(self) -> None:
        whole, self._whole = self._whole, []
        for xj, weight in whole:
            super().add_(xj, weight, self._all)

    def mix_(self, x: torch.Tensor, xhat: torch.Tensor | None, step: float = 1.0) -> None:
        """Mix the received parameters into x, and update the corrector."""
        if xhat is None or not self._whole:
            trained = x.clone() if self.corrector else x
            super().mix_(x, xhat, step)
            if self.corrector:
                self.corrector.correct_piece_(trained, x, 0, len(x))
            return
        messages, weights = zip(*self._whole, strict=True)
        mass = float(sum(map(np.float32, weights)) * np.float32(step))
        u, size = x.new_empty(PIECE_VALUES), len(x)
        pieces = zip(*(torch.split(one, PIECE_VALUES) for one in (x, xhat, *messages)), strict=True)
        for start, (y, own, first, *others) in zip(range(0, size, PIECE_VALUES), pieces, strict=True):
            u = torch.mul(first, weights[0], out=u[: size - start])
            for other, weight in zip(others, weights[1:], strict=True):
                u.add_(other, alpha=weight)
            if step != 1:
                u.mul_(step)
            u.add_(y).add_(own, alpha=-mass)
            if self.corrector:
                self.corrector.correct_piece_(y, u, start, size)
            y.copy_(u)
