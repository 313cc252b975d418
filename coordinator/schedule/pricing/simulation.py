"""Costs of aggregations, replayed frame by frame over planned or reported links, as the energy ledger counts.

The result is the energy of every device for sending, receiving and idling, averaged over several draws of
fades and losses.
"""
# See docs/decisions/aggregation.md#costs-of-a-schedule

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

import numpy as np

from coordinator.network.network import Network
from coordinator.schedule.pricing.asynchronous import static_async_cost
from coordinator.schedule.pricing.contended import ContendedLinks, played_rounds, radio_j
from coordinator.schedule.pricing.frames import Cast, Hops, SimulatedLinks
from coordinator.schedule.pricing.grid import SlotGrid
from coordinator.schedule.pricing.segmentation import Segmentation
from coordinator.schedule.pricing.timing import (
    analog_ends_s,
    async_times_s,
    contended_ends_s,
    gossip_ends_s,
    refresh_ends_s,
    ring_ends_s,
    tree_ends_s,
)
from coordinator.schedule.routes.costs import Cost, Ends
from coordinator.schedule.routes.ring import ring_hops
from coordinator.schedule.routes.tree import Tree
from protocol.arrays import Floats
from protocol.experiment.experiment import Experiment
from protocol.link.access.medium_access import Turns
from protocol.link.access.power_medium import medium_of
from protocol.link.access.rhythm import has_room
from protocol.link.coding_cost import coding_cycles
from protocol.radio.hardware import fleet
from protocol.wire.codecs.codec import Layout

_ROUNDS_TO_SETTLE = 3


class RoundTimes(NamedTuple):
    """Times at which devices start and finish consecutive aggregations.

    Shapes (num_rounds, num_draws, num_devices).
    """

    ready_s: Floats
    end_s: Floats
    weights: Floats
    """Weight of each round; the last one stands for all later rounds of the epoch."""

    def mean(self, seconds: Floats) -> Floats:
        """Return the mean over rounds and draws, the first two axes."""
        means: Floats = np.average(seconds.mean(axis=1), axis=0, weights=self.weights)
        return means


def replay_rounds(experiment: Experiment, ends: Ends, busy_s: Floats) -> RoundTimes:
    """Replay the first aggregations of a run; each device computes for busy_s before each of them.

    A device waits for its turn, depending on when in the superframe it is ready. The first time this follows
    from its computing time, but soon always from the end of the previous aggregation.
    """
    aggregation, num_rounds = experiment.aggregation, experiment.rounds
    if aggregation.is_scheduled:
        num_rounds = min(num_rounds, aggregation.epoch_rounds)
    ready_s, end_s = list[Floats](), [np.zeros((1, len(busy_s)))]
    for _ in range(min(num_rounds, _ROUNDS_TO_SETTLE)):
        ready_s.append(end_s[-1] + busy_s)
        end_s.append(ends(ready_s[-1]))
    weights = np.ones(len(ready_s))
    weights[-1] += num_rounds - len(ready_s)
    shape = end_s[-1].shape
    return RoundTimes(
        np.stack([np.broadcast_to(moments_s, shape) for moments_s in ready_s]), np.stack(end_s[1:]), weights
    )


class Frames(NamedTuple):
    """One way of splitting the model into frames, and the slots for them."""

    cut: Segmentation
    grid: SlotGrid

    @classmethod
    def of(
        cls, experiment: Experiment, network: Network, layouts: tuple[Layout, ...], *, scheduled: bool
    ) -> "Frames":
        """Split the model into frames of these layouts; scheduled: they are for a tree or a ring."""
        largest = max(layouts, key=lambda layout: layout.payload_bytes)
        return cls(
            Segmentation.of(layouts, experiment, slowest=network.slowest, scheduled=scheduled),
            SlotGrid(experiment, largest, network),
        )


@dataclass(frozen=True, eq=False)
class AggregationSimulation:
    """Replays aggregations over the links of an experiment."""

    experiment: Experiment
    air: SimulatedLinks
    whole: Frames
    """Frames of gossip."""
    chunked: Frames
    """Frames of a tree."""
    parted: Frames
    """Frames of a ring."""
    refresh: "AggregationSimulation | None" = None
    """Replay of the digital gossip that refreshes analog copies."""

    def tree(self, tree: Tree, *, multicast: bool) -> Cost:
        """Return the cost of an all-reduce over a tree."""
        cut, grid = self.chunked
        ways = tree.hops(multicast=multicast)
        if not ways:
            return self._nothing()
        most = max(map(len, tree.children))
        turns = Turns(data=1 + (1 if multicast else most), ack=1 + most)
        access, hops = grid.of_schedule(turns, grid.network.slowest_over(ways)), Hops.of(ways)
        on_air = self.air.send(hops, cut, access, cut.num_frames)
        return self._cost(on_air.tx_j, on_air.rx_j, hops, tree_ends_s(grid, access, tree, hops, on_air))

    def ring(self, order: Sequence[int]) -> Cost:
        """Return the cost of a ring all-reduce."""
        cut, grid = self.parted
        if len(order) == 1:
            return self._nothing()
        ways = ring_hops(order)
        access = grid.of_schedule(Turns(data=1, ack=1), grid.network.slowest_over(ways))
        hops = Hops.of(ways)
        on_air = self.air.send(hops, cut, access, 2 * (len(order) - 1))
        return self._cost(on_air.tx_j, on_air.rx_j, hops, ring_ends_s(grid, access, hops, on_air))

    def gossip(self, edges: Iterable[tuple[int, int]], *, gossip_steps: int, cast: Cast) -> Cost:
        """Return the cost of this many digital gossip steps over the edges of a graph."""
        cut, grid = self.whole
        hops, access = Hops.to_neighbours(edges, cast), grid.of_gossip
        if not len(hops.senders):
            return self._nothing()
        access = replace(access, data_turns=max(grid.network.max_degree, 1) if cast == "unicast" else 1)
        if access.radio.contends:
            return self._contended(hops, gossip_steps)
        on_air = self.air.send(hops, cut, access, gossip_steps)
        airtime_varies = access.radio.attempts > 1 or access.radio.rate == "adaptive"
        if self.experiment.aggregation.staleness_rounds and airtime_varies and gossip_steps == 1:
            return static_async_cost(grid, async_times_s(grid, access, hops, on_air), on_air)
        ends = gossip_ends_s(grid, access, hops, on_air)
        has_pauses = access.num_slots and has_room(self.experiment) and access.radio.attempts == 1
        in_pauses_s = (gossip_steps - 1) * self._coding_s() if has_pauses else 0.0
        return self._cost(on_air.tx_j, on_air.rx_j, hops, ends, in_pauses_s)

    def analog(
        self, tx_j: Floats, rx_j: Floats, edges: Sequence[tuple[int, int]], *, gossip_steps: int
    ) -> Cost:
        """Return the cost of this many analog gossip steps; tx_j, rx_j: for their sending and receiving.

        The result is the mean over rounds with and without a refresh, which replaces the last gossip step.
        """
        hops = Hops.to_neighbours(edges, "unicast")
        if not len(hops.senders):
            return self._nothing()
        sums_s = analog_ends_s(self.whole.grid, hops, gossip_steps)
        if self.refresh is None:
            return self._cost(tx_j, rx_j, hops, sums_s)
        share = 1 / self.experiment.radio.analog.refresh_rounds
        before_s = analog_ends_s(self.whole.grid, hops, gossip_steps - 1)
        refresh = self.refresh.gossip(edges, gossip_steps=1, cast=self.refresh.experiment.radio.cast)
        assert refresh.ends is not None
        refreshed_s = refresh_ends_s(self.refresh.whole.grid, hops, refresh.ends)

        def ends_s(ready_s: Floats) -> Floats:
            return (1 - share) * sums_s(ready_s) + share * refreshed_s(before_s(ready_s))

        left = 1 - share / gossip_steps
        tx_j, rx_j = left * tx_j + share * refresh.tx_j, left * rx_j + share * refresh.rx_j
        return self._cost(tx_j, rx_j, hops, ends_s)

    def _contended(self, hops: Hops, gossip_steps: int) -> Cost:
        """Return the cost of gossip with random access; a device listens whenever it does not send."""
        experiment, (cut, grid) = self.experiment, self.whole
        links = zip(hops.senders[hops.of_links].tolist(), hops.receivers.tolist(), strict=True)
        medium = medium_of(experiment, grid.of_gossip, links, grid.sensed_power)
        air = ContendedLinks(experiment, grid.of_gossip, grid.layout, medium, hops)
        rounds = played_rounds(experiment, len(hops.senders) * grid.layout.num_packets)
        steps = air.steps(self.air.losses(hops, cut), rounds, gossip_steps)
        ends = contended_ends_s(hops, [step.took_s for step in steps])
        moments = replay_rounds(experiment, ends, self._busy_s())
        tx_j, rx_j = radio_j(experiment, steps, moments.mean(moments.end_s - moments.ready_s))
        return replace(self._cost(tx_j, rx_j, hops, ends), collided=steps[0].collided)

    def _nothing(self) -> Cost:
        nothing = np.zeros(self.experiment.devices)
        return Cost(nothing, nothing, 0.0)

    def _coding_s(self) -> Floats | float:
        """Return how long each device compresses in a gossip step."""
        if not self.experiment.codec.compresses:
            return 0.0
        devices, grid = fleet(self.experiment), self.whole.grid
        degrees = grid.network.graph.degree
        cycles = [coding_cycles(self.experiment, grid.layout, degrees[k]) for k in range(len(devices))]
        coding_s: Floats = np.array(cycles) / [own.cpu_hz for own in devices]
        return coding_s

    def _busy_s(self) -> Floats:
        """Return how long each device computes before an aggregation."""
        busy_s = np.array([own.local_steps * own.local_step_air_s for own in fleet(self.experiment)])
        # A fitted grid has a pause for the compression of each further gossip step.
        num_steps = 1 if has_room(self.experiment) else self.experiment.aggregation.gossip_steps
        return busy_s + num_steps * self._coding_s()

    def _cost(
        self, tx_j: Floats, rx_j: Floats, hops: Hops, ends: Ends, in_pauses_s: Floats | float = 0.0
    ) -> Cost:
        """Add the idle energy of devices from the end of their training to the end of the aggregation.

        in_pauses_s: computing between superframes, which is no part of this cost.
        """
        devices, members = fleet(self.experiment), np.unique(hops.senders)
        moments = replay_rounds(self.experiment, ends, self._busy_s())
        moments = moments._replace(ready_s=moments.ready_s + in_pauses_s)
        last_ready_s, last_end_s = (m[..., members].max(axis=2) for m in (moments.ready_s, moments.end_s))
        idle_w = np.array([own.idle_power_w for own in devices])
        return Cost(
            tx_j,
            rx_j,
            float(moments.mean(last_end_s - last_ready_s)),
            idle_w * moments.mean(moments.end_s - moments.ready_s),
            ends,
        )
