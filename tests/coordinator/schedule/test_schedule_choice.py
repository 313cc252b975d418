"""The choice among tree, ring and gossip, by channel state, deadline and energy."""

from dataclasses import dataclass, replace
from itertools import combinations

import networkx as nx
import numpy as np
import pytest

from coordinator.schedule.kind_choice import Channel, GossipAlternative, choose
from coordinator.schedule.pricing.cost_model import CostModel
from coordinator.schedule.routes.energy_tree import min_energy_tree
from coordinator.schedule.routes.ring import ring_order
from tests.support.closed_forms import gossip, ring_cost, timed, tree_cost
from tests.support.drops import drop, uneven_links

N = 10
NOW = drop(np.random.default_rng(1), N, area_m=1500, rayleigh=True)
MEAN = drop(np.random.default_rng(1), N, area_m=1500)
ALL_PAIRS = tuple(combinations(range(N), 2))
COSTLY_GOSSIP = GossipAlternative(ALL_PAIRS, gossip_steps=66, averages=True, cast="unicast")


@dataclass(frozen=True, eq=False)
class ClosedForms(CostModel):
    """Prices aggregations by formulas, since these link costs have no experiment to replay."""

    chunks: int = 1

    def tree(self, tree, *, multicast):
        return tree_cost(tree, self.chunked, multicast=multicast, chunks=self.chunks)

    def ring(self, order):
        return ring_cost(order, self.parted)

    def gossip(self, edges, **how):
        return gossip(self.chunked, edges, **how)


def channel_of(mean, now=None, chunks=1, **known):
    """Return a channel whose link costs do not depend on the number of chunks."""
    prices = {
        id(costs): ClosedForms(costs, costs, None, None, chunks=chunks)
        for costs in (mean, now)
        if costs is not None
    }
    return Channel(prices[id(mean)], prices.get(id(now)), **known)


def test_stable_channel_uses_reported_snrs():
    choice = choose(channel_of(mean=MEAN, now=NOW, coherence_s=1.01, epoch_s=1.0), COSTLY_GOSSIP)
    assert choice.kind == "tree"
    assert choice.tree == min_energy_tree(NOW)
    assert choice.ring == ring_order(NOW)
    assert choice.costs["tree"].total_j < choice.costs["ring"].total_j < choice.costs["gossip"].total_j


@pytest.mark.parametrize("now", [None, NOW], ids=["unknown", "changing"])
def test_changing_channel_uses_mean_snrs(now):
    choice = choose(
        channel_of(mean=MEAN, now=now, coherence_s=1.0, epoch_s=1.0, correlation=0.9), COSTLY_GOSSIP
    )
    assert (choice.tree, choice.ring) == (min_energy_tree(MEAN), ring_order(MEAN))
    assert choice.costs["ring"].total_j == ring_cost(ring_order(MEAN), MEAN).total_j
    assert choice.costs["tree"].total_j == tree_cost(min_energy_tree(MEAN), MEAN, multicast=True).total_j
    assert "planned for mean SNRs" in choice.reason


def test_correlated_reports_imply_stable_channel():
    choice = choose(
        channel_of(mean=MEAN, now=NOW, coherence_s=0.0, epoch_s=1.0, correlation=0.91), COSTLY_GOSSIP
    )
    assert choice.tree == min_energy_tree(NOW)


def test_coherence_time_must_exceed_epoch():
    channel = channel_of(mean=MEAN, now=NOW, coherence_s=5.0, epoch_s=4.0)
    stays = choose(channel, COSTLY_GOSSIP)
    assert stays.tree == min_energy_tree(NOW)
    assert stays.reason.endswith("planned for reported SNRs: coherence time 5 s, epoch 4 s")
    assert choose(replace(channel, epoch_s=5.0), COSTLY_GOSSIP).tree == min_energy_tree(MEAN)


def test_gossip_is_chosen_if_cheapest():
    """On a chain of ten a tree takes 9 + 8 transmissions, and a gossip step 10."""
    costs = timed(np.ones((N, N)), np.zeros((N, N)), np.ones((N, N)), "parallel")
    costs.tx_j[np.abs(np.subtract.outer(range(N), range(N))) == 1] = 0.1
    chain = tuple((i, i + 1) for i in range(N - 1))
    one_gossip_step = choose(
        channel_of(mean=costs, now=costs), GossipAlternative(chain, 1, True, "broadcast")
    )
    assert one_gossip_step.kind == "gossip"
    assert one_gossip_step.costs["gossip"].total_j == pytest.approx(1.0)
    assert one_gossip_step.costs["tree"].total_j == pytest.approx(1.7)
    two_gossip_steps = choose(
        channel_of(mean=costs, now=costs), GossipAlternative(chain, 2, True, "broadcast")
    )
    assert two_gossip_steps.kind == "tree"
    assert two_gossip_steps.costs["gossip"].total_j == pytest.approx(2.0)


def test_deadline_excludes_slow_schedules():
    channel = channel_of(mean=MEAN, now=NOW)
    costs = choose(channel, COSTLY_GOSSIP).costs
    assert costs["ring"].air_s < costs["tree"].air_s < costs["gossip"].air_s
    between_s = (costs["ring"].air_s + costs["tree"].air_s) / 2
    assert choose(channel, COSTLY_GOSSIP, deadline_s=costs["tree"].air_s).kind == "tree"
    choice = choose(channel, COSTLY_GOSSIP, deadline_s=between_s)
    assert choice.kind == "ring"
    assert "tree misses the deadline" in choice.reason
    hopeless = choose(channel, COSTLY_GOSSIP, deadline_s=costs["ring"].air_s / 2)
    assert hopeless.kind == "ring"
    assert "none meets the deadline" in hopeless.reason


def test_chunks_shorten_tree_aggregation():
    path = np.full((5, 5), np.inf)
    for i in range(4):
        path[i, i + 1] = path[i + 1, i] = 1.0
    costs = timed(path, np.zeros((5, 5)), path, "parallel")
    costly_gossip = GossipAlternative(((0, 1),), 197, True, "unicast")
    assert choose(channel_of(mean=costs, now=costs), costly_gossip).costs["tree"].air_s == 4.0
    quick = choose(channel_of(mean=costs, now=costs, chunks=8), costly_gossip)
    assert quick.costs["tree"].air_s == (4 + 7) / 8


def test_graph_without_ring():
    star = np.full((N, N), np.inf)
    star[0, 1:] = star[1:, 0] = 1.0
    costs = timed(star, np.zeros((N, N)), star, "parallel")
    gossip = GossipAlternative(tuple((0, i) for i in range(1, N)), 31, True, "broadcast")
    choice = choose(channel_of(mean=costs, now=costs), gossip)
    assert (choice.kind, choice.ring) == ("tree", None)
    assert set(choice.costs) == {"tree", "gossip"}
    unknown = choose(channel_of(mean=costs), replace(gossip, averages=False))
    assert (unknown.kind, set(unknown.costs)) == ("tree", {"tree"})
    assert unknown.reason.endswith("planned for mean SNRs: no channel report yet")


def test_disconnected_devices_use_gossip():
    apart = uneven_links(np.random.default_rng(1), 4, density=0.0)
    choice = choose(channel_of(mean=apart, now=apart), GossipAlternative(((0, 1),), 1, False, "broadcast"))
    assert choice.kind == "gossip"
    assert choice.costs == {}
    assert choice.reason == (
        "gossip: neither tree nor ring connects all devices; "
        "planned for mean SNRs: at the reported SNRs no tree connects all devices"
    )


def test_gossip_without_consensus_is_excluded():
    never = GossipAlternative(ALL_PAIRS, 1, False, "broadcast")
    choice = choose(channel_of(mean=MEAN, now=NOW), never)
    assert "gossip" not in choice.costs


def test_free_links_use_a_tree():
    free = np.zeros((N, N))
    costs = timed(free, free, free, "parallel")
    choice = choose(channel_of(mean=costs, now=costs), COSTLY_GOSSIP)
    assert choice.kind == "tree"
    assert all(cost.total_j == 0 for cost in choice.costs.values())


def test_reason_names_alternatives():
    choice = choose(channel_of(mean=MEAN, now=NOW, coherence_s=60.0, epoch_s=8.0), COSTLY_GOSSIP)
    tree_j, ring_j, gossip_j = (f"{choice.costs[name].total_j:.3g} J" for name in ("tree", "ring", "gossip"))
    assert choice.reason == (
        f"tree: {tree_j}, ring {ring_j}, gossip {gossip_j}; "
        f"planned for reported SNRs: coherence time 60 s, epoch 8 s"
    )


def test_choice_excludes_dead_devices():
    channel = channel_of(mean=MEAN.without([2, 5]), now=NOW.without([2, 5]))
    choice = choose(channel, COSTLY_GOSSIP)
    assert sorted(choice.ring) == [0, 1, 3, 4, 6, 7, 8, 9]
    assert all(cost.radio_j[[2, 5]].sum() == 0 for cost in choice.costs.values())
    assert set(choice.costs) == set(choose(channel_of(mean=MEAN, now=NOW), COSTLY_GOSSIP).costs)


def test_single_remaining_device():
    alone = MEAN.without(range(1, N))
    choice = choose(channel_of(mean=alone, now=alone), COSTLY_GOSSIP)
    assert choice.kind == "tree"
    assert all(cost.total_j == cost.air_s == 0 for cost in choice.costs.values())


def test_costs_on_sparse_graph():
    graph = nx.cycle_graph(6)
    joules = np.full((6, 6), np.inf)
    for a, b in graph.edges:
        joules[a, b] = joules[b, a] = 1.0
    costs = timed(joules, np.zeros((6, 6)), joules, "tdma")
    choice = choose(
        channel_of(mean=costs, now=costs), GossipAlternative(tuple(graph.edges), 7, True, "broadcast")
    )
    assert set(choice.costs) == {"tree", "ring", "gossip"}
    assert choice.costs["ring"].total_j == pytest.approx(2 * 5 / 6 * 6)
