"""The mean cost of a round's gossip on a changing graph: sampled rounds are priced one after the other."""

from collections.abc import Iterator
from dataclasses import replace
from itertools import groupby
from statistics import fmean

import numpy as np

from coordinator.network.changing import Rounds, mixing_of
from coordinator.schedule.pricing.asynchronous import AsyncRound, mean_round_s
from coordinator.schedule.pricing.contended import ContendedLinks, num_played, radio_j
from coordinator.schedule.pricing.cost_from_snr import CostInputs
from coordinator.schedule.pricing.frames import Cast, Hops, powers_w
from coordinator.schedule.pricing.grid import SlotGrid
from coordinator.schedule.pricing.simulation import AggregationSimulation
from coordinator.schedule.pricing.timing import async_times_s, contended_ends_s, gossip_ends_s
from coordinator.schedule.routes.costs import Cost
from protocol.arrays import Floats
from protocol.link.access.medium_access import Access
from protocol.link.access.rhythm import Computing
from protocol.link.access.round_slots import RoundSlots
from protocol.radio.hardware import fleet
from protocol.topology.links import Links

MAX_PRICED = 64
"""Rounds that are priced, evenly spread over the sample."""


def changing_gossip(inputs: CostInputs, rounds: Rounds) -> tuple[AggregationSimulation, Cost]:
    """Return the mean cost of a round, and the replay of all possible links."""
    experiment, simulation = inputs.experiment, inputs.simulation()
    grid = simulation.whole.grid
    devices, num_steps = fleet(experiment), experiment.aggregation.gossip_steps
    busy_s = np.array([own.local_steps * own.local_step_air_s for own in devices])
    work = Computing.of(experiment, grid.layout, max(inputs.network.usual_degrees))
    compute_s, most = work.training_s + num_steps * work.coding_s, MAX_PRICED
    if experiment.radio.contends:
        sent = rounds.degrees.sum(axis=1) if inputs.cast == "unicast" else (rounds.degrees > 0).sum(axis=1)
        most = num_played(experiment, sent.mean() * grid.layout.num_packets)
    numbers = np.linspace(0, len(rounds.of_run) - 1, min(len(rounds.of_run), most)).round().astype(int)
    priced = [
        _price(inputs, simulation, number, rounds.of_run[number], busy_s) for number in numbers.tolist()
    ]
    tx_j, rx_j = np.mean([(cost.tx_j, cost.rx_j) for cost in priced], axis=0)
    lengths_s, lead_s = [cost.air_s for cost in priced], None
    if experiment.aggregation.staleness_rounds:
        sampled = [
            _async_round(simulation, rounds.of_run[number], inputs.cast) for number in numbers.tolist()
        ]
        round_s, lead_s = mean_round_s(grid, sampled)
        lengths_s = [round_s]
    elif grid.of_gossip.num_slots:  # these need no replay, so all count
        lengths_s = [slots.end_air_s for slots in _slots(grid, rounds)]
    air_s = max(float(np.mean(lengths_s)) - compute_s, 0.0)
    collided = [cost.collided for cost in priced if cost.collided is not None]
    awake, sleep_w = rounds.awake_shares, experiment.device.sleep_power_w
    idle_w = awake * [own.idle_power_w for own in devices] + (1 - awake) * sleep_w

    def ends(ready_s: Floats) -> Floats:
        return np.broadcast_to(ready_s.max(axis=1, keepdims=True) + air_s, ready_s.shape)

    idle_j = idle_w * (air_s + compute_s - busy_s)
    return simulation, Cost(tx_j, rx_j, air_s, idle_j, ends, fmean(collided) if collided else None, lead_s)


def fullest_access(grid: SlotGrid, rounds: Rounds) -> Access:
    """Return the slots of the round with the longest superframe."""
    if not grid.of_gossip.num_slots:
        return grid.of_gossip
    return max((slots.access for slots in _slots(grid, rounds)), key=lambda access: access.superframe_s)


def _slots(grid: SlotGrid, rounds: Rounds) -> Iterator[RoundSlots]:
    return (grid.of_rounds.of(number, links, 0.0) for number, links in enumerate(rounds.of_run))


def _price(
    inputs: CostInputs, simulation: AggregationSimulation, round_: int, links: Links, busy_s: Floats
) -> Cost:
    """Return the cost of one round; its `air_s` includes computing."""
    slots = simulation.whole.grid.of_rounds.of(round_, links, 0.0)
    cost = _price_frames(inputs, simulation, round_, links, slots, busy_s)
    if not slots.announcing_s:
        return cost
    (tx_w, rx_w), header_s = powers_w(inputs.experiment), slots.access.side_airtime_s(0)
    tx_j, rx_j = header_s * (links.degrees > 0) * tx_w, header_s * links.degrees * rx_w
    return replace(cost, tx_j=cost.tx_j + tx_j, rx_j=cost.rx_j + rx_j)


def _price_frames(
    inputs: CostInputs,
    simulation: AggregationSimulation,
    round_: int,
    links: Links,
    slots: RoundSlots,
    busy_s: Floats,
) -> Cost:
    """Return the cost of one round without the energy of a policy's announcements."""
    experiment, (cut, grid) = inputs.experiment, simulation.whole
    access, length_s, medium = slots.access, slots.end_air_s, slots.medium
    if not len(links.senders):
        return Cost(np.zeros_like(busy_s), np.zeros_like(busy_s), length_s)
    if experiment.radio.kind == "analog":
        return replace(_analog(inputs, links), air_s=length_s)
    hops, num_steps, ready_s = _hops(links, inputs.cast), experiment.aggregation.gossip_steps, busy_s[None]
    if medium is not None:
        air = ContendedLinks(experiment, access, grid.layout, medium, hops)
        steps = air.steps(simulation.air.losses(hops, cut), (round_,), num_steps)
        on_s = contended_ends_s(hops, [step.took_s for step in steps])(ready_s).mean(axis=0) - busy_s
        return Cost(*radio_j(experiment, steps, on_s), length_s, collided=steps[0].collided)
    on_air = simulation.air.send(hops, cut, access, num_steps)
    if not access.num_slots:  # over parallel links, retransmissions make a round longer
        ends_s = gossip_ends_s(grid, access, hops, on_air)(ready_s)
        length_s = float(np.maximum(ends_s, length_s).mean())
    return Cost(on_air.tx_j, on_air.rx_j, length_s)


def _async_round(simulation: AggregationSimulation, links: Links, cast: Cast) -> AsyncRound:
    if not len(links.senders):
        return AsyncRound(None, links.awake)
    hops, (cut, grid) = _hops(links, cast), simulation.whole
    on_air = simulation.air.send(hops, cut, grid.of_gossip, 1)
    return AsyncRound(async_times_s(grid, grid.of_gossip, hops, on_air), links.awake)


def _hops(links: Links, cast: Cast) -> Hops:
    ways = zip(links.senders.tolist(), links.receivers.tolist(), strict=True)
    if cast == "unicast":
        return Hops.of((sender, [receiver]) for sender, receiver in ways)
    return Hops.of((sender, [to for _, to in its]) for sender, its in groupby(ways, lambda way: way[0]))


def _analog(inputs: CostInputs, links: Links) -> Cost:
    """Return the cost on the graph of one round: a sender's power depends on the others of its receiver."""
    graph = inputs.network.graph.edge_subgraph(map(tuple, links.pairs.tolist())).copy()
    graph.add_nodes_from(inputs.network.graph.nodes(data=True))
    network = replace(inputs.network, graph=graph, weights=mixing_of((links,)), rounds=None)
    return replace(inputs, network=network).gossip()[1]
