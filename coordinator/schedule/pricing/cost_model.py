"""Energy and duration of aggregations by tree, ring and gossip."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import combinations
from math import inf

import numpy as np

from coordinator.schedule.pricing.frames import Cast
from coordinator.schedule.pricing.simulation import AggregationSimulation
from coordinator.schedule.routes.costs import Cost, LinkCosts
from coordinator.schedule.routes.energy_tree import min_energy_tree
from coordinator.schedule.routes.ring import ring_order
from coordinator.schedule.routes.spanning import minimum_spanning_tree
from coordinator.schedule.routes.tree import Tree
from protocol.arrays import Bools


@dataclass(frozen=True, eq=False)
class CostModel:
    """Cost of sending one whole model over every link, for each way of splitting it into frames.

    Trees and rings are planned with these link costs, and use only links that exist. Their cost is that of
    the replay, which the energy ledger would charge.
    """

    chunked: LinkCosts
    """In frames that follow each other through a tree."""
    parted: LinkCosts
    """In one frame for each device of a ring."""
    simulation: AggregationSimulation
    linked: Bools
    """Whether the row has a link to the column; gossip also pays for those that deliver nothing."""
    analog: LinkCosts | None = None
    """In one analog signal, whose energy the replay does not compute; None with other radios."""

    def without(self, devices: Iterable[int]) -> "CostModel":
        """Return the costs without these devices."""
        gone = frozenset(devices)
        return replace(self, chunked=self.chunked.without(gone), parted=self.parted.without(gone))

    @cached_property
    def spanning_tree(self) -> Tree | None:
        """The cheapest tree of unicasts; None if some devices are cut off."""
        return minimum_spanning_tree(self.chunked)

    @cached_property
    def energy_tree(self) -> Tree | None:
        """A low-energy tree with multicast from parent to children; None if some devices are cut off."""
        return min_energy_tree(self.chunked)

    def low_energy_tree(self, *, multicast: bool) -> Tree | None:
        """Return the tree for multicast or unicast from parent to children; None if some are cut off."""
        return self.energy_tree if multicast else self.spanning_tree

    @cached_property
    def ring_order(self) -> tuple[int, ...] | None:
        """A low-energy ring; None if none was found."""
        return ring_order(self.parted)

    def tree(self, tree: Tree, *, multicast: bool) -> Cost:
        """Return the cost of an all-reduce over a tree."""
        return self.simulation.tree(tree, multicast=multicast)

    def ring(self, order: Sequence[int]) -> Cost:
        """Return the cost of a ring all-reduce."""
        return self.simulation.ring(order)

    def gossip(self, edges: Sequence[tuple[int, int]], *, gossip_steps: int, cast: Cast) -> Cost:
        """Return the cost of this many gossip steps over edges between participating devices."""
        sent = np.zeros_like(self.linked)
        a, b = np.array(edges, dtype=np.intp).reshape(-1, 2).T
        sent[a, b] = sent[b, a] = True
        if not self.linked[sent].all():
            return self._infinite()
        if self.analog is None:
            return self.simulation.gossip(edges, gossip_steps=gossip_steps, cast=cast)
        tx_j, rx_j = (gossip_steps * joules for joules in self.analog.of_unicasts(sent))
        return self.simulation.analog(tx_j, rx_j, edges, gossip_steps=gossip_steps)

    def all_pairs(self, *, cast: Cast) -> Cost:
        """Return the cost of an exchange in which every device sends to all others.

        Such an exchange averages exactly. The cost is infinite if a device receives next to nothing from
        another one.
        """
        devices = self.chunked.devices
        deaf = ~np.isfinite(self.chunked.tx_j[np.ix_(devices, devices)]) & ~np.eye(len(devices), dtype=bool)
        if deaf.any():
            return self._infinite()
        return self.gossip(list(combinations(devices.tolist(), 2)), gossip_steps=1, cast=cast)

    def _infinite(self) -> Cost:
        joules = np.full(self.chunked.num_devices, inf)
        return Cost(joules, joules, inf)
