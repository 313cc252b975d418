"""Changing graphs in the real round loop, over a simulated network."""

from math import fsum

import numpy as np
import pytest
import torch

from coordinator.network.changing import mixing_of
from coordinator.network.network import lay_out
from coordinator.results.history.energy_totals import joules_of
from coordinator.schedule.epochs import plan_gossip
from coordinator.schedule.pricing.cost_from_snr import CostInputs
from hearsay.planning.work import plan_work
from node.builtin import assembly
from protocol.experiment.files.toml_file import load
from protocol.link.channel import frame_layout
from protocol.topology.topology import Topology
from protocol.wire.frame import Kind
from tests.support.quadratic import QUADRATIC
from tests.support.rehearsal import experiment_of, rehearse

DEVICE, PLACE = np.indices((8, 8))
A, B = 0.5 + (3 * DEVICE + 5 * PLACE) % 8 / 8, (5 * DEVICE + 3 * PLACE) % 8 - 3.5
MINIMUM = (A * B).sum(axis=0) / A.sum(axis=0)
PAIRS, MOVING = ("graph.kind=random_pairs",), ("graph.range_m=40", "mobility.round_s=10")
LOSSY = ("radio.kind=digital", "radio.snr_db=18", "codec.packet_bytes=80")
WALKS = {"kind": "random_waypoint", "round_s": 10}
TWO_BITS = {"kind": "rotated", "packet_bytes": 80}
CASES = {
    "two bits in range, with ARQ": {
        "graph": {"kind": "in_range"},
        "mobility": WALKS,
        "codec": TWO_BITS,
        "radio": {
            "cast": "unicast",
            "arq": "selective_repeat",
            "snr": "given",
            "snr_db": 8,
            "fading": "none",
        },
    },
    "random neighbours": {"graph": {"kind": "random_neighbours"}, "radio": {"symmetric": False}},
    "sleep": {"graph": {"sleep_share": 0.4}, "device": {"sleep_power_w": 1e-3}},
    "analog pairs": {"graph": {"kind": "random_pairs"}, "radio": {"kind": "analog"}},
}


def quadratic(*settings):
    return load(QUADRATIC, ("training.evaluate_every=0", *settings))


def final(experiment):
    """Return the parameters of all devices after a run, shape (num_devices, num_values)."""
    found = rehearse(experiment).parameters
    return np.stack([found[name].ravel() for name in sorted(found)])


@pytest.fixture
def apart(monkeypatch):
    """Let device i begin at B[i]."""
    build = assembly.build_model

    def build_apart(experiment, schema, device, earlier):
        model = build(experiment, schema, device, earlier)
        model.x.copy_(torch.from_numpy(B[device]))
        return model

    monkeypatch.setattr(assembly, "build_model", build_apart)


@pytest.mark.usefixtures("few_sampled_rounds")
def test_exponential_graph_gives_the_exact_mean_of_8_devices_in_3_rounds(apart):
    two, three = (
        final(quadratic("graph.kind=exponential", "training.local_steps=0", f"rounds={k}")) for k in (2, 3)
    )
    np.testing.assert_array_equal(three, np.broadcast_to(B.mean(axis=0), B.shape))
    assert np.ptp(two, axis=0).max() > 0.5


@pytest.mark.parametrize(
    "settings", [("graph.fanout=2",), (*MOVING, "graph.sleep_share=0.3", "aggregation.gossip_steps=2")]
)
@pytest.mark.usefixtures("few_sampled_rounds")
def test_rounds_are_those_of_the_matrices(settings):
    experiment = quadratic(*settings, "rounds=4", "aggregation.correction=none")
    x = np.zeros_like(B)
    for links in lay_out(experiment).rounds.of_run:
        W = np.linalg.matrix_power(mixing_of((links,)).toarray(), experiment.aggregation.gossip_steps)
        x = W @ (x - 0.05 * links.awake[:, None] * A * (x - B))
    np.testing.assert_allclose(final(experiment), x, atol=1e-6)


@pytest.mark.release
@pytest.mark.parametrize(
    "settings",
    [
        (
            *PAIRS,
            "aggregation.step=0.5",
            "aggregation.correction=exact_diffusion",
            "aggregation.correction_step=0.5",
        ),
        (*MOVING, *LOSSY, "graph.sleep_share=0.1", "codec.kind=rotated", "radio.cast=unicast"),
    ],
    ids=["pairs", "two bits in range, with losses and sleep"],
)
def test_exact_diffusion_finds_the_minimum(settings):
    """Plain gossip stays about 1 away."""
    x = final(quadratic(*settings, "training.local_steps=5", "rounds=90"))
    assert np.abs(x - MINIMUM).max() < 1e-4


@pytest.mark.long
@pytest.mark.parametrize("momentum", [0.5, 0.9])
def test_momentum_of_diloco_diverges_over_pairs_and_that_of_noloco_does_not(momentum):
    """It takes hundreds of rounds, so the equations continue what the devices have begun."""
    settings = ("method=noloco", "training.local_steps=5", "training.learning_rate=0.01", "rounds=25")
    experiment = quadratic(
        *settings, f"aggregation.outer_momentum={momentum}", "training.allow_divergence=true"
    )
    x, velocity, topology = np.zeros_like(B), 0.0, Topology(experiment)
    for round_ in range(2000):
        if round_ == experiment.rounds:
            np.testing.assert_allclose(final(experiment), x, atol=1e-4)
        y = B + (1 - 0.01 * A) ** 5 * (x - B)
        velocity = momentum * velocity + y + topology.at(round_).pull(y) - x
        x = x + 0.7 * velocity
    error = np.abs(x - MINIMUM).max()
    assert error < 1 if momentum == 0.5 else error > 1e6


@pytest.mark.long
def test_push_sum_finds_the_mean_over_lossy_one_way_links(apart):
    """Means of what is heard agree, too, but on something else."""
    settings = ("graph.fanout=2", "training.local_steps=0", "rounds=35", *LOSSY)
    pushed, heard = (final(quadratic(*settings, f"method={name}")) for name in ("push_sum", "epidemic"))
    assert np.abs(pushed - B.mean(axis=0)).max() < 1e-4
    assert np.ptp(heard, axis=0).max() < 1e-4 < 0.1 < np.abs(heard - B.mean(axis=0)).max()


@pytest.fixture(scope="module", params=CASES.values(), ids=CASES)
def case(request):
    experiment = experiment_of(devices=7, rounds=4, training={"batch_size": 8}, **request.param)
    return experiment, lay_out(experiment), rehearse(experiment)


def test_only_links_in_use_carry_frames_and_cost_joules(case):
    experiment, network, run = case
    for device, reports in run.reports.items():
        rows = [links.row(device) for links in network.rounds.of_run]
        said = {(header.round, to) for to, header, _ in run.said[device]}
        assert said == {(round_, to) for round_, row in enumerate(rows) for to in row.partners}
        for row, report in zip(rows, reports, strict=True):
            assert tuple(report.links) == row.partners
            assert not report.dropped
            assert [to for to, link in report.links.items() if link.packets_sent] == list(row.shares)
            assert [to for to, link in report.links.items() if link.attempts] == list(row.weights)
            if not experiment.radio.acknowledged:
                assert all(report.links[to].rx_j == 0 for to in row.only_sent_to)
                assert all(report.links[sender].tx_j == 0 for sender in row.only_heard)


def test_order_of_arrival_changes_nothing(case):
    experiment, _, run = case
    again = rehearse(experiment, seed=5)
    assert again.ledgers() == run.ledgers()
    assert all(np.array_equal(again.parameters[name], x) for name, x in run.parameters.items())


def test_plan_is_that_of_the_ledger(case):
    experiment, network, run = case
    layout = frame_layout(experiment, sum(x.size for x in run.parameters.values()) // experiment.devices)
    first = plan_gossip(CostInputs(experiment, layout, network))
    planned = plan_work(experiment, network, first)
    links = [link for reports in run.reports.values() for one in reports for link in one.links.values()]
    radio_j = fsum(link.tx_j + link.rx_j for link in links)
    assert experiment.rounds * first.cost.radio_j.sum() == pytest.approx(radio_j, rel=0.1)
    assert planned.joules == pytest.approx(fsum(map(run.joules, run.reports)), rel=0.1)
    assert planned.air_s == pytest.approx(max(map(run.air_s, run.reports)), rel=0.1)


@pytest.mark.usefixtures("few_sampled_rounds")
def test_sleep_takes_the_time_of_a_round_and_only_its_own_power():
    experiment = experiment_of(**CASES["sleep"])
    run, num_asleep = rehearse(experiment), 0
    rounds = lay_out(experiment).rounds.of_run
    for device, reports in run.reports.items():
        clocks_s = [0, *(report.cost.air_s for report in reports)]
        assert clocks_s[1:] == pytest.approx([report.cost.air_s for report in run.reports[0]])
        for links, report, round_s in zip(rounds, reports, np.diff(clocks_s), strict=True):
            assert report.local_steps == 2 * links.awake[device]
            if not links.awake[device]:
                num_asleep += 1
                assert joules_of(report) == pytest.approx(1e-3 * round_s)
                assert round_s > 0.1
    assert num_asleep > 4


@pytest.mark.usefixtures("few_sampled_rounds")
def test_sleeping_neighbours_can_read_every_later_broadcast():
    clear = {"snr": "given", "snr_db": 60, "fading": "none"}
    run = rehearse(experiment_of(rounds=8, graph={"sleep_share": 0.4}, codec=TWO_BITS, radio=clear))
    links = [link for reports in run.reports.values() for one in reports for link in one.links.values()]
    assert not all(reports[0].links for reports in run.reports.values())
    assert len(links) > 10
    assert not any(link.packets_lost for link in links)


def test_robust_rule_sees_the_neighbours_of_the_round():
    experiment = quadratic("graph.fanout=4", "aggregation.rule=median", "rounds=3")
    x = np.zeros_like(B)
    for links in lay_out(experiment).rounds.of_run:
        y, heard = x - 0.05 * A * (x - B), [list(links.row(device).weights) for device in range(8)]
        x = np.array([np.median(y[[i, *js]], axis=0) if len(js) > 1 else y[i] for i, js in enumerate(heard)])
    np.testing.assert_allclose(final(experiment), x, atol=1e-6)


@pytest.mark.usefixtures("few_sampled_rounds")
def test_devices_leave_within_their_budgets_whenever_the_news_comes():
    joules = [0.04, 0.4, 0.06, 0.4, 0.4]
    experiment = experiment_of(
        devices=5, rounds=8, graph={"kind": "random_neighbours"}, budget={"joules": joules}
    )
    run, again = (rehearse(experiment, seed=seed) for seed in (0, 1))
    assert [run.rounds(device) < 8 for device in range(5)] == [True, False, True, False, False]
    assert all(run.joules(device) <= most for device, most in enumerate(joules))
    assert run.wall_s < experiment.runtime.liveness_wall_s
    links = [link for reports in run.reports.values() for one in reports for link in one.links.values()]
    ways = zip(lay_out(experiment).rounds.of_run, range(8), strict=True)
    num_sent = sum(round_ < run.rounds(sender) for one, round_ in ways for sender in one.senders.tolist())
    assert sum(link.packets_sent > 0 for link in links) == num_sent, "also to those that have left"
    for device, reports in run.reports.items():
        assert [one.links for one in reports] == [one.links for one in again.reports[device]]


@pytest.mark.usefixtures("few_sampled_rounds")
def test_a_lost_frame_costs_one_wait_and_one_meeting():
    """The next frame of the same link is rounds away, so a notice must end the other end's wait."""
    experiment = experiment_of(devices=6, rounds=12, graph={"kind": "random_pairs"})
    [partner] = lay_out(experiment).rounds.of_run[1].row(0).partners

    def lets_through(sender, _, header):
        return (sender, header.round, header.kind) != (0, 1, Kind.PARAMETERS)

    run = rehearse(experiment, lets_through=lets_through)
    assert run.reports[partner][1].links[0].missing == "wall"
    assert run.wall_s < 2 * experiment.runtime.liveness_wall_s
    assert not any(one.is_out_of_step for reports in run.reports.values() for one in reports[6:])
