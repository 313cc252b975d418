"""A user's mixing weights: whole rounds against numpy's matrix powers, and refusals against eigenvalues."""

import networkx as nx
import numpy as np
import pandas as pd
import pytest
import torch

from coordinator.network.network import lay_out
from node.builtin import assembly
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load
from protocol.stored.formats.settings import Release, convert_settings
from protocol.topology.topology import Topology
from tests.support.quadratic import QUADRATIC
from tests.support.rehearsal import rehearse

START = np.random.default_rng(0).standard_normal((4, 8)).astype(np.float32)
STAR = np.eye(4) - 0.4 * nx.laplacian_matrix(nx.star_graph(3)).toarray()
"""The best constant weight; the centre keeps -0.2."""
SIGNED = np.array([[0.3, 0.4, -0.1, 0.4], [0.4, 0.3, 0.3, 0], [-0.1, 0.3, 0.5, 0.3], [0.4, 0, 0.3, 0.3]])
ROWS = np.array([[0.5, 0, 0.2, 0.3], [0.9, 0.1, 0, 0], [0, 0.4, 0.6, 0], [0, 0, 0.5, 0.5]])
"""Directed; only its rows sum to 1."""
RING = np.roll(np.eye(4), 1, axis=0)
DIRECTED, PUSH = "graph.directed=true", ("aggregation.method=push_sum", "graph.directed=true")


@pytest.fixture
def given(tmp_path):
    """Return a function from a matrix, or the body of a graph function, to an experiment without training."""

    def experiment(graph, *settings, parameters=""):
        if isinstance(graph, str):
            (tmp_path / "own.py").write_text(
                f"import networkx as nx, numpy as np\nW = np.array({SIGNED.tolist()})\n"
                f"def graph({parameters}):\n    return {graph}"
            )
            source = f"graph.kind={tmp_path}/own.py:graph"
        else:
            graph(tmp_path / "W.npy") if callable(graph) else np.save(tmp_path / "W.npy", graph)
            source = f"graph.file={tmp_path}/W.npy"
        fixed = ("devices=4", "rounds=3", "training.local_steps=0", "training.evaluate_every=0")
        kind = ("graph.kind=edges",) * source.startswith("graph.file")
        return load(QUADRATIC, (*fixed, *kind, source, "graph.weights=given", *settings))

    return experiment


@pytest.fixture
def final(monkeypatch):
    """Return a function that runs an experiment from START, and returns the parameters of all devices."""
    build = assembly.build_model

    def build_apart(experiment, schema, device, earlier):
        model = build(experiment, schema, device, earlier)
        model.x.copy_(torch.from_numpy(START[device]))
        return model

    def run(experiment):
        found = rehearse(experiment).parameters
        return np.stack([found[name].ravel() for name in sorted(found)])

    monkeypatch.setattr(assembly, "build_model", build_apart)
    return run


@pytest.mark.parametrize(("W", "settings"), [(STAR, ()), (SIGNED, ()), (ROWS, (DIRECTED,))])
def test_rounds_are_powers_of_the_matrix(given, final, W, settings):
    np.testing.assert_allclose(final(given(W, *settings)), np.linalg.matrix_power(W, 3) @ START, atol=1e-5)


def test_push_sum_divides_by_the_mass(given, final):
    power = np.linalg.matrix_power(ROWS.T, 3)
    wanted = power @ START / power.sum(axis=1, keepdims=True)
    np.testing.assert_allclose(final(given(ROWS.T, *PUSH)), wanted, atol=1e-5)


def test_sleep_moves_weights_to_the_diagonal(given, final):
    experiment, wanted = given(SIGNED, "graph.sleep_share=0.3"), START
    for links in lay_out(experiment).rounds.of_run:
        W = SIGNED * np.outer(links.awake, links.awake)
        wanted = (W + np.diag(1 - W.sum(axis=1))) @ wanted
    assert not np.allclose(wanted, np.linalg.matrix_power(SIGNED, 3) @ START, atol=1e-2)
    np.testing.assert_allclose(final(experiment), wanted, atol=1e-5)


@pytest.mark.parametrize("changes", ["false", "true"])
@pytest.mark.parametrize(
    "body",
    [
        "W",
        "W.tolist()",
        "W - np.diag(W.diagonal())",
        "nx.to_scipy_sparse_array(nx.Graph(W))",
        "nx.Graph(W)",
        "nx.DiGraph(W)",
        "nx.Graph(W).edges(data=True)",
        "nx.get_edge_attributes(nx.Graph(W), 'weight')",
        "np.array(list(nx.Graph(W).edges(data='weight')))",
    ],
)
def test_what_functions_return(given, body, changes):
    weights = lay_out(given(body, f"graph.changes={changes}")).weights
    np.testing.assert_allclose(weights.toarray(), SIGNED, atol=1e-15)


@pytest.mark.parametrize(
    "write",
    [
        lambda W, file: np.savetxt(file, W),
        lambda W, file: pd.DataFrame(W).to_csv(file),
        lambda W, file: pd.DataFrame(W).replace(0, np.nan).to_csv(file, sep=";", decimal=","),
        lambda W, file: nx.write_edgelist(nx.DiGraph(W.T), file),
        lambda W, file: nx.write_weighted_edgelist(nx.DiGraph(W.T), file),
        lambda W, file: nx.to_pandas_edgelist(nx.DiGraph(W.T)).iloc[:, ::-1].to_csv(file),
    ],
)
@pytest.mark.parametrize("W", [ROWS, np.array([[0, 0, 1], [0.5, 0.5, 0], [0, 0.25, 0.75]])], ids=["4", "3"])
def test_files_keep_directions(given, write, W):
    experiment = given(lambda file: write(W, file), DIRECTED, f"devices={len(W)}")
    np.testing.assert_allclose(lay_out(experiment).fixed_matrix(experiment).toarray(), W, atol=1e-15)


def test_directed_file_without_weights(given):
    experiment = given(
        lambda file: file.write_text("0 1\n1 2\n2 3\n3 0"), DIRECTED, "graph.weights=metropolis"
    )
    network = lay_out(experiment)
    row = Topology(experiment, network.graph.edges, given=network.rounds.given).at(0).row(1)
    assert (row.weights, row.shares) == ({0: 0.5}, {2: 0.5})


def test_accepted_if_and_only_if_powers_converge(given):
    rng, outcomes = np.random.default_rng(1), set()
    for number in range(16):
        W = rng.uniform(-0.25, 0.7, (4, 4))
        W = (W + W.T) / 2 if number % 2 else W
        W += np.diag(1 - W.sum(axis=1))
        with np.errstate(all="ignore"):
            converges = bool(np.ptp(np.linalg.matrix_power(W, 2**16), axis=0).max() < 1e-6)
        try:
            accepted = bool(lay_out(given(W, *[DIRECTED] * (1 - number % 2))))
        except BadInput:
            accepted = False
        outcomes.add((converges, accepted))
    assert outcomes == {(True, True), (False, False)}


@pytest.mark.parametrize(
    ("graph", "settings", "error"),
    [
        (np.eye(4) + 1.5 * (STAR - np.eye(4)), (), r"eigenvalue -1.4,.* less than 0.833"),
        (RING, (DIRECTED,), "does not converge"),
        (2 * np.eye(4) - STAR, (), "no step size helps"),
        (ROWS, (), "set graph.directed = true"),
        (ROWS.T, (DIRECTED,), "device 0 receives sum to 1.4 .*push_sum"),
        (ROWS, PUSH, "device 0 sends sum to 1.4 .*transpose"),
        (0.9 * SIGNED, (), "sum to 0.9 with its own; expected 1"),
        (STAR, PUSH[:1], "device 0 has the weight -0.2 for itself"),
        (STAR, ("aggregation.staleness_rounds=1",), "staleness_rounds = 1 needs weights of at least 0"),
        (SIGNED, ("aggregation.rule=clipping",), "device 0 has the weight -0.1 for device 2"),
        ("[(0, 2, 0.3), (1, 2, 0.3), (2, 3, 0.3)]", (DIRECTED,), "devices 0 and 1 never reach consensus"),
        ("[(0, 1, 0.3), (1, 2, 0.3), (2, 3, 0.3)]", PUSH, "no path leads from device 1 to device 0"),
        ("nx.path_graph(4)", (), r"edge \(0, 1\) has no weight"),
        ("W * np.nan", (), "has the weight nan"),
        ("np.eye(5)", (), r"expected a mixing matrix of shape \(4, 4\)"),
        ("W", ("graph.weights=metropolis",), "set graph.weights = given"),
        (lambda file: file.write_text("source,target,km\n0,1,2"), (), ":2: edge .* has no weight"),
    ],
)
def test_refusals(given, graph, settings, error):
    with pytest.raises(BadInput, match=error):
        lay_out(given(graph, *settings))


def test_damping_makes_a_periodic_matrix_converge(given):
    lay_out(given(RING, DIRECTED, "aggregation.step=0.5"))


@pytest.mark.parametrize(("weight", "converges"), [(0.9, True), (1.0, False), (1.2, False)])
def test_changing_graph_is_replayed(given, weight, converges):
    body = f"[(a, a ^ (1 + round % 2), {weight}) for a in range(4)]"
    experiment = given(body, "graph.changes=true", "rounds=40", parameters="round")
    if converges:
        lay_out(experiment)
    else:
        with pytest.raises(BadInput, match="does not converge: in the later half of the first 40 rounds"):
            lay_out(experiment)


def test_warning_names_the_weighted_mean(given):
    def warnings(experiment):
        return list(lay_out(experiment).warnings(experiment))

    limit = np.linalg.matrix_power(ROWS, 1000)[0]
    [warning] = warnings(given(ROWS, DIRECTED))
    assert f"device {limit.argmax()} counts {limit.max():.3g} instead of 0.25" in warning
    assert warnings(given(ROWS.T, *PUSH)) == warnings(given((RING + np.eye(4)) / 2, DIRECTED)) == []


def test_built_in_graphs_have_no_weights():
    with pytest.raises(BadInput, match="has no weights of its own"):
        load(QUADRATIC, ("graph.weights=given",))


def test_warning_about_compression(given):
    for step, num_warnings in ((1.0, 1), (0.8, 0)):
        experiment = given(STAR, "radio.kind=digital", "codec.kind=rotated", f"aggregation.step={step}")
        assert (
            sum("error feedback" in line for line in lay_out(experiment).warnings(experiment)) == num_warnings
        )


@pytest.mark.parametrize("override", ["aggregation.kind=none", "aggregation.kind=server", "graph.kind=ring"])
def test_override_drops_the_directions_of_a_file(write, tmp_path, override):
    (tmp_path / "edges.txt").write_text("0 1\n1 0")
    file = write('devices = 2\n[graph]\nfile = "edges.txt"\ndirected = true')
    assert load(file).links_change
    assert not load(file, [override]).graph.directed


def without_training(*settings):
    fixed = ("devices=4", "rounds=3", "training.local_steps=0", "training.evaluate_every=0")
    return load(QUADRATIC, (*fixed, "graph.weights=uniform", *settings))


@pytest.mark.parametrize(
    "settings",
    [
        ("graph.kind=star",),
        ("graph.kind=star", "radio.kind=analog", "radio.snr_db=120", "radio.fading=none"),
        ("graph.kind=star", "radio.kind=digital", "radio.snr_db=60", "radio.fading=none"),
        ("graph.kind=ring", "graph.sleep_share=0.3"),
        ("graph.range_m=50", "mobility.kind=random_waypoint", "mobility.speed_m_s=20"),
    ],
    ids=" ".join,
)
def test_uniform_weights_take_the_mean_of_each_neighbourhood(final, settings):
    experiment, wanted = without_training(*settings), START
    network = lay_out(experiment)
    for links in network.rounds.of_run:
        heard = np.eye(4)
        heard[links.receivers, links.senders] = 1
        wanted = heard @ wanted / heard.sum(axis=1, keepdims=True)
    assert not np.allclose(wanted.mean(axis=0), START.mean(axis=0), atol=1e-3)
    np.testing.assert_allclose(final(experiment), wanted, atol=1e-3)
    assert any("mean" in line for line in network.warnings(experiment))


def test_push_sum_finds_the_plain_mean_with_uniform_weights(final):
    experiment = without_training("graph.kind=star", "method=push_sum", "rounds=40")
    np.testing.assert_allclose(final(experiment), np.tile(START.mean(axis=0), (4, 1)), atol=1e-4)
    assert not list(lay_out(experiment).warnings(experiment))


def test_uniform_weights_on_a_regular_graph_stay_symmetric():
    experiment = without_training("graph.kind=ring", "method=exact_diffusion", "training.local_steps=1")
    assert not experiment.links_change


def test_stored_run_with_uniform_weights_on_its_own_regular_graph_stays_symmetric():
    stored = {"graph": {"kind": "edges", "weights": "uniform"}}
    assert convert_settings(stored, Release(0, 11))["graph"]["weights"] == "max_degree"
    assert convert_settings(stored, Release(0, 12)) == convert_settings(stored, None) == stored
