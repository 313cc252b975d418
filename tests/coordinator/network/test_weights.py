"""Mixing matrices: doubly stochastic for all graphs, and with the theoretical eigenvalues."""

from math import cos, pi

import networkx as nx
import numpy as np
import pytest

from coordinator.network.graphs import build
from coordinator.network.mixing_matrix import mixing_matrix, spectral_gap
from protocol.experiment.sections.graph import Graph

GRAPHS = [
    Graph(kind="ring"),
    Graph(kind="torus"),
    Graph(kind="complete"),
    Graph(kind="star"),
    Graph(kind="erdos_renyi", probability=0.6),
    Graph(kind="watts_strogatz"),
    Graph(kind="geometric", radius_m=90),
    Graph(kind="expander"),
]


def spectrum(W):
    return np.sort(np.linalg.eigvalsh(W))


@pytest.mark.parametrize("rule", ["metropolis", "max_degree"])
@pytest.mark.parametrize("graph", GRAPHS, ids=lambda graph: graph.kind)
@pytest.mark.parametrize("n", [8, 20, 99])
def test_matrix_is_doubly_stochastic(graph, n, rule):
    for seed in range(3):
        network = build(graph, n, seed=seed)
        W = mixing_matrix(network, rule).toarray()
        assert W.shape == (n, n)
        assert W.dtype == np.float64
        assert (W == W.T).all()
        assert (W.diagonal() > 0).all()
        assert np.abs(W.sum(axis=0) - 1).max() <= 1e-12
        assert np.abs(W.sum(axis=1) - 1).max() <= 1e-12
        off_diagonal = W - np.diag(W.diagonal())
        assert ((off_diagonal > 0) == nx.to_numpy_array(network).astype(bool)).all()
        assert 0 < spectral_gap(W) <= 1 + 1e-12


@pytest.mark.parametrize("n", [1, 2, 3])
@pytest.mark.parametrize("rule", ["metropolis", "max_degree", "uniform"])
def test_smallest_networks_average_in_one_step(n, rule):
    W = mixing_matrix(nx.complete_graph(n), rule).toarray()
    assert np.allclose(W, 1 / n, rtol=0, atol=1e-15)
    assert spectral_gap(W) == pytest.approx(1, abs=1e-12)


def test_metropolis_weights():
    # Degrees 1, 3, 2, 2 of the devices 0, 1, 2, 3.
    W = mixing_matrix(nx.Graph([(0, 1), (1, 2), (1, 3), (2, 3)]), "metropolis").toarray()
    expected = np.array([[9, 3, 0, 0], [3, 3, 3, 3], [0, 3, 5, 4], [0, 3, 4, 5]]) / 12
    assert np.allclose(W, expected, rtol=0, atol=1e-15)


def test_max_degree_weights():
    W = mixing_matrix(nx.Graph([(0, 1), (1, 2), (1, 3), (2, 3)]), "max_degree").toarray()
    expected = np.array([[3, 1, 0, 0], [1, 1, 1, 1], [0, 1, 2, 1], [0, 1, 1, 2]]) / 4
    assert np.allclose(W, expected, rtol=0, atol=1e-15)


@pytest.mark.parametrize("graph", [Graph(kind=kind) for kind in ("ring", "torus", "complete", "expander")])
def test_rules_agree_on_regular_graph(graph):
    network = build(graph, 16, seed=1)
    uniform = mixing_matrix(network, "uniform").toarray()
    assert (uniform == mixing_matrix(network, "metropolis").toarray()).all()
    assert (uniform == mixing_matrix(network, "max_degree").toarray()).all()


def test_rows_follow_device_numbers():
    graph = nx.Graph()
    graph.add_nodes_from([3, 1, 0, 2])
    graph.add_edges_from([(3, 0), (0, 1), (1, 2)])
    assert (mixing_matrix(graph, "metropolis").toarray()[3] > 0).tolist() == [True, False, False, True]


def test_asymmetric_matrix_is_refused():
    with pytest.raises(AssertionError, match="symmetric"):
        mixing_matrix(nx.DiGraph([(0, 1), (1, 2)]), "max_degree").toarray()


@pytest.mark.parametrize("n", [3, 4, 5, 8, 33, 64])
def test_eigenvalues_of_ring(n):
    W = mixing_matrix(build(Graph(kind="ring"), n, seed=1), "metropolis").toarray()
    theory = [1 / 3 + 2 / 3 * cos(2 * pi * k / n) for k in range(n)]
    assert np.allclose(spectrum(W), np.sort(theory), rtol=0, atol=1e-12)
    assert spectral_gap(W) == pytest.approx(1 - max(map(abs, theory[1:])), abs=1e-12)


@pytest.mark.parametrize(("rows", "columns"), [(3, 3), (3, 5), (4, 6), (8, 8)])
def test_eigenvalues_of_torus(rows, columns):
    W = mixing_matrix(build(Graph(kind="torus", rows=rows), rows * columns, seed=1), "metropolis").toarray()
    theory = [
        (1 + 2 * cos(2 * pi * r / rows) + 2 * cos(2 * pi * c / columns)) / 5
        for r in range(rows)
        for c in range(columns)
    ]
    assert np.allclose(spectrum(W), np.sort(theory), rtol=0, atol=1e-12)
    assert spectral_gap(W) == pytest.approx(1 - max(map(abs, theory[1:])), abs=1e-12)


@pytest.mark.parametrize("n", [2, 3, 8, 40])
def test_complete_graph_mixes_in_one_round(n):
    W = mixing_matrix(build(Graph(kind="complete"), n, seed=1), "metropolis").toarray()
    assert np.allclose(W, 1 / n, rtol=0, atol=1e-15)
    assert spectral_gap(W) == pytest.approx(1, abs=1e-12)


@pytest.mark.parametrize("n", [3, 8, 40])
@pytest.mark.parametrize("rule", ["metropolis", "max_degree"])
def test_eigenvalues_of_star(n, rule):
    # W = I - L / n, and the Laplacian of a star has the eigenvalues 0, 1 (n - 2 times) and n.
    W = mixing_matrix(build(Graph(kind="star"), n, seed=1), rule).toarray()
    assert np.allclose(spectrum(W), [0] + [1 - 1 / n] * (n - 2) + [1], rtol=0, atol=1e-12)
    assert spectral_gap(W) == pytest.approx(1 / n, abs=1e-12)


@pytest.mark.parametrize("n", [3, 10, 31])
def test_eigenvalues_of_path(n):
    # W = I - L / 3, and the Laplacian of a path has the eigenvalues 2 - 2 cos(pi k / n).
    W = mixing_matrix(nx.path_graph(n), "max_degree").toarray()
    theory = [1 - (2 - 2 * cos(pi * k / n)) / 3 for k in range(n)]
    assert np.allclose(spectrum(W), np.sort(theory), rtol=0, atol=1e-12)


def test_gap_with_negative_eigenvalue():
    # Two devices that keep 0.1 and take 0.9: eigenvalues 1 and -0.8.
    assert spectral_gap(np.array([[0.1, 0.9], [0.9, 0.1]])) == pytest.approx(0.2, abs=1e-12)


def test_gap_without_links():
    assert spectral_gap(np.eye(3)) == pytest.approx(0, abs=1e-12)


def test_gap_of_single_device():
    assert spectral_gap(np.eye(1)) == 1.0


@pytest.mark.parametrize("graph", GRAPHS, ids=lambda graph: graph.kind)
def test_mixing_contracts_by_the_gap(graph):
    W = mixing_matrix(build(graph, 20, seed=1), "metropolis").toarray()
    x = np.random.default_rng(1).standard_normal(20)
    mixed = W @ x
    assert mixed.mean() == pytest.approx(x.mean(), abs=1e-14)
    before, after = np.linalg.norm(x - x.mean()), np.linalg.norm(mixed - x.mean())
    assert after <= (1 - spectral_gap(W)) * before + 1e-12


def test_expander_mixes_faster_than_ring():
    ring, expander = (
        spectral_gap(mixing_matrix(build(Graph(kind=kind), 128, seed=1), "metropolis").toarray())
        for kind in ("ring", "expander")
    )
    assert ring < 0.001
    assert expander > 0.1
