"""Random access by received power, against ns-3 and closed forms; runs with it against their plans."""

from itertools import combinations, permutations

import numpy as np
import pytest

from coordinator.network.network import lay_out
from coordinator.schedule.epochs import plan_gossip
from coordinator.schedule.pricing.cost_from_snr import CostInputs
from coordinator.schedule.pricing.server.replay import price_server
from hearsay.planning.server import plan_server
from hearsay.planning.work import plan_work
from protocol.experiment.files.overrides import with_overrides
from protocol.link.access.contention import Attempt
from protocol.link.access.power_medium import medium_of
from protocol.link.access.receivers import Receivers, Sensitivity, Signal
from protocol.link.channel import frame_layout
from protocol.policy.channels import Channels
from protocol.policy.frames import Frames
from protocol.radio.link_budget import packet_loss_probability
from protocol.topology.places import Places
from tests.support import ns3
from tests.support.rehearsal import NUM_VALUES, experiment_of, rehearse

POWER = {"access": "csma", "sensing": "power", "symmetric": False}
STEADY = {"snr": "given", "snr_db": 60, "fading": "none"}
OUTSIDE = ("wifi square6 ring broadcast", "wifi square6 complete broadcast", "ieee802154 line5 line unicast")
"""Their loss differs by 5.5 points; docs/developers/ns3.md says why."""


def compared():
    for name, case in ns3.CASES.items():
        is_quick = "line5" in name or "circle8 ring" in name
        is_slow = "complete unicast" in name or len(case["places_m"]) > 12
        yield pytest.param(name, marks=[pytest.mark.long] * (not is_quick) + [pytest.mark.release] * is_slow)


@pytest.mark.parametrize("name", list(compared()))
def test_agrees_with_ns3(name):
    found, expected = ns3.exchange(ns3.CASES[name]), ns3.CASES[name]["mean"]
    assert found[:2] == pytest.approx(expected[:2], rel=0.1)
    assert found[2] == pytest.approx(expected[2], abs=0.06 if name in OUTSIDE else 0.05)


@pytest.mark.parametrize(
    ("modulation", "code_rate", "snr_db", "loss"),
    [("bpsk", 0.5, 1, 0.0663), ("qpsk", 0.75, 6.5, 0.0676), ("qam64", 0.667, 17, 0.1058)],
)
def test_soft_decisions_are_within_0_7_db_of_the_tables_of_ns3(modulation, code_rate, snr_db, loss):
    settings = ("profile=wifi", "phy.decoder=soft", f"code_rate={code_rate}")
    radio = with_overrides({}, [f"radio.{one}" for one in settings], source="test").radio
    snrs = 10 ** (np.array([snr_db - 0.7, snr_db + 0.7]) / 10)
    below, above = packet_loss_probability(radio, modulation, snrs, 8 * 1458)
    assert below > loss > above


@pytest.mark.parametrize(
    ("snrs", "delay", "locked", "hazard"),
    [
        ((100, 10), 0, [True, False], 0),
        ((100, 90), 0, [False, False], None),
        ((100, 1e4), 75, [True, False], 2),
        ((5, 1e4), 75, [False, True], 0),
    ],
)
def test_a_receiver_stays_with_the_signal_that_it_has_captured(snrs, delay, locked, hazard):
    matrix = np.zeros((3, 3))
    matrix[:2, 2] = snrs
    air = Receivers(matrix, Sensitivity(8, 8, 2, np.array([1.0]), np.array([8.0, 0.0])), 100, 0)
    signals = [Signal(0, 0, 100, []), Signal(1, delay, delay + 100, [])]
    for start in sorted({0, delay}):
        air.begin([one for one in signals if one.start == start], start)
    assert [bool(air.flags(one.locked)[2]) for one in signals] == locked
    if hazard is not None:
        assert air.hazards(signals[locked.index(True)], 2) == (0, hazard)
        assert air.added_hazards(np.arange(2), np.array([0.0, delay]), np.flatnonzero(locked), 2) == [hazard]


def inputs_of(radio, **sections):
    experiment = experiment_of(radio=POWER | radio, **sections)
    return CostInputs(experiment, frame_layout(experiment, NUM_VALUES), lay_out(experiment))


def passage_of(radio, links):
    grid = inputs_of(STEADY | radio).whole.grid
    medium = medium_of(grid.experiment, grid.of_gossip, links, grid.sensed_power)
    return medium.passage(Attempt(0, 0, 0, 2000), 0, 1), 2000 * grid.of_gossip.packet_s


@pytest.mark.parametrize(("cast", "ack_s"), [("broadcast", 0), ("unicast", 0), ("unicast", 1e-4)])
def test_aloha_needs_the_silence_of_devices_that_are_no_neighbours(cast, ack_s):
    keys = {"send_probability": 0.3, "max_repeats": 0, "ack_s": ack_s}
    passage, frame_s = passage_of({"access": "aloha", "cast": cast, "contention": keys}, [(0, 1), (2, 3)])
    assert passage.clear.mean() == pytest.approx(0.7, abs=0.03)
    assert passage.took_s == pytest.approx((frame_s + 2000 * ack_s) / 0.3, rel=0.05)


@pytest.mark.parametrize("kind", ["textbook", "oqpsk"])
def test_duty_cycle(kind):
    passage, frame_s = passage_of({"duty_cycle": 0.01, "phy": {"kind": kind}}, permutations(range(2)))
    assert passage.sending_s(frame_s, 0) / passage.took_s == pytest.approx(0.01, rel=0.05)


@pytest.mark.parametrize(
    ("radio", "sections"),
    [
        ({"coherence_rounds": 2, "fading": "nakagami"}, {}),
        ({"doppler_hz": 3.0}, {"mobility": {"kind": "random_waypoint", "round_s": 10}}),
    ],
)
def test_powers_are_those_of_the_links(radio, sections):
    radio = {
        "snr": "geometry",
        "fading": "rayleigh",
        "shadowing_std_db": 6,
        "tx_power_dbm": (0, 5, 9, 20),
    } | radio
    inputs = inputs_of(radio, graph={"kind": "complete"}, **sections)
    grid, means_db, links = inputs.whole.grid, inputs.mean_matrix(), ~np.eye(4, dtype=bool)
    ends = [(a, b, means_db[a, b], means_db[b, a]) for a, b in combinations(range(4), 2)]
    channels = Channels(
        inputs.experiment, Frames(grid.of_gossip, grid.layout), ends, Places(inputs.experiment)
    )
    expected = np.nan_to_num(10 ** (channels.mean_snr_db(5, links) / 10) * channels.fading_gain(5, links))
    assert grid.sensed_power.snrs(5, (1, 2, 3)) == pytest.approx(expected[1:, 1:])


def links_of(run):
    return [link for reports in run.reports.values() for report in reports for link in report.links.values()]


def loss_of(run):
    return sum(link.packets_lost for link in links_of(run)) / sum(link.packets_sent for link in links_of(run))


def test_unicast_repeats_what_noise_destroys():
    inputs = inputs_of(STEADY | {"snr_db": 8.5, "cast": "unicast"}, codec={"packet_bytes": 16}, rounds=2)
    assert inputs.network.graph.edges[0, 1]["packet_loss"][0] > 0.3
    assert loss_of(rehearse(inputs.experiment)) < 0.05


RUNS = {
    "dropped packets": ({"phy": {"kind": "oqpsk", "gap_s": 1e-3}}, {"graph": {"kind": "complete"}}),
    "matrix": ({"snr": "matrix", "snr_file": "snr.txt"}, {}),
    "moving": (
        {"snr": "geometry", "fading": "rayleigh", "cast": "unicast", "arq": "selective_repeat"},
        {"mobility": {"kind": "random_waypoint", "round_s": 20}, "graph": {"sleep_share": 0.2}},
    ),
    "server": ({"snr": "matrix", "snr_file": "snr.txt"}, {"aggregation": {"kind": "server"}}),
}


@pytest.mark.parametrize("name", RUNS)
def test_plan_matches_ledger(name, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "snr.txt").write_text("nan,40,40,40\n40,nan,40,nan\n40,40,nan,40\n40,nan,40,nan\n")
    radio, sections = RUNS[name]
    inputs = inputs_of(STEADY | radio, codec={"packet_bytes": 16}, rounds=4, **sections)
    run = rehearse(inputs.experiment)
    if name == "server":
        plan, _ = plan_server(inputs, (), price_server(inputs))
    else:
        gossip = plan_gossip(inputs)
        plan = plan_work(inputs.experiment, inputs.network, gossip)
        assert 4 * gossip.cost.tx_j.sum() == pytest.approx(sum(link.tx_j for link in links_of(run)), rel=0.02)
        assert name == "moving" or gossip.cost.collided == pytest.approx(loss_of(run))
    assert plan.air_s == pytest.approx(max(map(run.air_s, run.reports)), rel=0.1)
    assert plan.joules == pytest.approx(sum(map(run.joules, run.reports)), rel=0.1)
    for first, *_ in run.reports.values():
        on_s = sum(link.tx_air_s + link.rx_air_s for link in first.links.values())
        assert on_s <= first.cost.air_s - first.cost.compute_air_s + 1e-9
