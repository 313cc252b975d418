"""Large changing graphs keep only the links that their rounds use, and no result depends on that."""

from itertools import combinations
from math import comb, dist
from types import SimpleNamespace

import numpy as np
import pytest

from coordinator.network import changing
from coordinator.network.graphs import LINK_BYTES
from coordinator.network.network import lay_out, links_of
from protocol.errors import BadInput
from protocol.experiment.files.overrides import with_overrides
from protocol.experiment.files.toml_file import load
from protocol.topology.sources import InRange
from protocol.topology.topology import Topology
from tests.support.quadratic import QUADRATIC
from tests.support.rehearsal import rehearse

pytestmark = pytest.mark.usefixtures("few_sampled_rounds")

PAIRS = ("graph.kind=random_pairs",)
MOVING = ("graph.kind=in_range", "graph.range_m=25", "mobility.kind=random_waypoint", "mobility.round_s=10")
NEIGHBOURS = ("graph.kind=random_neighbours", "graph.fanout=1")


def large(*settings):
    return with_overrides({"devices": 100, "rounds": 3}, settings, source="f")


@pytest.mark.parametrize("settings", [PAIRS, MOVING, NEIGHBOURS], ids=["pairs", "in range", "neighbours"])
def test_graph_has_the_links_of_the_rounds_and_the_slots_of_all_pairs(settings):
    experiment = large(*settings)
    network, topology = lay_out(experiment), Topology(experiment)
    used = {tuple(pair) for round_ in range(3) for pair in topology.at(round_).pairs.tolist()}
    assert set(network.graph.edges) == used
    assert (network.max_degree, network.num_slots) == (99, 100)


@pytest.mark.parametrize(
    "setting",
    [
        "aggregation.final_average=true",
        "radio.rate=adaptive",
        "rounds=41",
        "runtime.site_files=local",
        'fault=[{kind="kill", devices=[1], round=1}]',
    ],
)
def test_runs_that_may_use_other_links_keep_all_pairs(setting, monkeypatch):
    monkeypatch.setattr(changing, "MAX_ROUNDS", 40)
    assert links_of(large(*PAIRS, setting))[0].number_of_edges() == comb(100, 2)


def test_check_of_memory_counts_the_links_that_are_kept(monkeypatch):
    monkeypatch.setattr("protocol.host.memory.free_memory_bytes", lambda: 150 * LINK_BYTES)
    assert links_of(large(*PAIRS))[0].number_of_edges() > 140
    with pytest.raises(BadInput, match="random_pairs: 4,950 links among 100 devices need about"):
        links_of(large(*PAIRS, "aggregation.final_average=true"))


@pytest.mark.parametrize(
    "settings",
    [
        (
            *PAIRS,
            "radio.kind=digital",
            "radio.access=parallel",
            "codec.kind=rotated",
            "codec.packet_bytes=80",
        ),
        (*PAIRS, "radio.kind=analog"),
        (*MOVING, "radio.kind=digital", "radio.arq=selective_repeat", "graph.sleep_share=0.2"),
        (*MOVING, "radio.kind=digital", "graph.range_m=0.01"),
        (*NEIGHBOURS, "radio.kind=digital", "radio.symmetric=false", "aggregation.staleness_rounds=2"),
    ],
    ids=["parallel, two bits", "analog", "in range", "no links", "asynchronous"],
)
def test_results_are_those_with_all_pairs(settings, monkeypatch):
    experiment = load(QUADRATIC, ("training.evaluate_every=0", "rounds=3", *settings))
    with_all = rehearse(experiment)
    monkeypatch.setattr(changing, "MAX_FULLY_LINKED", 2)
    with_used = rehearse(experiment)
    assert sum(len(start.neighbours) for start in with_used.starts.values()) < 8 * 7
    assert with_used.ledgers() == with_all.ledgers()
    np.testing.assert_equal(with_used.parameters, with_all.parameters)


@pytest.mark.parametrize("range_m", [1, 2, 5, 100])
def test_devices_on_a_grid_are_in_range_up_to_the_exact_distance(range_m):
    points_m = np.random.default_rng(0).integers(0, 8, (40, 3)).astype(float)
    found = InRange(40, SimpleNamespace(points_m=lambda _: points_m), range_m).edges(0).ends
    near = [[a, b] for a, b in combinations(range(40), 2) if dist(points_m[a], points_m[b]) <= range_m]
    assert sorted(np.sort(found).tolist()) == near
