"""Graphs that an unlucky seed leaves disconnected."""

from itertools import combinations
from math import dist

import networkx as nx
import pytest

from coordinator.network.graphs import build, graph_of, repair_of
from coordinator.network.network import lay_out, links_of
from hearsay.scaffold.project import read_example
from hearsay.sweeps.tuning import tuning_seeds
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load
from protocol.experiment.placement import first_places_m
from protocol.experiment.sections.graph import Graph
from protocol.random_streams import Purpose, sub_seed

LAB = """
import networkx as nx
import numpy as np

def random(num_devices, seed):
    return nx.gnp_random_graph(num_devices, 0.3, seed=np.random.RandomState(seed))

def near(positions_m):
    return nx.random_geometric_graph(len(positions_m), 45, pos=dict(enumerate(positions_m)))

def near_with_weights(positions_m):
    return [(a, b, 0.1) for a, b in near(positions_m).edges]

def never(num_devices, seed):
    return [(0, 1)]
"""


@pytest.fixture
def initial(tmp_path):
    """Return a function that loads the file of `hearsay init` with further settings."""
    (tmp_path / "lab.py").write_text(LAB)
    file = tmp_path / "experiment.toml"
    file.write_text(read_example("")[0])
    return lambda *settings: load(file, settings, notes=False)


def with_seed(experiment, seed):
    return experiment.model_copy(update={"seed": seed})


def positions(graph):
    return [list(position) for _, position in graph.nodes(data="position_m")]


def within(places_m, radius_m):
    graph = nx.empty_graph(len(places_m))
    graph.add_edges_from(
        (a, b) for a, b in combinations(graph, 2) if dist(places_m[a], places_m[b]) <= radius_m
    )
    return graph


@pytest.mark.parametrize("devices", [4, 8])
def test_every_seed_of_a_new_project_gets_a_graph(initial, devices):
    experiment = initial(f"devices={devices}")
    repaired = []
    for seed in (*range(1, 101), *tuning_seeds(())):
        graph = graph_of(with_seed(experiment, seed))
        places_m = first_places_m(100, devices, seed).tolist()
        drawn = within(places_m, 68)
        assert nx.is_connected(graph)
        assert positions(graph) == places_m
        assert set(drawn.edges) <= set(graph.edges)
        assert len(graph.edges) - len(drawn.edges) == nx.number_connected_components(drawn) - 1
        assert bool(repair_of(graph)) != nx.is_connected(drawn)
        repaired += [seed] * bool(repair_of(graph))
    assert len(repaired) >= 5


def test_added_links_are_the_shortest_by_brute_force():
    nums_added = set()
    for seed in range(30):
        graph = build(Graph(kind="geometric", radius_m=45), 6, seed=seed)
        places_m = positions(graph)
        drawn = within(places_m, 45)
        number = nx.number_connected_components(drawn) - 1
        connecting = [
            links
            for links in combinations(nx.non_edges(drawn), number)
            if nx.is_connected(nx.compose(drawn, nx.Graph(links)))
        ]
        best = min(connecting, key=lambda links: sum(dist(places_m[a], places_m[b]) for a, b in links))
        assert set(graph.edges) - set(drawn.edges) == set(best)
        nums_added.add(number)
    assert nums_added >= {0, 1, 2}


def test_line_names_the_seed_and_the_link():
    graph = build(Graph(kind="geometric", radius_m=40), 2, seed=8)
    assert repair_of(graph) == (
        "graph.kind = geometric: the graph of seed 8 is not connected, so it gets the shortest link that "
        f"connects it: 0-1 ({dist(*first_places_m(100, 2, 8)):.4g} m)"
    )


@pytest.mark.parametrize(
    ("settings", "draw"),
    [
        (
            Graph(kind="erdos_renyi", probability=0.1),
            lambda seed: nx.fast_gnp_random_graph(40, 0.1, seed=seed),
        ),
        (
            Graph(kind="watts_strogatz", degree=2, probability=0.8),
            lambda seed: nx.watts_strogatz_graph(40, 2, 0.8, seed=seed),
        ),
    ],
    ids=["erdos_renyi", "watts_strogatz"],
)
def test_random_edges_are_drawn_again_only_if_needed(settings, draw):
    redrawn = []
    for seed in range(12):
        graph = build(settings, 40, seed=seed)
        first = draw(sub_seed(seed, Purpose.GRAPH))
        assert nx.is_connected(graph)
        assert positions(graph) == first_places_m(100, 40, seed).tolist()
        assert nx.utils.edges_equal(graph.edges, first.edges) == nx.is_connected(first)
        assert repair_of(graph).endswith("its edges are drawn again") != nx.is_connected(first)
        assert graph.edges == build(settings, 40, seed=seed).edges
        redrawn += [tuple(graph.edges)] * (not nx.is_connected(first))
    assert len(set(redrawn)) == len(redrawn) > 1  # seeds stay independent


@pytest.mark.parametrize(("function", "repair"), [("random", "drawn again"), ("near", "shortest link")])
def test_custom_graphs_are_repaired(initial, function, repair):
    experiment = initial(f"graph.kind=lab:{function}")
    graphs = [lay_out(with_seed(experiment, seed)).graph for seed in range(4)]
    assert all(map(nx.is_connected, graphs))
    assert any(repair in repair_of(graph) for graph in graphs)


@pytest.mark.parametrize(
    "settings",
    [
        ["graph.radius_m=25"],
        ["graph.kind=erdos_renyi", "graph.probability=0.08"],
        ["graph.kind=lab:never"],
        ["graph.kind=lab:near_with_weights", "graph.weights=given", "seed=1000001"],
    ],
    ids=lambda settings: settings[0],
)
def test_refused_if_connected_graphs_are_rare_or_weights_are_given(initial, settings):
    with pytest.raises(BadInput, match=r"the graph has \d components") as refusal:
        lay_out(initial("method=dpsgd", *settings))
    assert ("rarely give a connected one" in str(refusal.value)) == ("lab:" not in settings[0])


@pytest.mark.parametrize(
    "settings",
    [[], ["graph.sleep_share=0.1"], ["aggregation.kind=server", "aggregation.clusters=8", "devices=16"]],
    ids=["fixed", "sleep", "clusters"],
)
def test_network_warns_of_its_repair(initial, settings):
    experiment = initial("seed=1000001", "graph.kind=geometric", "graph.radius_m=67", "rounds=2", *settings)
    network = lay_out(experiment)
    assert "seed 1000001 is not connected" in repair_of(network.graph)
    assert list(network.warnings(experiment)).count(repair_of(network.graph)) == 1


@pytest.mark.parametrize("kind", ["none", "server"])
def test_no_repair_is_named_where_the_graph_is_not_used(initial, kind):
    assert not repair_of(links_of(initial("seed=1000001", f"aggregation.kind={kind}"))[0])


def test_robust_rule_keeps_the_sparse_graph_of_an_unlucky_seed(initial):
    plain = initial("method=dpsgd", "devices=6", "seed=8")
    robust = initial("method=dpsgd", "devices=6", "seed=8", "aggregation.rule=krum")
    network = lay_out(robust)
    assert network.graph.edges == lay_out(plain).graph.edges
    assert any("no mixing on devices 0, 1, 2, 3, 4, 5;" in line for line in network.warnings(robust))
    with pytest.raises(BadInput, match="no honest device has more than"):
        lay_out(robust.model_copy(update={"devices": 4}))
