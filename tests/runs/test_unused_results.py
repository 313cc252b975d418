"""Whatever a custom component returns is used, or a note says that it is not."""

import numpy as np
import pytest

from coordinator.network.network import lay_out
from coordinator.results.log.events import Consensus
from coordinator.results.sink import metrics_by_round
from node.workloads.data.datasets import forget_data, open_all
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load
from protocol.wire.codecs.number_format import custom_format
from tests.support.builders import make_report

GRAPHS = """
import networkx as nx

def ring(kind=nx.Graph, edges=(), nodes=(), **attributes):
    graph = nx.cycle_graph(4, kind)
    for name, value in attributes.items():
        nx.set_edge_attributes(graph, value, name)
    graph.add_edges_from(edges)
    graph.add_nodes_from(nodes)
    return graph

def graph():
    return {}
"""


@pytest.mark.parametrize(
    ("returned", "fixed", "changing"),
    [
        ("ring()", "", ""),
        ("nx.from_numpy_array(nx.to_numpy_array(ring()))", "", ""),
        ("ring(weight=0.1).edges", "", ""),
        ("ring().to_directed()", "", None),
        ("ring(weight=0.1)", "edge weights", "edge weights"),
        ("dict.fromkeys(ring().edges, 0.1)", "edge weights", "edge weights"),
        ("iter(ring(weight=0.1).edges(data='weight'))", "edge weights", ""),
        ("ring(snr_db=3)", "not used: snr_db", "snr_db"),
        ("ring(nx.DiGraph)", "directions", None),
        ("[*ring().edges, (1, 1)]", "", ""),
        ("ring(nx.MultiGraph, edges=[(1, 0)])", "", ""),
        ("ring(nodes=[(0, {'pos': (1, 2)})])", "not used: pos", "pos"),
        ("ring(nodes=['server'])", "", ""),
    ],
)
def test_graphs(write, tmp_path, monkeypatch, returned, fixed, changing):
    (tmp_path / "graphs.py").write_text(GRAPHS.format(returned))
    file = write('devices = 4\nrounds = 2\nradio.kind = "ideal"\ngraph.kind = "graphs:graph"')
    for changes, wanted in (("false", fixed), ("true", changing))[: 1 if changing is None else 2]:
        monkeypatch.setattr("protocol.topology.unused.note", (notes := set()).add)
        weights = lay_out(load(file, [f"graph.changes={changes}"])).weights.toarray()
        assert [wanted in note for note in notes] == [True] * bool(wanted)
        weight = 0.1 if "data='weight'" in returned and changes == "true" else 1 / 3
        np.testing.assert_allclose(weights[0], [1 - 2 * weight, weight, 0, weight])


PARTS = """
import numpy as np

import hearsay

class Levels(hearsay.NumberFormat):
    def __init__(self, top):
        self.top = top
    def encode(self, x, rng):
        return np.rint(x * self.top).astype(int)
    def decode(self, codes):
        return codes.view(np.int8) / self.top

def data(case):
    x, y = np.ones((20, 2), np.float32), np.arange(20) % 2
    return {
        "whole": hearsay.Dataset(x, y, x, y),
        "labels": hearsay.Dataset(x, y, test_y=y),
        "test_groups": hearsay.Dataset(x, y, x, y, test_groups=y),
        "mask": hearsay.Dataset(np.ma.masked_equal(x, 1), y),
    }[case]
"""
SMALL = 'devices = 2\nrounds = 1\n[model]\nkind = "mlp"\n[data]\nkind = "synthetic"\nnum_samples = 100'


@pytest.mark.parametrize(
    ("settings", "wanted"),
    [
        ("data.kind=parts:data data.case=whole", ""),
        ("data.kind=parts:data data.case=labels", "test_y is not used without test_x"),
        ("data.kind=parts:data data.case=test_groups", "test_groups is not used without groups"),
        ("data.kind=parts:data data.case=mask", "the mask of x is not used"),
    ],
)
def test_data_sets(write, tmp_path, settings, wanted):
    (tmp_path / "parts.py").write_text(PARTS)
    forget_data()
    experiment = load(write(SMALL), settings.split())
    _, schema = open_all(experiment, "classes")
    lines = [line for line in (*schema.notes, *schema.warnings) if "not used" in line]
    assert [wanted in line for line in lines] == [True] * bool(wanted)


def test_codes_that_do_not_fit_into_a_byte_are_refused(tmp_path):
    (file := tmp_path / "parts.py").write_text(PARTS)
    assert custom_format(f"{file}:Levels", (("top", 127),)).top == 127
    with pytest.raises(BadInput, match="from -1000 to 1000, which do not fit into a byte; return uint8"):
        custom_format(f"{file}:Levels", (("top", 1000),))


def test_sinks_get_metrics_that_are_named_like_their_own_numbers():
    report = make_report(metrics={"joules": 7.0})
    [metrics] = metrics_by_round([report, Consensus(round=report.round, distance=1, devices=1)])
    assert metrics["test_joules"] == 7 != metrics["joules"]


@pytest.mark.processes
def test_run_shows_what_sinks_drop(shell, write, tmp_path):
    (tmp_path / "sinks.py").write_text("def lazy(rounds):\n    yield from rounds")
    file = write(f'log.sinks = ["sinks:lazy"]\n{SMALL}')
    code, _, stderr = shell("run", file, "--no-figure", "--json", "--out", tmp_path / "run")
    assert code == 0, stderr
    assert "log.sinks = sinks:lazy: returns a generator, which is not used" in stderr
