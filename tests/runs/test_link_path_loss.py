"""A custom path loss that knows its link and round: in runs, plans and its contract."""

import numpy as np
import pytest

import hearsay
from coordinator.network.network import lay_out
from hearsay import testing
from hearsay.planning.plan import make_plan
from protocol.components.loader import load
from protocol.errors import BadInput
from protocol.wire.node_calls import Description
from tests.support.rehearsal import experiment_of, rehearse
from tests.support.runs import RUN_WALL_S, parameters
from tests.support.traces import traced

PARTS = """
import numpy as np

calls = []
drawn = {}
WALLS = np.random.random()

def invert(block):
    block.add_signals(block.weights)
    block.add_noise(max(block.weights**2 * block.energies / block.mean_snr))
    return np.ones(len(block.senders))

def plain(distance_m): return 40 + 30 * np.log10(distance_m)
def by_points(sender, receiver, points_m): return plain(np.linalg.norm(points_m[sender] - points_m[receiver]))
def outage(round, sender, receiver): return np.inf if round % 2 and {sender, receiver} == {0, 1} else 40
def uplink_fails(sender, receiver): return 200 if (sender, receiver) == (1, 0) else 40
def blocked(rng): return 200 if rng.random() < 0.3 else 40

def recorded(round, sender, receiver, points_m, rng):
    calls.append((round, sender, receiver, rng.random(), points_m))
    return 40

def global_draw(distance_m): return plain(distance_m) + np.random.random()
def global_link(sender): return 40 + np.random.random()
def with_default(distance_m, rng=None): return 40 if rng is None else None
def at_import(sender): return 40 + WALLS
def remembered(sender): return drawn.setdefault(sender, 40 + np.random.default_rng().random())
def table(round): return [40, 41][round]
def linear(sender, distance_m): return 1e-4 * distance_m**-3
def in_hz(carrier_hz): return 32.4 + 20 * np.log10(carrier_hz)
def gain(sender): return -80
def unknown(positions_m): return 40
"""
CLEAR = {"fading": "none"}


@pytest.fixture
def part(tmp_path):
    """Return a function that gives the radio settings of one path loss, without fading."""
    (tmp_path / "parts.py").write_text(PARTS)
    return lambda name: CLEAR | {"path_loss": f"{tmp_path}/parts.py:{name}"}


def losses(run, device, neighbour):
    return [bool(report.links[neighbour].packets_lost) for report in run.reports[device]]


@pytest.mark.parametrize(
    "sections",
    [
        {},
        {"mobility": {"kind": "random_waypoint"}},
        {"radio": {"kind": "analog"}, "aggregation": {"kind": "server"}},
        {"radio": {"access": "csma", "sensing": "power"}},
        {"radio": {"interference": "add"}, "devices": 6},
    ],
    ids=["fixed", "moving", "analog server", "sensing", "interference"],
)
def test_positions_give_the_run_of_the_distance(part, sections):
    def run(name):
        radio = part(name) | {"fading": "rayleigh", "tx_power_dbm": 5.0} | sections.get("radio", {})
        return rehearse(experiment_of(**sections | {"rounds": 3, "radio": radio}))

    by_distance = run("plain")
    for name, x in run("by_points").parameters.items():
        np.testing.assert_allclose(x, by_distance.parameters[name], atol=1e-6)


@pytest.mark.parametrize("kind", ["gossip", "server"])
def test_a_link_fails_in_the_rounds_of_its_outage(part, kind):
    run = rehearse(experiment_of(rounds=4, aggregation={"kind": kind}, radio=part("outage")))
    assert losses(run, 0, 1) == [False, True, False, True]
    assert not any(losses(run, 0, 3))


@pytest.mark.parametrize("kind", ["gossip", "server"])
@pytest.mark.parametrize("is_custom", [False, True], ids=["inversion", "custom"])
def test_an_analog_sender_without_a_path_is_silent(part, kind, is_custom):
    radio = part("outage") | {"kind": "analog"}
    if is_custom:
        radio["transceiver"] = part("invert")["path_loss"]
    experiment = experiment_of(rounds=4, aggregation={"kind": kind}, radio=radio)
    run = rehearse(experiment)
    assert losses(run, 0, 1) == [False, True, False, True]
    assert np.abs(list(run.parameters.values())).max() < 10
    assert lay_out(experiment).graph.edges[0, 1]["packet_loss"][0] == 0.5


def test_a_table_needs_no_row_for_the_final_average(part):
    run = rehearse(experiment_of(rounds=2, aggregation={"final_average": True}, radio=part("table")))
    assert not np.ptp(list(run.parameters.values()), axis=0).any()


@pytest.mark.parametrize("rounds", [200, 400])
def test_sampled_rounds_do_not_follow_a_period(part, rounds):
    network = lay_out(experiment_of(rounds=rounds, radio=part("outage")))
    assert network.graph.edges[0, 1]["packet_loss"][0] == pytest.approx(0.5, abs=0.15)


def test_the_directions_of_a_link_may_differ(part):
    run = rehearse(experiment_of(rounds=2, radio=part("uplink_fails") | {"symmetric": False}))
    assert all(losses(run, 0, 1))
    assert not any(losses(run, 1, 0))


def test_all_callers_draw_alike_and_see_heights(part, tmp_path):
    radio = part("recorded")
    text = "device,x,y,z\n0,0,0,120\n1,5,0,0\n2,0,40,2\n"
    rehearse(traced(tmp_path, "positions", text, rounds=3, radio=radio))
    calls = load("radio.path_loss", radio["path_loss"]).__globals__["calls"]
    draws = {(round_, frozenset(ends), draw) for round_, *ends, draw, _ in calls}
    assert len(draws) == len({draw for *_, draw in draws}) == 3 * 3
    np.testing.assert_equal(calls[-1][-1], [[0, 0, 120], [5, 0, 0], [0, 40, 2]])


def test_a_plan_samples_the_rounds(part, monkeypatch):
    device = {"cycles_per_sample": 0, "idle_power_w": 0}
    experiment = experiment_of(rounds=20, radio=part("blocked") | {"arq": "selective_repeat"}, device=device)
    run = rehearse(experiment)
    size = run.parameters["device-0.safetensors"].size
    described = Description(
        num_parameters=size,
        num_exchanged=size,
        parameters_norm_sq=1,
        num_train=160,
        num_test=40,
        data_found="",
        samples_per_class=((32,),) * 4,
    )
    monkeypatch.setattr("hearsay.planning.plan.describe", lambda _: described)
    plan = make_plan(experiment)
    assert plan.links[0].packet_loss[0] == pytest.approx(np.mean(losses(run, 0, 1)))
    assert sum(one.joules for one in plan.run.devices) == pytest.approx(sum(map(run.joules, range(4))), 0.05)
    assert any("varies between rounds" in one for one in plan.warnings)


@pytest.mark.parametrize(
    ("name", "warning"),
    [
        ("global_draw", "returns different losses for the same link"),
        ("with_default", "its parameter rng keeps its default"),
        ("linear", "return -10 * log10(gain)"),
        ("blocked", None),
        ("plain", None),
    ],
)
def test_warnings(part, name, warning):
    experiment = experiment_of(radio=part(name))
    found = [one for one in lay_out(experiment).warnings(experiment) if "path_loss" in one]
    assert [warning in one for one in found] == ([True] if warning else [])


@pytest.mark.parametrize(
    ("name", "radio", "error"),
    [
        ("blocked", {"interference": "add"}, "interference = add: needs constant gains"),
        ("global_link", {}, "returns different losses for the same link"),
        ("at_import", {}, "returns different losses for the same link"),
        ("remembered", {}, "returns different losses for the same link"),
        ("in_hz", {}, "parts:in_hz gives it; check its units"),
        ("gain", {}, r"returns -80 from device \d to \d in round 0; return the loss in dB, not a gain"),
        ("unknown", {}, "needs the option positions_m; .* sender, receiver, points_m, rng"),
    ],
)
def test_refusals(part, name, radio, error):
    with pytest.raises(BadInput, match=error):
        lay_out(experiment_of(radio=part(name) | radio))


def test_contract(part):
    for name in ("by_points", "blocked", "outage"):
        testing.check_path_loss(part(name)["path_loss"])
    for name in ("global_draw", "global_link", "at_import", "remembered"):
        with pytest.raises(AssertionError, match="draw only from the parameters rng and seed"):
            testing.check_path_loss(part(name)["path_loss"])


STUDY = """
import numpy as np
import torch
import hearsay

def blocked(distance_m, rng):
    return 40 + 20 * np.log10(distance_m) + 20 * (rng.random() < 0.5)

class Receiver:
    def __call__(self, block):
        noise = torch.randn(block.num_values).numpy() + block.rng.normal(size=block.num_values)
        block.add(block.weights @ block.signals + noise / np.sqrt(block.mean_snr.min()))
        return block.gains / block.gains.max()

settings = {"devices": 3, "rounds": 4, "model.kind": "mlp", "model.hidden": [4], "resources.gpus": "none"}
settings["radio"] = {"kind": "analog", "path_loss": blocked, "transceiver": Receiver()}
ways = {
    "zmq": {},
    "gloo": {"transport.kind": "gloo"},
    "memory": {"transport.kind": "memory"},
    "workers": {"resources.devices_per_process": 2},
    "resumed": {"rounds": 2},
}
for name, changes in ways.items():
    hearsay.run(settings, changes, out=name, progress=False)
objects = {f"radio.{key}": settings["radio"][key] for key in ("path_loss", "transceiver")}
hearsay.resume("resumed", rounds=4, objects=objects, progress=False)
"""


@pytest.mark.long
@pytest.mark.processes
def test_objects_repeat_across_transports_workers_and_resumes(commands, tmp_path):
    process = commands.start(program=STUDY, cwd=tmp_path)
    _, stderr = process.communicate(timeout=RUN_WALL_S)
    assert process.returncode == 0, stderr
    for name in ("gloo", "memory", "workers", "resumed"):
        np.testing.assert_equal(parameters(tmp_path / name), parameters(tmp_path / "zmq"))
        assert hearsay.load(tmp_path / name).summary.joules == pytest.approx(
            hearsay.load(tmp_path / "zmq").summary.joules, rel=1e-12
        )
