"""The ring's order: existing links only, and compared with all possible tours."""

from itertools import permutations

import networkx as nx
import numpy as np
import pytest

from coordinator.schedule.routes.ring import ring_order
from tests.support.closed_forms import ring_cost, timed
from tests.support.drops import drop, uneven_links


def all_tours(n):
    """Return all orders that begin with device 0, shape ((n - 1)!, n)."""
    orders = np.array(list(permutations(range(1, n))), dtype=np.intp)
    return np.insert(orders, 0, 0, axis=1)


def lengths_j(tours, costs):
    joules = costs.tx_j + costs.rx_j
    return joules[tours, np.roll(tours, -1, axis=1)].sum(axis=1)


def length_j(order, costs):
    return float(lengths_j(np.array([order]), costs)[0])


def links_of(graph, seed):
    """Draw symmetric link costs for the edges of a graph."""
    n = len(graph)
    joules = np.full((n, n), np.inf)
    for (a, b), drawn in zip(
        graph.edges, np.random.default_rng(seed).uniform(0.5, 1.5, graph.size()), strict=True
    ):
        joules[a, b] = joules[b, a] = drawn
    return timed(joules, np.zeros((n, n)), joules, "parallel")


@pytest.mark.parametrize(
    ("n", "num_drops"), [(1, 2), (2, 10), (3, 40), (4, 40), (5, 60), (6, 60), (7, 60), (8, 60)]
)
def test_order_is_near_optimum(n, num_drops):
    """On average 0.02 % above the optimum on these drops, a third of them with asymmetric links."""
    tours, ratios = all_tours(n), []
    for seed in range(num_drops):
        rng = np.random.default_rng(seed)
        costs = uneven_links(rng, n) if seed % 3 == 0 else drop(rng, n, rayleigh=seed % 3 == 1)
        order = ring_order(costs)
        assert sorted(order) == list(range(n))
        if n > 1:
            ratios.append(length_j(order, costs) / lengths_j(tours, costs).min())
    assert all(ratio >= 1 - 1e-12 for ratio in ratios)
    assert max(ratios, default=1.0) <= 1.1
    assert np.mean(ratios or [1.0]) <= 1.005


def changed(order, length):
    """Yield all orders with one segment of a given length reversed or moved."""
    n = len(order)
    for start in range(n):
        turned = order[start:] + order[:start]
        piece, rest = turned[:length], turned[length:]
        for cut in range(len(rest) + 1 if length <= 3 else 1):
            yield rest[:cut] + piece + rest[cut:]
            yield rest[:cut] + piece[::-1] + rest[cut:]


TORUS = nx.convert_node_labels_to_integers(nx.grid_2d_graph(5, 7, periodic=True))


@pytest.mark.parametrize(
    "draw",
    [
        lambda seed: drop(np.random.default_rng(seed), 40),
        lambda seed: uneven_links(np.random.default_rng(seed), 40),
        lambda seed: uneven_links(np.random.default_rng(seed), 40, density=0.2),
        lambda seed: links_of(shuffled(TORUS, seed), seed),
    ],
    ids=["drop", "uneven", "sparse", "torus"],
)
def test_order_is_local_optimum(draw):
    """Reversing or moving a segment never shortens the ring."""
    for seed in range(2):
        costs = draw(seed)
        order = ring_order(costs)
        others = np.array([other for length in range(1, len(order)) for other in changed(order, length)])
        assert lengths_j(others, costs).min() >= length_j(order, costs) * (1 - 1e-9)


@pytest.mark.parametrize(("density", "num_drops"), [(0.35, 40), (0.5, 20), (0.7, 20)])
def test_order_on_random_sparse_links(density, num_drops):
    tours, num_found, num_existing = all_tours(8), 0, 0
    for seed in range(num_drops):
        costs = uneven_links(np.random.default_rng(seed), 8, density=density)
        order = ring_order(costs)
        exists = bool(np.isfinite(lengths_j(tours, costs)).any())
        num_existing += exists
        if order is not None:
            assert sorted(order) == list(range(8))
            assert np.isfinite(length_j(order, costs))
            assert exists
            num_found += 1
    assert num_existing >= 5
    assert num_found >= 0.95 * num_existing


def shuffled(graph, seed):
    names = np.random.default_rng(seed).permutation(len(graph)).tolist()
    return nx.relabel_nodes(graph, dict(enumerate(names)))


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(
    "graph",
    [
        nx.cycle_graph(100),
        nx.convert_node_labels_to_integers(nx.grid_2d_graph(10, 10)),
        TORUS,
        nx.circulant_graph(60, [1, 7]),
        nx.random_regular_graph(3, 60, seed=1),
        nx.complete_bipartite_graph(20, 20),
    ],
    ids=["ring", "grid", "torus", "circulant", "regular", "bipartite"],
)
def test_order_on_sparse_graphs(graph, seed):
    costs = links_of(shuffled(graph, seed), seed)
    order = ring_order(costs)
    assert sorted(order) == list(range(len(graph)))
    assert np.isfinite(ring_cost(order, costs).total_j)


def test_hidden_ring_is_found():
    num_found = 0
    for seed in range(12):
        hidden = shuffled(nx.cycle_graph(100), seed)
        costs = links_of(nx.compose(hidden, nx.gnp_random_graph(100, 0.02, seed=seed)), seed)
        num_found += ring_order(costs) is not None
    assert num_found >= 11


@pytest.mark.parametrize(
    "graph",
    [
        nx.star_graph(9),
        nx.path_graph(6),
        nx.petersen_graph(),
        nx.empty_graph(3),
        nx.disjoint_union(nx.cycle_graph(4), nx.cycle_graph(5)),
        nx.complete_bipartite_graph(4, 5),
    ],
    ids=["star", "path", "petersen", "empty", "two rings", "bipartite"],
)
def test_graphs_without_tour(graph):
    assert ring_order(links_of(graph, 1)) is None


def test_no_tour_if_a_device_only_receives():
    costs = links_of(nx.complete_graph(4), 1)
    costs.tx_j[0] = np.inf
    assert ring_order(costs) is None


def test_one_way_links():
    joules = np.full((5, 5), np.inf)
    one_way = [0, 3, 1, 4, 2]
    joules[one_way, np.roll(one_way, -1)] = 1.0
    costs = timed(joules, np.zeros((5, 5)), joules, "parallel")
    assert ring_order(costs) == tuple(one_way)


def test_free_links():
    free = np.zeros((5, 5))
    assert sorted(ring_order(timed(free, free, free, "parallel"))) == [0, 1, 2, 3, 4]


def test_order_of_remaining_devices():
    """Absent devices do not influence the order."""
    for seed in range(15):
        costs = drop(np.random.default_rng(seed), 12)
        dead = np.random.default_rng(seed).choice(12, seed % 11, replace=False)
        left = np.setdiff1d(np.arange(12), dead)
        part = np.ix_(left, left)
        alone = timed(costs.tx_j[part], costs.rx_j[part], costs.air_s[part], "parallel")
        assert ring_order(costs.without(dead.tolist())) == tuple(left[list(ring_order(alone))])


def test_order_is_reproducible():
    one, other = (ring_order(drop(np.random.default_rng(7), 40)) for _ in range(2))
    assert one == other
