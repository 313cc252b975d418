"""The links of a round, against brute force, closed forms and the weights of fixed graphs."""

from collections import Counter
from itertools import combinations
from math import comb, dist

import networkx as nx
import numpy as np
import pytest
from scipy.stats import chisquare

from coordinator.network.changing import mixing_of
from coordinator.network.mixing_matrix import mixing_matrix
from coordinator.network.network import lay_out
from hearsay.testing import check_graph
from protocol.errors import BadInput
from protocol.experiment.files.overrides import with_overrides
from protocol.experiment.files.toml_file import load
from protocol.experiment.files.toml_text import parse_toml
from protocol.radio.mobility import Walk
from protocol.topology.sources import Fixed
from protocol.topology.topology import Topology

MOVING = ("graph.range_m=30", "mobility.round_s=10")
KINDS = {
    "in range": MOVING,
    "pairs": ("graph.kind=random_pairs",),
    "exponential": ("graph.kind=exponential",),
    "random neighbours": ("graph.fanout=3",),
    "asleep in range": (*MOVING, "graph.sleep_share=0.3"),
}


def experiment(*settings):
    return with_overrides(parse_toml("devices = 11"), settings, source="f")


def matrix(topology, round_):
    return mixing_of((topology.at(round_),)).toarray()


@pytest.mark.parametrize("settings", KINDS.values(), ids=KINDS)
def test_rows_depend_only_on_seed_and_round(settings):
    ascending, any_order, other = (Topology(experiment(*settings, f"seed={seed}")) for seed in (1, 1, 2))
    expected = [matrix(ascending, round_) for round_ in range(8)]
    for round_ in (7, 2, 2, 5, 0):
        np.testing.assert_array_equal(matrix(any_order, round_), expected[round_])
    assert not np.array_equal(expected[0], expected[1])
    assert np.array_equal(matrix(other, 3), expected[3]) == (settings == KINDS["exponential"])


@pytest.mark.parametrize("settings", KINDS.values(), ids=KINDS)
def test_both_ends_agree_on_a_link_that_is_possible(settings):
    topology = Topology(experiment(*settings))
    possible = set(map(tuple, topology.source.possible().tolist()))
    for round_ in range(8):
        rows = [topology.at(round_).row(device) for device in range(11)]
        heard = {(j, i): weight for i, row in enumerate(rows) for j, weight in row.weights.items()}
        assert heard == {(j, i): weight for j, row in enumerate(rows) for i, weight in row.shares.items()}
        assert {tuple(sorted(link)) for link in heard} <= possible
        assert all(sum(row.weights.values()) < 1 and (row.is_awake or not row.partners) for row in rows)


@pytest.mark.parametrize("rule", ["metropolis", "max_degree"])
def test_a_round_in_range_is_the_geometric_graph_of_the_walks(rule):
    moving = experiment(*MOVING, f"graph.weights={rule}")
    starts_m = nx.get_node_attributes(lay_out(experiment()).graph, "position_m")
    walks = [Walk(moving.mobility, 100, starts_m[device], seed=1, device=device) for device in range(11)]
    topology, pieces = Topology(moving), set()
    for round_ in range(10):
        graph, places_m = nx.empty_graph(11), [walk.place_m(round_) for walk in walks]
        graph.add_edges_from(
            (a, b) for a, b in combinations(graph, 2) if dist(places_m[a], places_m[b]) <= 30
        )
        np.testing.assert_allclose(matrix(topology, round_), mixing_matrix(graph, rule).toarray(), atol=1e-15)
        pieces.add(nx.number_connected_components(graph))
    assert max(pieces) > 1


@pytest.mark.parametrize("num_devices", [1, 2, 8, 12, 64])
def test_exponential_graph_is_exact_just_for_powers_of_two(num_devices):
    topology = Topology(experiment("graph.kind=exponential", f"devices={num_devices}"))
    product = np.eye(num_devices)
    for round_ in range(5, 5 + int(np.ceil(np.log2(num_devices)))):
        product = matrix(topology, round_) @ product
    assert np.allclose(product, 1 / num_devices) == (num_devices != 12)


@pytest.mark.parametrize(
    ("setting", "num_sets"), [("graph.kind=random_pairs", 6), ("graph.fanout=3", comb(5, 3))]
)
def test_all_receivers_are_equally_likely(setting, num_sets):
    """Of seven devices in pairs, one is alone."""
    topology = Topology(experiment(setting, f"devices={7 if 'pairs' in setting else 6}"))
    counts = Counter(tuple(topology.at(round_).row(2).shares) for round_ in range(700))
    assert len(counts) == num_sets + ("pairs" in setting)
    assert chisquare(list(counts.values())).pvalue > 0.001


def test_push_sum_splits_what_a_sender_has():
    links = Topology(experiment("graph.fanout=3", "aggregation.method=push_sum")).at(0)
    assert set(links.weights.tolist()) == {1 / 4}
    assert len(set(Topology(experiment("graph.fanout=3")).at(0).weights.tolist())) > 1


def test_sleep_has_its_share_and_its_length():
    topology = Topology(experiment("graph.sleep_share=0.3", "graph.sleep_rounds=3", "devices=100"))
    awake = np.array([topology.at(round_).awake for round_ in range(90)]).reshape(30, 3, 100)
    assert (awake == awake[:, :1]).all()
    assert awake.mean() == pytest.approx(0.7, abs=4 * np.sqrt(0.21 / 3000))


def own(tmp_path, body, *settings):
    (tmp_path / "own.py").write_text(
        f"import networkx as nx, os\ndef edges(round, rng, n=3):\n    return {body}"
    )
    (tmp_path / "e.toml").write_text(
        "devices = 4\nrounds = 9\n[graph]\nkind = 'own:edges'\nchanges = true\nn = 2"
    )
    return lay_out(load(tmp_path / "e.toml", settings)).rounds.of_run


def test_own_function_with_an_option_and_weights(tmp_path):
    rounds = own(tmp_path, "[(round % n, 3, 0.25), (3, round % n, 0.25), (2, 2, 0.5)]")
    assert [links.row(3).weights for links in rounds[:3]] == [{0: 0.25}, {1: 0.25}, {0: 0.25}]


def test_function_of_the_round_asks_for_its_key(tmp_path):
    with pytest.raises(BadInput, match=r"takes the round.*set graph\.changes = true"):
        own(tmp_path, "[]", "graph.changes=false")


def test_users_can_check_a_function_of_the_round(tmp_path):
    (tmp_path / "own.py").write_text("def edges(round, last):\n    return [(0, round % (last + 1))]")
    check_graph(f"{tmp_path}/own.py:edges", {"last": 7})
    with pytest.raises(BadInput, match="round 8: there is no device 8"):
        check_graph(f"{tmp_path}/own.py:edges", {"last": 8})


def test_own_directed_edges(tmp_path):
    [links, *_] = own(tmp_path, "[(0, 1), (2, 1)]", "graph.directed=true")
    assert (links.row(1).weights, links.row(1).shares) == ({0: 1 / 3, 2: 1 / 3}, {})


@pytest.mark.parametrize(
    ("body", "error"),
    [
        ("None", "round 0: returns NoneType; expected a networkx graph"),
        ("[0, 1]", "round 0: 0 is not an edge"),
        ("[(0, 1.5)]", r"\(0, 1.5\) is not an edge"),
        ("[(0, round)]", "round 4: there is no device 4"),
        ("[(0, 1, float('nan'))]", "has the weight nan"),
        ("[(0, 1, 0.5), (1, 0, 0.2)]", "has two weights"),
        ("[(0, 1, 0.5), (1, 2)]", "only some edges have a weight"),
        ("[(0, 1, 0.7), (1, 2, 0.7)]", "to device 1 sum to 1.4"),
        ("nx.DiGraph([(0, 1)])", "returns a DiGraph; set graph.directed = true"),
        ("[(0, 1, (1 + int.from_bytes(os.urandom(4))) / 2**32)]", "returns different edges"),
        ("1 / (round - 8) and []", "ZeroDivisionError"),
    ],
)
def test_bad_result_is_refused_before_the_start(tmp_path, body, error):
    with pytest.raises(BadInput, match=error):
        own(tmp_path, body)


@pytest.mark.parametrize(
    ("settings", "error"),
    [
        (("graph.kind=exponential", "aggregation.correction=exact_diffusion"), "symmetric mixing"),
        (("graph.fanout=2", "codec.kind=rotated"), "undirected links"),
        (("graph.fanout=2", "radio.kind=analog"), "undirected links"),
        (("graph.range_m=30", "codec.kind=rotated", "radio.cast=broadcast"), "set radio.cast = unicast"),
        (("graph.kind=random_pairs", "aggregation.kind=tree"), "needs a static graph"),
        (("graph.sleep_share=0.1", "radio.analog.payload=differences"), "needs a static graph"),
        (("graph.sleep_share=0.1", "training.calibration_rounds=2"), "never sleep"),
        (("graph.kind=exponential", "codec.turns=6"), "repeats after 4 rounds.* such as 5"),
        (("graph.fanout=11",), "must be below the 11 devices"),
        (("graph.range_m=30", "graph.weights=uniform", "method=exact_diffusion"), "symmetric mixing"),
        (("graph.kind=star", "graph.weights=uniform", "method=gradient_tracking"), "symmetric mixing"),
        (("graph.changes=true",), "no effect without a custom component"),
        (("graph.kind=random_pairs", "aggregation.rule=median"), "no honest device has more than 1"),
    ],
)
def test_refusals(settings, error):
    with pytest.raises(BadInput, match=error):
        lay_out(experiment(*settings))


def test_auto_takes_exact_diffusion_where_links_go_both_ways():
    exact = [
        name for name, settings in KINDS.items() if experiment(*settings).correction == "exact_diffusion"
    ]
    assert exact == ["in range", "pairs", "asleep in range"]


@pytest.mark.parametrize("momentum", [0.5, 0.9])
def test_outer_steps_over_many_pairs_are_refused_by_the_closed_form(momentum):
    """Disagreement dies out if rate < 2 (1 - mu^2)."""
    limit, settings = 2 * (1 - momentum**2), ("method=noloco", "devices=32", "radio.kind=ideal")
    settings += (f"aggregation.outer_momentum={momentum}",)
    lay_out(experiment(*settings, f"aggregation.outer_rate={0.9 * limit}"))
    with pytest.raises(BadInput, match="diverges on this changing graph"):
        lay_out(experiment(*settings, f"aggregation.outer_rate={1.5 * limit}"))


def test_groups_that_never_meet_get_a_warning():
    apart, joined = experiment("graph.range_m=15"), experiment(*MOVING)
    [warning] = lay_out(apart).warnings(apart)
    assert "groups of devices" in warning
    assert not list(lay_out(joined).warnings(joined))


@pytest.mark.parametrize("devices", [2, 7, 16])
@pytest.mark.parametrize("sleep_share", [0, 0.4])
def test_random_pairs_have_the_links_of_any_graph_with_their_edges(devices, sleep_share):
    pairs = experiment("graph.kind=random_pairs", f"devices={devices}", f"graph.sleep_share={sleep_share}")
    drawn, general = Topology(pairs), Topology(pairs)
    for round_ in range(10):
        general.source = Fixed(devices, drawn.source.edges(round_).ends)
        np.testing.assert_equal(vars(drawn.at(round_)), vars(general.at(round_)))
