"""Mixes a large model in pieces that fit into the processor's cache, with the bits of mixing.py.

That needs no sum of the messages, and without losses no copy of x for exact diffusion. A packet that is lost
gets the weight 0.
"""

from typing import NamedTuple

import numpy as np
import torch

from node.aggregation.correction import Corrector
from node.aggregation.mixing import WeightedSum
from node.radio.buckets import Inbound
from node.radio.packets import packet_rows
from protocol.arrays import Float32s
from protocol.experiment.experiment import Experiment
from protocol.link.bit_errors import Mask
from protocol.wire.codecs.codec import Layout

PIECE_VALUES = 2**16
MIN_VALUES = 2**20
"""Smaller models gain less from the cache than the further calls cost."""


def mixes_in_pieces(experiment: Experiment, layout: Layout, x: torch.Tensor) -> bool:
    """Say whether messages are large, and lie in a codec's memories or in their frames until the mixing."""
    aggregation = experiment.aggregation
    is_synchronous_gossip = aggregation.kind == "gossip" and not aggregation.staleness_rounds
    in_frames = is_synchronous_gossip and experiment.radio.kind == "digital" and layout.kind == "float32"
    are_kept = (experiment.codec.has_memory or in_frames) and not experiment.links_change
    return are_kept and not layout.num_exact and x.is_cpu and len(x) >= MIN_VALUES


class _Message(NamedTuple):
    values: torch.Tensor
    weight: float
    intact: Mask


class PiecewiseSum(WeightedSum):
    """Accumulator for the weighted mean; messages must stay unchanged until `mix_`."""

    def __init__(self, layout: Layout, x: torch.Tensor) -> None:
        super().__init__(layout, x)
        # Unlike torch's zeros, these take no memory until they are written.
        self._rows = torch.from_numpy(np.zeros(self._rows.shape, dtype=np.float32))
        self.s = self._rows.view(-1)[: layout.num_values]
        self._piece_packets = max(1, PIECE_VALUES // layout.values_per_packet)
        self._deferred: list[_Message] = []
        """Messages that are not in s and m yet."""
        self.corrector: Corrector | None = None
        """Gets each piece before and after mixing."""

    def clear_(self) -> None:
        """Reset for a new gossip step."""
        super().clear_()
        self._deferred = []

    def release(self) -> None:
        """End a gossip step: let go of received memory, which its sender can then reuse."""
        self._deferred = []

    def add_received_(self, inbound: Inbound, weight: float, wanted: Mask) -> None:
        """Add the wanted packets of a frame, later if it is finite and has come in one attempt."""
        if self._empty and len(inbound.pieces) == 1 and inbound.not_finite is None:
            values, _, fresh = inbound.pieces[0]
            if (intact := fresh & wanted).any():
                self._deferred.append(_Message(values, weight, intact))
        else:
            self._add_deferred_()
            super().add_received_(inbound, weight, wanted)

    def _add_deferred_(self) -> None:
        messages = self._deferred
        self._deferred = []
        for message in messages:
            self.add_(*message)

    def mix_(self, x: torch.Tensor, xhat: torch.Tensor | None, step: float = 1.0) -> None:
        """Mix the received parameters into x, and update the corrector."""
        if self._deferred and all(message.intact.all() for message in self._deferred):
            self._mix_whole_(x, xhat, step)
            return
        trained = x.clone() if self.corrector else x
        weights = [np.float32(message.weight) * message.intact for message in self._deferred]
        masses = sum(weights, np.zeros_like(self.m)) * np.float32(step)
        if (masses != masses[0]).any():
            self._mix_by_packets_(x, x if xhat is None else xhat, step, weights, masses)
        else:
            super().mix_(x, xhat, step)
        if self.corrector:
            self.corrector.correct_piece_(trained, x, 0, len(x))

    def _mix_whole_(self, x: torch.Tensor, xhat: torch.Tensor | None, step: float) -> None:
        """Mix messages without losses, by the formulas that `WeightedSum.mix_` has for equal masses."""
        messages, weights, _ = zip(*self._deferred, strict=True)
        mass = float(sum(map(np.float32, weights)) * np.float32(step))
        u = x.new_empty(PIECE_VALUES)
        size = len(x)
        vectors = (x, x if xhat is None else xhat, *messages)
        pieces = zip(*(torch.split(one, PIECE_VALUES) for one in vectors), strict=True)
        for start, (y, own, first, *others) in zip(range(0, size, PIECE_VALUES), pieces, strict=True):
            u = torch.mul(first, weights[0], out=u[: size - start])
            for other, weight in zip(others, weights[1:], strict=True):
                u.add_(other, alpha=weight)
            if step != 1:
                u.mul_(step)
            if xhat is not None:
                u.add_(y).add_(own, alpha=-mass)
            elif mass != 1:
                u.add_(y, alpha=1 - mass)
            if self.corrector:
                self.corrector.correct_piece_(y, u, start, size)
            y.copy_(u)

    def _mix_by_packets_(
        self, x: torch.Tensor, xhat: torch.Tensor, step: float, weights: list[Float32s], masses: Float32s
    ) -> None:
        """Mix by the formula for unequal masses, given each message's weights and their sum, by packet."""
        messages = zip(*(self._rows_in_pieces(message.values) for message in self._deferred), strict=True)
        columns = zip(*map(self._column_in_pieces, weights), strict=True)
        own = zip(
            self._rows_in_pieces(x), self._rows_in_pieces(xhat), self._column_in_pieces(masses), strict=True
        )
        u = x.new_empty(0)
        for (y, yhat, mass), values, weight in zip(own, messages, columns, strict=True):
            if u.shape != y.shape:
                u = self.s[: y.numel()].view(y.shape)  # new memory would cost page faults
            torch.mul(values[0], weight[0], out=u)
            for other, its_weight in zip(values[1:], weight[1:], strict=True):
                u.addcmul_(other, its_weight)
            if step != 1:
                u.mul_(step)
            y.add_(u.addcmul_(yhat, mass, value=-1))

    def _rows_in_pieces(self, x: torch.Tensor) -> list[torch.Tensor]:
        """Cut a vector into pieces with a row for each packet; the last one may be short, and is apart."""
        rows, last = packet_rows(x, self._layout)
        return [*torch.split(rows, self._piece_packets), last[None]]

    def _column_in_pieces(self, of_packets: Float32s) -> list[torch.Tensor]:
        """Cut one number for each packet into columns that fit the pieces of `_rows_in_pieces`."""
        column = torch.from_numpy(of_packets)[:, None]
        return [*torch.split(column[:-1], self._piece_packets), column[-1:]]
