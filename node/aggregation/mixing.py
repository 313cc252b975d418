"""Mixing in place: x += g (s - m * xhat), where the step size g is 1 unless mixing is damped.

s is the weighted sum of the received parameters, and m is the sum of their weights for each packet. xhat is
the device's own payload as its neighbours decode it; with float32 it is x itself. A packet that did not
arrive only lowers m, so every row of the effective mixing matrix still sums to 1. The coordinator computes
the weights (coordinator/network/mixing_matrix.py).
"""

from collections.abc import Mapping
from functools import cached_property

import numpy as np
import torch

from node.host.processor import bring
from node.radio.buckets import Bucket, Inbound
from node.radio.packets import packet_rows, spread, take_packets, value_indices
from protocol.arrays import Float32s
from protocol.experiment.sections.aggregation import Aggregation
from protocol.link.bit_errors import Counts, Mask
from protocol.wire.codecs.codec import Layout, Selection


def mixing_step(aggregation: Aggregation, round_: int) -> float:
    """Return the damped step size g_k of round k: step / (1 + k / step_decay_rounds) ^ step_exponent."""
    return float(aggregation.step / (1 + round_ / aggregation.step_decay_rounds) ** aggregation.step_exponent)


def weight_of_values(of_packets: Float32s, layout: Layout, x: torch.Tensor) -> torch.Tensor:
    """Return the weight of each value's packet, where x is; one number if all are equal."""
    if np.count_nonzero(of_packets != of_packets[0]):
        return spread(bring(of_packets, x.device), layout)
    return x.new_full((1,), float(of_packets[0]))


class WeightedSum:
    """Accumulator of received parameters: sum s, shape (num_values,), and weights m, shape (num_packets,).

    One instance serves the whole run and is cleared every round, because fresh memory of this size costs page
    faults. s is where the parameters x are (host or GPU), m is always on the host.
    """

    def __init__(self, layout: Layout, x: torch.Tensor) -> None:
        self._layout = layout
        self.m = np.zeros(layout.num_packets, dtype=np.float32)
        self._empty = True
        self._all = np.ones(layout.num_packets, dtype=np.bool_)
        self._one = x.new_ones(1)
        self._partner: torch.Tensor | None = None
        """The only message so far, if it is whole and has the weight 1/2; it is not in s and m yet."""

    @cached_property
    def _rows(self) -> torch.Tensor:
        """One row for each packet, the last one padded; for each value if packets differ in size."""
        layout = self._layout
        if layout.num_exact:
            return self._one.new_zeros(layout.num_values, 1)
        return self._one.new_zeros(layout.num_packets, layout.coded.values_per_packet)

    @cached_property
    def s(self) -> torch.Tensor:
        """The sum. It is allocated at its first use, which a pair or an unbroken tree never makes."""
        return self._rows.view(-1)[: self._layout.num_values]

    def clear_(self) -> None:
        """Reset for a new round."""
        self.m.fill(0)
        self._empty, self._partner = True, None

    def release(self) -> None:
        """End a gossip step: let go of received memory, which its sender can then reuse."""
        self._partner = None

    def expect(self, weights: Mapping[int, float]) -> None:
        """Ignore which neighbours a round has: a sum does not depend on that."""

    def of(self, device: int) -> "WeightedSum":
        """Return the accumulator of a neighbour's packets: the same for all."""
        return self

    def record_delivery(self, device: int, packets: Mask | None) -> None:
        """Ignore which packets of this device count at a neighbour: a sum does not depend on that."""

    def record_length(self, device: int, length: int) -> None:
        """Ignore how many values this device has sent to a neighbour."""

    def add_whole_(self, xj: torch.Tensor, weight: float) -> None:
        """Add all packets of a neighbour; xj must stay unchanged until `mix_`, `total` or `mean`.

        The mean of a pair needs no sum, so s and m may lack this message until then.
        """
        if self._empty and self._partner is None and weight == 0.5:
            self._partner = xj
        else:
            self.add_(xj, weight, self._all)

    def _add_deferred_(self) -> None:
        partner, self._partner = self._partner, None
        if partner is not None:
            self.add_(partner, 0.5, self._all)

    def add_(self, xj: torch.Tensor, weight: float, intact: Mask) -> None:
        """Add a neighbour's intact packets: s += w x_j and m += w, packet by packet."""
        self._add_deferred_()
        num_intact = np.count_nonzero(intact)
        if not num_intact:
            return
        if num_intact == len(intact):
            if self._empty:  # the first neighbour overwrites s, which saves a pass over it
                torch.mul(xj, weight, out=self.s)
            else:
                self.s.add_(xj, alpha=weight)
            self.m += weight
        else:
            if self._empty:
                self.s.zero_()
            # Losses are few and scattered: add the whole frame, then restore the sums of the missing packets.
            missing = self._rows_of((~intact).nonzero()[0])
            before = self._rows.index_select(0, missing)
            self.s.add_(xj, alpha=weight)
            self._rows.index_copy_(0, missing, before)
            np.add(self.m, weight, out=self.m, where=intact)
        self._empty = False

    def add_selection_(self, xj: torch.Tensor, weight: float, selection: Selection, counted: Mask) -> None:
        """Add retransmitted packets of a neighbour: xj holds their values, counted marks the ones to add."""
        if self._empty:
            self.s.zero_()
        packets = selection.packets[counted]
        rows, values = self._rows_of(packets), take_packets(xj, np.flatnonzero(counted), selection.layout)
        sums = self._rows[rows]
        sums.view(-1)[: len(values)].add_(values, alpha=weight)
        self._rows[rows] = sums
        self.m[packets] += weight
        self._empty = False

    def add_received_(self, inbound: Inbound, weight: float, wanted: Mask) -> None:
        """Add the wanted packets of a bucket, each from the attempt in which it has arrived."""
        for xj, selection, fresh in inbound.pieces:
            if inbound.bucket.num_buckets > 1:
                self.add_bucket_(xj, weight, inbound.bucket, wanted)
            elif selection is None:
                self.add_(xj, weight, fresh & wanted)
            elif (counted := fresh & wanted[selection.packets]).any():
                self.add_selection_(xj, weight, selection, counted)

    def add_bucket_(self, xj: torch.Tensor, weight: float, bucket: Bucket, intact: Mask) -> None:
        """Add the intact packets of one of a neighbour's buckets."""
        if self._empty:
            self.s.fill_(-0.0)  # unlike 0, it keeps the sign of a zero that is added
        if intact is not bucket.all_packets:
            xj = xj.masked_fill(spread(bring(~intact, xj.device), bucket.layout), 0)
        self.s[bucket.values].add_(xj, alpha=weight)
        m = self.m[bucket.packets]
        np.add(m, weight, out=m, where=intact)
        self._empty = False

    def deliver(self) -> tuple[torch.Tensor, Float32s]:
        """Return (s, m), both zeroed; an analog receiver writes its received sum into them."""
        self.s.zero_()
        self.m.fill(0)
        self._empty = False
        return self.s, self.m

    def total(self) -> torch.Tensor:
        """Return a copy of s, shape (num_values,)."""
        self._add_deferred_()
        return torch.zeros_like(self.s) if self._empty else self.s.clone()

    def mean(self) -> torch.Tensor:
        """Return s / m, shape (num_values,); NaN for packets that have no weight."""
        self._add_deferred_()
        masses = np.where(self.m > 0, self.m, np.float32("nan"))
        return self.s / spread(bring(masses, self.s.device), self._layout)

    def mix_(self, x: torch.Tensor, xhat: torch.Tensor | None, step: float = 1.0) -> None:
        """Mix the received parameters into x, shape (num_values,), in place.

        xhat: x as the neighbours decode it; None if that is x itself. step: the step size g.
        """
        if self._partner is not None and xhat is None and step == 1:
            # One pass, with the same bits but for subnormal numbers; `lerp_` rounds differently.
            x.unsqueeze(0).addr_(self._one, self._partner, beta=0.5, alpha=0.5)
            return
        self._add_deferred_()
        if self._empty:
            return
        if step != 1:
            self.s.mul_(step)
            self.m *= np.float32(step)
        s, reference = self.s, x if xhat is None else xhat
        if not np.count_nonzero(self.m != self.m[0]):
            mass = float(self.m[0])
            if xhat is None and mass == 1:
                x.copy_(s)
            elif xhat is None:
                torch.add(s, x, alpha=1 - mass, out=x)
            else:
                x.add_(s).add_(reference, alpha=-mass)
        else:
            for section in self._layout.sections:
                masses = bring(self.m[section.packets], x.device)
                rows, rest = packet_rows(s[section.values], section.layout)
                whole, short = packet_rows(reference[section.values], section.layout)
                rows.addcmul_(whole, masses[:-1, None], value=-1)
                rest.addcmul_(short, masses[-1], value=-1)
            x.add_(s)

    def _rows_of(self, packets: Counts) -> torch.Tensor:
        """Return the rows that hold some packets (ascending)."""
        return bring(
            value_indices(packets, self._layout) if self._layout.num_exact else packets, self.s.device
        )
