"""Costs of gossip, trees and rings in closed form: (1) to (10) of docs/developers/simulation.md.

The searches minimise these energies, and tests rate their results with them. Plans show the replayed costs.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from math import inf
from typing import Literal

import numpy as np

from coordinator.schedule.routes.costs import Cost, LinkCosts
from coordinator.schedule.routes.tree import Tree
from protocol.arrays import Bools, Floats


@dataclass(frozen=True, eq=False, kw_only=True)
class TimedCosts(LinkCosts):
    """Link costs with the airtime of a model on every link."""

    air_s: Floats
    access: Literal["tdma", "parallel"]
    """`tdma`: one transmission follows the other; `parallel`: every link has its own band."""

    def without(self, devices: Iterable[int]) -> "TimedCosts":
        left = super().without(devices)
        return replace(left, air_s=np.where(np.isfinite(left.tx_j), self.air_s, inf))


def timed(tx_j: Floats, rx_j: Floats, air_s: Floats, access: Literal["tdma", "parallel"]) -> TimedCosts:
    return TimedCosts(tx_j, rx_j, air_s=air_s, access=access)


def charge(costs: TimedCosts, unicast: Bools, multicast: Bools, *, parallel_s: float) -> Cost:
    """Sum up transmissions of whole models: one for each pair in unicast, and one for each row of multicast.

    unicast and multicast are Boolean matrices, shape (n, n): the row sends, the column receives. parallel_s
    is the duration if every link has its own band. With `tdma` the duration is the sum of all airtimes. This
    is an upper bound, since transmissions that do not interfere could overlap.
    """
    tx_j = _each(unicast, costs.tx_j).sum(axis=1) + _each(multicast, costs.tx_j).max(axis=1, initial=0.0)
    longest_rx_j = _each(multicast, costs.rx_j).max(axis=1, initial=0.0)
    rx_j = _each(unicast, costs.rx_j).sum(axis=0) + _each(multicast, longest_rx_j[:, None]).sum(axis=0)
    if costs.acks is not None:
        for sent in (unicast, multicast):
            tx_j += _each(sent, costs.acks.tx_j).sum(axis=0)
            rx_j += _each(sent, costs.acks.rx_j).sum(axis=1)
    if costs.access == "parallel":
        return Cost(tx_j, rx_j, parallel_s)
    air_s = _each(unicast, costs.air_s).sum() + _each(multicast, costs.air_s).max(axis=1, initial=0.0).sum()
    return Cost(tx_j, rx_j, float(air_s))


def _each(sent: Bools, matrix: Floats) -> Floats:
    return np.where(sent, matrix, 0.0)


def gossip(
    costs: TimedCosts,
    edges: Iterable[tuple[int, int]],
    *,
    gossip_steps: float,
    cast: Literal["unicast", "broadcast"],
) -> Cost:
    """Return the cost of this many gossip steps over a graph's edges, without those of absent devices."""
    sent, nothing = np.zeros((2, *costs.tx_j.shape), dtype=bool)
    a, b = np.array(list(edges), dtype=np.intp).reshape(-1, 2).T
    sent[a, b] = sent[b, a] = a != b
    absent = list(costs.absent)
    sent[absent] = sent[:, absent] = False
    unicast, multicast = (sent, nothing) if cast == "unicast" else (nothing, sent)
    slowest_s = float(costs.air_s[sent].max(initial=0.0))
    return _times(charge(costs, unicast, multicast, parallel_s=slowest_s), gossip_steps)


def _times(cost: Cost, factor: float) -> Cost:
    return Cost(cost.tx_j * factor, cost.rx_j * factor, cost.air_s * factor)


def tree_cost(tree: Tree, costs: TimedCosts, *, multicast: bool, chunks: int = 1) -> Cost:
    """Return the cost of an all-reduce over a tree, with multicast or unicasts from parents to children.

    chunks: number of chunks of the model that follow each other through the tree. They change only the
    duration, and with `tdma` not even that.
    """
    assert chunks >= 1
    devices = np.array([device for device, parent in enumerate(tree.parents) if parent >= 0], dtype=np.intp)
    parents = np.array(tree.parents, dtype=np.intp)[devices]
    up = np.zeros_like(costs.tx_j, dtype=bool)
    up[devices, parents] = True
    sent, heard_at_once = (up, up.T) if multicast else (up | up.T, np.zeros_like(up))
    parallel_s = _pipelined_s(tree, costs, multicast=multicast, chunks=chunks)
    return charge(costs, sent, heard_at_once, parallel_s=parallel_s)


def _pipelined_s(tree: Tree, costs: TimedCosts, *, multicast: bool, chunks: int) -> float:
    """Return the duration of the critical path if every link has its own band.

    Equal chunks follow each other through hops of constant speed. The first one takes the sum of t / C, and
    each further one leaves the slowest hop max of t / C later. A parent waits for its slowest branch, so the
    tree takes as long as its slowest pair of a path up and a path down. The slowest hop of a pair lies on one
    of its two paths. The maximum over all pairs is therefore the larger of two maxima, and in each of them
    the path up and the path down can be chosen separately.
    """
    up_s, slowest_up_s = np.zeros((2, len(tree.parents)))
    down_s, slowest_down_s = np.zeros((2, len(tree.parents)))
    for parent in reversed(tree.leaves_first):
        children = list(tree.children[parent])
        if not children:
            continue
        hop_up_s, hop_down_s = costs.air_s[children, parent], costs.air_s[parent, children]
        if multicast:
            hop_down_s = hop_down_s.max()
        up_s[children] = up_s[parent] + hop_up_s
        down_s[children] = down_s[parent] + hop_down_s
        slowest_up_s[children] = np.maximum(slowest_up_s[parent], hop_up_s)
        slowest_down_s[children] = np.maximum(slowest_down_s[parent], hop_down_s)
    if not np.isfinite(up_s + down_s).all():
        return inf
    behind = chunks - 1
    slow_up_s = (up_s + behind * slowest_up_s).max() + down_s.max()
    slow_down_s = up_s.max() + (down_s + behind * slowest_down_s).max()
    return float(max(slow_up_s, slow_down_s)) / chunks


def ring_cost(order: Sequence[int], costs: TimedCosts) -> Cost:
    """Return the cost of a ring all-reduce.

    The model has N parts; N - 1 steps add them up, and N - 1 steps distribute the sums.
    """
    on_ring = np.array(order)
    sent = np.zeros_like(costs.tx_j, dtype=bool)
    if len(order) > 1:
        sent[on_ring, np.roll(on_ring, -1)] = True
    cost = charge(costs, sent, np.zeros_like(sent), parallel_s=costs.air_s[sent].max(initial=0.0))
    return _times(cost, 2 * (len(order) - 1) / len(order))
