"""Two tiers: clusters whose edge servers average at a further server or by gossip."""

import networkx as nx
import numpy as np
import pytest

from coordinator.network.network import lay_out
from coordinator.schedule.pricing.cost_from_snr import CostInputs
from hearsay.planning.server import plan_server
from protocol.errors import BadInput
from protocol.experiment.files.overrides import with_overrides
from protocol.experiment.participation import chosen, clusters_of
from protocol.link.channel import frame_layout
from protocol.wire.frame import unpack
from tests.support.ether import Port
from tests.support.rehearsal import rehearse
from tests.support.server_runs import NUM_VALUES, losses, quadratic

CLEAR = {"kind": "digital", "snr": "given", "snr_db": 60.0, "fading": "none", "modulation": "qpsk"}
ARQ = {"arq": "selective_repeat"}
NOISY = CLEAR | {"snr_db": 8.0}
BY_SAMPLES = {
    "data": {"num_samples": 30, "partition": "quantity", "dirichlet_alpha": 1.0},
    "training": {"device_weights": "samples", "batch_size": 30},
}
LONG = pytest.mark.long


def tiers(graph, *, clusters=3, devices=7, rounds=4, aggregation=None, **sections):
    aggregation = {"clusters": clusters, "cluster_rounds": 2} | (aggregation or {})
    sections |= {"graph": {"kind": graph}, "codec": {"packet_bytes": 20}}  # two full packets
    return quadratic(devices=devices, rounds=rounds, aggregation=aggregation, **sections)


def edge_models(run, experiment):
    return [run.parameters[f"device-{i}.safetensors"] for i in range(experiment.aggregation.clusters)]


def plain_loop(experiment):
    """Return the edge models of HierFAVG; on a ring, a Metropolis-Hastings step replaces the cloud's mean."""
    own, clusters, training = losses(experiment), clusters_of(experiment), experiment.training
    n = np.array([len(a) if training.device_weights == "samples" else 1 for a, _ in own])
    sizes = np.array([n[list(cluster)].sum() for cluster in clusters])
    mixing = np.tile(sizes / sizes.sum(), (len(sizes), 1))
    if experiment.graph.kind == "ring":
        mixing = nx.to_numpy_array(nx.cycle_graph(len(sizes))) / 3 * np.minimum(1, sizes / sizes[:, None])
        mixing += np.diag(1 - mixing.sum(axis=1))
        np.testing.assert_allclose(sizes @ mixing, sizes)
    x = np.zeros((len(clusters), NUM_VALUES))
    for round_ in range(experiment.rounds):
        for edge, cluster in enumerate(clusters):
            clients, trained = [i for i in chosen(experiment, round_) if i in cluster], []
            for a, b in (own[i] for i in clients):
                y = x[edge].copy()
                for _ in range(training.local_steps):
                    y -= training.learning_rate * (a * (y - b)).mean(0)
                trained.append(y)
            x[edge] = np.average(trained, axis=0, weights=n[clients])
        if (round_ + 1) % experiment.aggregation.cluster_rounds == 0:
            x = mixing @ x
    return x


@pytest.mark.parametrize(
    ("graph", "changes"),
    [
        ("star", BY_SAMPLES),
        ("ring", {"clusters": 4, "devices": 9, "rounds": 3, "aggregation": {"participation": 0.6}}),
        pytest.param("ring", BY_SAMPLES | {"radio": CLEAR | ARQ}, marks=LONG),
        pytest.param("star", {"clusters": 3, "devices": 3, "rounds": 5}, marks=LONG),
    ],
)
def test_edge_models_are_those_of_a_plain_loop(graph, changes):
    experiment = tiers(graph, **changes)
    np.testing.assert_allclose(
        edge_models(rehearse(experiment), experiment), plain_loop(experiment), atol=1e-5
    )


@LONG
def test_a_missing_cluster_is_left_out_of_the_mean():
    alone = tiers("star", rounds=2, aggregation={"cluster_rounds": 3})
    experiment = tiers("star", rounds=2)
    run = rehearse(experiment, lets_through=lambda a, b, header: (a, b, header.round) != (2, 0, 1))
    expected = np.average(plain_loop(alone)[:2], axis=0, weights=[3, 2])
    np.testing.assert_allclose(edge_models(run, experiment)[:2], [expected] * 2, atol=1e-5)


def test_clients_join_near_servers_in_clusters_of_equal_size():
    experiment = tiers("star", clusters=4, devices=42, aggregation={"participation": 0.3})
    clusters, network = clusters_of(experiment), lay_out(experiment)
    assert [len(cluster) for cluster in clusters] == [11, 11, 10, 10]
    assert sorted(sum(clusters, ())) == list(range(42))
    assert [len(set(chosen(experiment, 5)) & set(cluster)) for cluster in clusters] == [3] * 4
    links = {(server, client) for server, *clients in clusters for client in clients}
    assert set(network.graph.edges) == links | {(0, 1), (0, 2), (0, 3)}
    assert all(network.colours[client] == server for server, client in links)
    places = np.array([network.graph.nodes[device]["position_m"] for device in range(42)])
    distances = np.linalg.norm(places[:4, None] - places, axis=2)
    server_of = {client: server for server, client in links}
    for a, i in server_of.items():  # no client and server would both rather have each other
        for b, j in server_of.items():
            assert distances[j, a] >= min(distances[i, a], distances[j, b])


@pytest.mark.parametrize(
    ("graph", "radio", "tolerance"),
    [
        ("star", CLEAR | ARQ, 1e-6),
        pytest.param("ring", CLEAR | {"cast": "unicast"}, 1e-6, marks=LONG),
        pytest.param("star", CLEAR | {"access": "parallel", "shared_bandwidth": True}, 1e-6, marks=LONG),
        pytest.param("ring", NOISY | ARQ, 0.1, marks=LONG),
    ],
)
def test_plan_has_the_costs_of_both_tiers(graph, radio, tolerance):
    experiment = tiers(
        graph,
        rounds=4 if tolerance < 0.1 else 40,
        aggregation={"participation": 0.7},
        radio=radio,
        training={"batch_size": 1},
        device={"cycles_per_sample": 1e5, "idle_power_w": 0.0},
    )
    inputs = CostInputs(experiment, frame_layout(experiment, NUM_VALUES), lay_out(experiment))
    (planned, aggregation), run = plan_server(inputs), rehearse(experiment)
    assert planned.air_s == pytest.approx(max(map(run.air_s, range(7))), rel=tolerance)
    assert [one.joules for one in planned.devices] == pytest.approx(
        list(map(run.joules, range(7))), rel=tolerance
    )
    backhaul_j = np.zeros(experiment.rounds)
    for report in (report for edge in range(3) for report in run.reports[edge]):
        backhaul_j[report.round] += sum(one.tx_j + one.rx_j for d, one in report.links.items() if d < 3)
    assert aggregation.backhaul_joules == pytest.approx(backhaul_j.mean(), rel=tolerance)
    assert [bool(joules) for joules in backhaul_j[:4]] == [False, True, False, True]


@LONG
@pytest.mark.parametrize("graph", ["star", "ring"])
def test_lossy_run_resumes_bit_for_bit_in_another_order_of_arrival(graph):
    radio = NOISY | ARQ | {"max_attempts": 2, "bad_packets": "accept", "max_abs_value": 0.1}
    experiment = tiers(graph, rounds=6, aggregation={"correction": "outer", "cluster_rounds": 1}, radio=radio)
    whole = rehearse(experiment, checkpoint_every=3)
    resumed = rehearse(experiment, seed=1, resumes=(whole, 3))
    np.testing.assert_equal(resumed.parameters, whole.parameters)
    assert resumed.ledgers() == {device: reports[3:] for device, reports in whole.ledgers().items()}


@LONG
@pytest.mark.parametrize("graph", ["star", "complete"])
@pytest.mark.parametrize("silent", [(1, 0), (0, 1), (None, 1), (None, 0)], ids=str)
def test_a_link_that_the_host_cuts_for_a_round_gets_back_in_step(graph, silent):
    experiment = tiers(graph, devices=6, rounds=8, radio=CLEAR | ARQ)
    link = (clusters_of(experiment)[silent[1]][1], silent[1]) if silent[0] is None else silent
    run = rehearse(experiment, lets_through=lambda a, b, header: (a, b) != link or header.round != 1)
    reports = [report for reports in run.reports.values() for report in reports]
    missing = {report.round for report in reports if any(one.missing for one in report.links.values())}
    assert 1 in missing
    assert max(missing) < 5
    np.testing.assert_allclose(
        list(run.parameters.values()), [edge_models(run, experiment)[0]] * 6, atol=1e-6
    )


@LONG
def test_edge_servers_wait_again_for_a_further_server_that_stalls(monkeypatch):
    experiment, send = tiers("star", devices=6, rounds=8), Port.send
    stalls_wall_s = [1.4 * experiment.runtime.liveness_wall_s]

    def stalling(port, device, header, outgoing):
        if stalls_wall_s and (unpack(header).sender, unpack(header).round) == (0, 1):
            port.stall(stalls_wall_s.pop())
        return send(port, device, header, outgoing)

    monkeypatch.setattr(Port, "send", stalling)
    run = rehearse(experiment)
    assert [report.round for report in run.reports[1] if report.links[0].missing] == [1]


@pytest.mark.parametrize(
    ("sections", "message"),
    [
        ({"devices": 2}, "aggregation.clusters = 3: each needs an edge server"),
        ({"aggregation": {"correction": "scaffold"}}, "needs a single server"),
        ({"aggregation": {"rule": "median"}}, "samples 2 devices"),
        ({"aggregation": {"staleness_rounds": 2}}, "not implemented"),
        ({"radio": {"kind": "analog"}}, "not implemented"),
        ({"graph": {"kind": "random_pairs"}}, "needs a single server"),
        ({"graph": {"kind": "expander"}}, "below the 3 edge servers"),
        ({"attack": [{"kind": "noise", "devices": [2]}]}, "attack.devices = 2: runs the server"),
    ],
)
def test_refusals(sections, message):
    aggregation = {"kind": "server", "clusters": 3} | sections.get("aggregation", {})
    with pytest.raises(BadInput, match=message):
        lay_out(with_overrides({"devices": 8} | sections | {"aggregation": aggregation}, (), source="f"))
