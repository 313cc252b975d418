"""The mean cost of a round's gossip on a changing graph: sampled rounds are priced one after the other."""

from dataclasses import replace
from itertools import groupby

import numpy as np

from coordinator.network.changing import Rounds, mixing_of
from coordinator.schedule.pricing.cost_from_snr import CostInputs
from coordinator.schedule.pricing.frames import Cast, Hops
from coordinator.schedule.pricing.simulation import AggregationSimulation
from coordinator.schedule.pricing.timing import gossip_ends_s
from coordinator.schedule.routes.costs import Cost, Floats
from protocol.link.rhythm import planned_compute_s
from protocol.link.round_end import round_end_s
from protocol.radio.hardware import fleet
from protocol.topology.links import Links

MAX_PRICED = 64
"""Rounds that are priced, evenly spread over the sample."""


def changing_gossip(inputs: CostInputs, rounds: Rounds) -> tuple[AggregationSimulation, Cost]:
    """Return the mean cost of a round, and the replay of all possible links."""
    experiment, simulation = inputs.experiment, inputs.simulation()
    cut, grid = simulation.whole
    devices, num_steps = fleet(experiment), experiment.aggregation.gossip_steps
    busy_s = np.array([own.local_steps * own.local_step_air_s for own in devices])
    compute_s = planned_compute_s(experiment)
    numbers = np.linspace(0, len(rounds.of_run) - 1, min(len(rounds.of_run), MAX_PRICED)).round().astype(int)
    tx_j, rx_j, clocks_s = np.zeros(len(devices)), np.zeros(len(devices)), np.zeros((1, len(devices)))
    for links in (rounds.of_run[number] for number in numbers):
        access = grid.of_gossip
        starts_s, which = np.unique(clocks_s, return_inverse=True)
        ends_s = [round_end_s(access, at_s, compute_s=compute_s, num_steps=num_steps) for at_s in starts_s]
        ready_s, clocks_s = clocks_s + busy_s, np.array(ends_s)[which].reshape(clocks_s.shape)
        if not len(links.senders):
            continue
        if experiment.radio.kind == "analog":
            cost = _analog(inputs, links)
            tx_j, rx_j = tx_j + cost.tx_j, rx_j + cost.rx_j
            continue
        hops = _hops(links, inputs.cast)
        on_air = simulation.air.send(hops, cut, access, num_steps)
        tx_j, rx_j = tx_j + on_air.tx_j, rx_j + on_air.rx_j
        clocks_s = np.maximum(clocks_s, gossip_ends_s(grid, access, hops, on_air)(ready_s))
    air_s = max(float(clocks_s.max(axis=1).mean()) / len(numbers) - compute_s, 0.0)
    awake, sleep_w = rounds.awake_shares, experiment.device.sleep_power_w
    idle_w = awake * [own.idle_power_w for own in devices] + (1 - awake) * sleep_w

    def ends(ready_s: Floats) -> Floats:
        return np.broadcast_to(ready_s.max(axis=1, keepdims=True) + air_s, ready_s.shape)

    idle_j = idle_w * (air_s + compute_s - busy_s)
    return simulation, Cost(tx_j / len(numbers), rx_j / len(numbers), air_s, idle_j, ends)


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
