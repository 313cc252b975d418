"""Trees from which a search starts: the minimum spanning tree, and the cheapest star."""

from typing import NamedTuple

import numpy as np
from scipy.sparse import coo_array
from scipy.sparse.csgraph import breadth_first_order

from coordinator.schedule.routes.costs import LinkCosts
from coordinator.schedule.routes.tree import ABSENT, ROOT, Tree
from protocol.arrays import Floats, Ints


def minimum_spanning_tree(costs: LinkCosts) -> Tree | None:
    """Return the cheapest tree of unicasts, rooted at its centre; None if some devices are cut off.

    The weight of an edge is the energy of one model in each direction, receivers included. The centre has the
    fewest hops to the farthest device; of two centres, the choice is deterministic.
    """
    parents = spanning_parents(costs)
    return None if parents is None else as_tree(parents, costs)


class HopWeights(NamedTuple):
    """Energy of a hop from child i to parent q in three parts, shapes (k, k) [J]."""

    own: Floats
    """Sending up and receiving it, and acknowledgements in both directions."""
    reach: Floats
    """Multicast from q that reaches i; the largest value of all children counts."""
    receive: Floats
    """Receiving such a multicast; the largest value of all children counts, once for each child."""


def hop_weights(costs: LinkCosts) -> HopWeights:
    """Return the energy of hops among the participating devices."""
    tx_j, rx_j, each_j = (costs.among_present(m) for m in (costs.tx_j, costs.rx_j, costs.each_j))
    acks_j = 0.0 if costs.acks is None else costs.among_present(costs.acks.tx_j + costs.acks.rx_j)
    return HopWeights(own=tx_j + each_j + np.transpose(acks_j), reach=tx_j.T, receive=rx_j.T)


def spanning_parents(costs: LinkCosts) -> Ints | None:
    """Return the parents in the minimum spanning tree of the participating devices, shape (k,).

    This is Prim's algorithm; scipy's function takes an edge of zero cost for a missing one.
    """
    own_j, reach_j, receive_j = hop_weights(costs)
    weights = own_j + reach_j + receive_j
    k = len(weights)
    nearest, cheapest_j = np.zeros(k, dtype=np.intp), weights[0].copy()
    outside = np.arange(k) != 0
    for _ in range(k - 1):
        device = int(np.where(outside, cheapest_j, np.inf).argmin())
        if not np.isfinite(cheapest_j[device]):
            return None
        outside[device] = False
        closer = outside & (weights[device] < cheapest_j)
        nearest[closer], cheapest_j[closer] = device, weights[device][closer]
    nearest[0] = ROOT
    return _rooted_at_centre(nearest)


def _rooted_at_centre(parents: Ints) -> Ints:
    """Move the root to the middle of the longest path, found by two searches from its ends."""
    k = len(parents)
    below = np.flatnonzero(parents >= 0)
    hops = coo_array((np.ones(len(below)), (below, parents[below])), shape=(k, k)).tocsr()
    end = int(breadth_first_order(hops, 0, directed=False)[0][-1])
    order, towards = breadth_first_order(hops, end, directed=False)
    path = [order[-1]]
    while path[-1] != end:
        path.append(towards[path[-1]])
    _, above = breadth_first_order(hops, int(path[len(path) // 2]), directed=False)
    rooted: Ints = np.where(above >= 0, above, ROOT).astype(np.intp)  # scipy marks the root by -9999
    return rooted


def hubs_by_joules(costs: LinkCosts) -> Ints:
    """Return the devices that reach all others, the one with the cheapest star first, as indices below k."""
    weights = hop_weights(costs)
    for matrix in weights:
        np.fill_diagonal(matrix, 0.0)
    others = len(costs.devices) - 1
    star_j = weights.own.sum(axis=0) + weights.reach.max(axis=0, initial=0.0)
    star_j += others * weights.receive.max(axis=0, initial=0.0)
    cheapest_first: Ints = star_j.argsort(kind="stable")[: np.isfinite(star_j).sum()]
    return cheapest_first


def star_parents(k: int, hub: int) -> Ints:
    """Return the parents of a star of k devices."""
    parents = np.full(k, hub, dtype=np.intp)
    parents[hub] = ROOT
    return parents


def as_tree(parents: Ints, costs: LinkCosts) -> Tree:
    """Return the tree with the devices' numbers among all devices, absent ones included."""
    named = np.full(costs.num_devices, ABSENT, dtype=np.intp)
    named[costs.devices] = np.where(parents >= 0, costs.devices[parents], ROOT)
    return Tree(tuple(named.tolist()))
