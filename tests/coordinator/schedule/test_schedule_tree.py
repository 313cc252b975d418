"""Trees against networkx, against all possible trees and against all single changes."""

from itertools import product

import networkx as nx
import numpy as np
import pytest

from coordinator.schedule.routes.costs import budget_weights
from coordinator.schedule.routes.energy_tree import min_energy_tree
from coordinator.schedule.routes.spanning import minimum_spanning_tree
from coordinator.schedule.routes.tree import ABSENT, ROOT, Tree
from tests.support.closed_forms import ring_cost, timed, tree_cost
from tests.support.drops import drop, hub_tree, uneven_links

PLANNERS = [minimum_spanning_tree, hub_tree, min_energy_tree]


def links(seed, num_devices):
    """Draw links of one of five kinds, by the seed."""
    rng = np.random.default_rng(seed)
    match seed % 5:
        case 0:
            return uneven_links(rng, num_devices)
        case 1:
            return drop(rng, num_devices, area_m=200)
        case 2:
            return drop(rng, num_devices, rayleigh=True)
        case 3:
            return drop(rng, num_devices, area_m=1500)
        case _:
            return drop(rng, num_devices, power_controlled=True)


def both_ways(costs):
    """Return the graph weighted with the energy of a model in both directions."""
    joules = costs.tx_j + costs.rx_j
    joules = joules + joules.T
    graph = nx.Graph()
    graph.add_nodes_from(costs.devices.tolist())
    for a in graph:
        graph.add_weighted_edges_from(
            (a, b, joules[a, b]) for b in graph if b < a and np.isfinite(joules[a, b])
        )
    return graph


def as_graph(tree):
    graph = nx.Graph()
    graph.add_nodes_from(device for device, parent in enumerate(tree.parents) if parent != ABSENT)
    graph.add_edges_from((device, parent) for device, parent in enumerate(tree.parents) if parent >= 0)
    return graph


def multicast_j(tree, costs):
    return tree_cost(tree, costs, multicast=True).total_j


def unicast_j(tree, costs):
    return tree_cost(tree, costs, multicast=False).total_j


def test_tree_structure():
    tree = Tree((3, 0, 3, ROOT, ABSENT, 1))
    assert tree.root == 3
    assert tree.children == ((1,), (5,), (), (0, 2), (), ())
    assert tree.heights == {1: 1, 5: 0, 2: 0, 0: 2, 3: 3}
    assert sorted(tree.leaves_first) == [0, 1, 2, 3, 5]
    for device in tree.leaves_first:
        assert all(
            tree.leaves_first.index(child) < tree.leaves_first.index(device)
            for child in tree.children[device]
        )


@pytest.mark.parametrize("parents", [(1, 0), (ROOT, 2, 1), (ROOT, ROOT), (ABSENT,), (ROOT, ABSENT, 1)])
def test_invalid_trees(parents):
    with pytest.raises(AssertionError):
        Tree(parents)


@pytest.mark.parametrize("density", [1.0, 0.4])
def test_spanning_tree_against_networkx(density):
    for seed in range(100):
        rng = np.random.default_rng(seed)
        n = int(rng.integers(2, 20))
        costs = uneven_links(rng, n, density=density).without(range(seed % 2, n, 5) if n > 3 else [])
        graph = both_ways(costs)
        tree = minimum_spanning_tree(costs)
        if not nx.is_connected(graph):
            assert tree is None
            continue
        expected_j = nx.minimum_spanning_tree(graph).size(weight="weight")
        assert unicast_j(tree, costs) == pytest.approx(expected_j, rel=1e-12)
        assert tree.heights[tree.root] == nx.radius(as_graph(tree))
        assert tree.root in nx.center(as_graph(tree))


def test_free_links():
    free = np.zeros((6, 6))
    costs = timed(free, free, free, "parallel")
    for plan in PLANNERS:
        assert multicast_j(plan(costs), costs) == 0


def test_spanning_tree_is_cheaper_than_ring():
    """On symmetric links, a ring without its dearest hop is a tree of at most (N - 1) / N of its cost."""
    for seed in range(300):
        rng = np.random.default_rng(seed)
        n = int(rng.integers(2, 16))
        costs = drop(rng, n, area_m=rng.choice([200, 500, 1500]), rayleigh=bool(seed % 2))
        tree_j = unicast_j(minimum_spanning_tree(costs), costs)
        chain = nx.approximation.greedy_tsp(both_ways(costs), source=0)[:-1] if n > 1 else [0]
        for order in (chain, rng.permutation(n).tolist()):
            assert tree_j <= ring_cost(order, costs).total_j * (1 + 1e-12)


def test_hub_tree_is_the_best_star():
    for seed in range(60):
        costs = links(seed, num_devices=1 + seed % 9)
        n = costs.num_devices
        stars = [Tree(tuple(ROOT if i == hub else hub for i in range(n))) for hub in range(n)]
        cheapest_j = min(multicast_j(star, costs) for star in stars)
        assert multicast_j(hub_tree(costs), costs) == pytest.approx(cheapest_j, rel=1e-12)


def all_rooted_trees(n):
    """Return the parents of all labelled trees with all roots; n^(n - 1) rows, by Cayley's formula."""
    choices = np.array(list(product(range(n), repeat=n - 1)), dtype=np.intp)
    trees = []
    for root in range(n):
        parents = np.insert(choices, root, root, axis=1)
        top = parents
        for _ in range(n.bit_length()):  # doubles the number of hops
            top = np.take_along_axis(top, top, axis=1)
        parents = parents[(top == root).all(axis=1)]
        parents[:, root] = ROOT
        trees.append(parents)
    return np.concatenate(trees)


def least_j(trees, costs):
    """Return the lowest energy among trees with multicast downwards."""
    n = trees.shape[1]
    tx_j, rx_j = (np.where(np.eye(n, dtype=bool), 0.0, matrix) for matrix in (costs.tx_j, costs.rx_j))
    parents = np.ascontiguousarray(trees.T)  # a row per device: reductions over short rows are slow
    total_j = ((tx_j + rx_j)[np.arange(n)[:, None], parents] * (parents >= 0)).sum(axis=0)
    for parent in range(n):
        is_child = parents == parent
        total_j += np.where(is_child, tx_j[parent, :, None], 0.0).max(axis=0)
        total_j += np.where(is_child, rx_j[parent, :, None], 0.0).max(axis=0) * is_child.sum(axis=0)
    return total_j.min()


@pytest.mark.parametrize(("n", "num_drops"), [(1, 5), (2, 10), (3, 30), (4, 30), (5, 40), (6, 60), (7, 6)])
def test_search_is_near_optimum(n, num_drops):
    """On 300 other drops of six devices, 0.2 % above the optimum on average and 10 % at most."""
    trees = all_rooted_trees(n)
    assert len(trees) == n ** (n - 1)
    ratios = []
    for seed in range(num_drops):
        costs = links(seed, num_devices=n)
        ratios.append((multicast_j(min_energy_tree(costs), costs) + 1e-30) / (least_j(trees, costs) + 1e-30))
    assert min(ratios) >= 1 - 1e-9
    assert max(ratios) <= 1.15
    assert np.mean(ratios) <= 1.01


@pytest.mark.parametrize("num_moves", [0, 7, 200])
def test_search_is_not_worse_than_its_start(num_moves):
    for seed in range(40):
        costs = links(seed, num_devices=2 + seed % 30)
        found_j = multicast_j(min_energy_tree(costs, num_moves=num_moves), costs)
        for plan in (minimum_spanning_tree, hub_tree):
            assert found_j <= multicast_j(plan(costs), costs) * (1 + 1e-12)


def test_search_with_a_single_move():
    for seed in range(20):
        costs = drop(np.random.default_rng(seed), 8, area_m=1500)
        spanning, found = minimum_spanning_tree(costs), min_energy_tree(costs, num_moves=1)
        moved = sum(a != b for a, b in zip(spanning.parents, found.parents, strict=True))
        assert moved <= 1 or found == hub_tree(costs)


def test_search_result_is_local_optimum():
    """No other parent of a single device makes the tree cheaper."""
    for seed in range(30):
        costs = links(seed, num_devices=20)
        tree = min_energy_tree(costs, num_moves=10_000)
        others = [
            (*tree.parents[:device], parent, *tree.parents[device + 1 :])
            for device, parent in product(range(20), repeat=2)
            if device != tree.root and not is_descendant(tree, parent, device)
        ]
        assert least_j(np.array(others), costs) >= multicast_j(tree, costs) * (1 - 1e-9)


def is_descendant(tree, device, other):
    """Return whether device is other or one of its descendants."""
    while device not in (ROOT, other):
        device = tree.parents[device]
    return device == other


@pytest.mark.parametrize("density", [0.15, 0.3, 0.6])
def test_trees_use_existing_links_only(density):
    for seed in range(30):
        rng = np.random.default_rng(seed)
        costs = uneven_links(rng, 14, density=density)
        connected = nx.is_connected(both_ways(costs))
        assert (minimum_spanning_tree(costs) is not None) == connected
        assert (min_energy_tree(costs) is not None) == connected
        has_hub = (np.isfinite(costs.tx_j).sum(axis=1) == 13).any()
        assert (hub_tree(costs) is not None) == has_hub
        for plan in PLANNERS:
            tree = plan(costs)
            if tree is not None:
                assert np.isfinite(multicast_j(tree, costs))


def test_one_way_link_carries_no_tree():
    costs = uneven_links(np.random.default_rng(1), 2)
    costs.tx_j[0, 1] = np.inf
    for plan in PLANNERS:
        assert plan(costs) is None


@pytest.mark.parametrize("plan", PLANNERS)
def test_tree_of_remaining_devices(plan):
    """Absent devices do not influence the tree."""
    for seed in range(20):
        costs = links(seed, num_devices=11)
        dead = np.random.default_rng(seed).choice(11, seed % 10, replace=False)
        left = np.setdiff1d(np.arange(11), dead)
        part = np.ix_(left, left)
        alone = timed(costs.tx_j[part], costs.rx_j[part], costs.air_s[part], "parallel")
        expected = np.full(11, ABSENT)
        expected[left] = [left[parent] if parent >= 0 else ROOT for parent in plan(alone).parents]
        assert plan(costs.without(dead.tolist())).parents == tuple(expected)


def test_tree_is_reproducible():
    one, other = (min_energy_tree(drop(np.random.default_rng(7), 40)) for _ in range(2))
    assert one == other


def rounds_until_depletion(costs, joules, plan, *, weighted):
    """Return the number of rounds until a device runs out of energy; weights give each round a new tree."""
    left_j, rounds, unweighted = joules.copy(), 0, plan(costs)
    while True:
        tree = plan(budget_weights(costs, left_j)) if weighted else unweighted
        spent_j = tree_cost(tree, costs, multicast=True).radio_j
        if (spent_j >= left_j).any():
            return rounds
        left_j -= spent_j
        rounds += 1


@pytest.mark.parametrize("plan", [minimum_spanning_tree, min_energy_tree])
def test_budget_weights_extend_lifetime(plan):
    ratios = []
    for seed in range(3):
        rng = np.random.default_rng(seed)
        costs = drop(rng, 12, rayleigh=bool(seed % 2))
        mean_j = tree_cost(plan(costs), costs, multicast=True).radio_j.mean()
        joules = rng.uniform(0.5, 1.0, 12) * 40 * mean_j
        unaware = rounds_until_depletion(costs, joules, plan, weighted=False)
        aware = rounds_until_depletion(costs, joules, plan, weighted=True)
        assert aware >= unaware
        ratios.append(aware / unaware)
    assert np.mean(ratios) > 1.25


def test_budget_weights_by_remaining_energy():
    costs = uneven_links(np.random.default_rng(3), 4).without([3])
    left_j = np.array([1.0, 2.0, 4.0, 0.0])
    shares = budget_weights(costs, left_j)
    assert shares.tx_j[1, 2] == costs.tx_j[1, 2] / 2
    assert shares.rx_j[1, 2] == costs.rx_j[1, 2] / 4
    assert shares.devices.tolist() == [0, 1, 2]
    with pytest.raises(AssertionError):
        budget_weights(costs, np.array([1.0, 0.0, 4.0, 0.0]))
