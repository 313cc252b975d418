"""Starts of superframes against a list of them, and whole runs in grids with pauses."""

import numpy as np
import pytest

from coordinator.network.network import lay_out
from coordinator.schedule.epochs import Epochs
from coordinator.schedule.pricing.cost_from_snr import CostInputs
from coordinator.schedule.pricing.grid import SlotGrid
from hearsay.planning.server import plan_server
from hearsay.planning.work import plan_work
from protocol.experiment.files.toml_file import load
from protocol.link.access.rhythm import Rhythm, planned_compute_s
from protocol.link.channel import frame_layout
from tests.support import ROOT
from tests.support.rehearsal import NUM_VALUES, experiment_of, rehearse

SLOW = {"bandwidth_hz": 1e4, "tx_power_dbm": -8}
FITTED = SLOW | {"grid": "fitted"}


@pytest.mark.parametrize("gap_s", [0.0, 0.3])
def test_starts_are_those_of_the_list(gap_s):
    rhythm, offset_s = Rhythm(0.7, 0.45, 3, gap_s), 0.2
    starts_s = np.array([0.45 + offset_s + 0.7 * k + k // 3 * gap_s for k in range(40)])
    moments_s = np.concatenate((np.random.default_rng(0).uniform(0, 25, 200), starts_s))
    later_s = starts_s[np.searchsorted(starts_s, moments_s)]
    assert [rhythm.next_s(at_s, offset_s) for at_s in moments_s] == pytest.approx(later_s)
    assert rhythm.each_next_s(moments_s, np.array(offset_s)) == pytest.approx(later_s)
    moments_s = moments_s[moments_s >= starts_s[0]]
    earlier_s = starts_s[np.searchsorted(starts_s, moments_s, side="right") - 1]
    assert [rhythm.last_s(at_s, offset_s) for at_s in moments_s] == pytest.approx(earlier_s)


def inputs_of(experiment, num_values=NUM_VALUES):
    return CostInputs(experiment, frame_layout(experiment, num_values), lay_out(experiment))


def planned(experiment, num_values=NUM_VALUES):
    inputs = inputs_of(experiment, num_values)
    if experiment.aggregation.kind == "server":
        return plan_server(inputs, ())[0]
    return plan_work(experiment, inputs.network, Epochs(experiment, inputs.network, inputs).first())


def ended_s(run):
    return max(run.air_s(device) for device in run.reports)


def test_quickstart_has_no_idle_half():
    continuous, fitted = (
        planned(load(ROOT / "experiments/quickstart.toml", [f"radio.grid={grid}"]), 10_026).air_s / 30
        for grid in ("continuous", "fitted")
    )
    assert fitted < 1.75 < 2.6 < continuous


CASES = {
    "gossip": {},
    "long computing": {"device": {"cpu_hz": 5e7}},
    "unequal devices": {"device": {"cpu_hz": (4e8, 1e9, 2e9, 1e9)}},  # the slowest has the first slot
    "gossip steps": {"aggregation": {"gossip_steps": 3}},
    "compressed steps": {
        "aggregation": {"gossip_steps": 3},
        "codec": {"kind": "rotated", "packet_bytes": 80},
        "device": {"flops_per_cycle": 0.001, "cpu_hz": 1e8, "cycles_per_sample": 1e4},  # mostly compression
    },
    "server": {"aggregation": {"kind": "server"}},
    "budget": {"budget": {"seconds": 100.0, "joules": 10.0}},
}


@pytest.mark.parametrize("changes", CASES.values(), ids=CASES)
def test_round_is_computing_and_superframes(changes):
    experiment = experiment_of(radio=FITTED, **changes)
    inputs = inputs_of(experiment)
    superframe_s = SlotGrid(experiment, inputs.layout, inputs.network).of_gossip.superframe_s
    run = rehearse(experiment)
    computing_s = max(reports[0].cost.compute_air_s for reports in run.reports.values())
    assert computing_s >= planned_compute_s(experiment)
    round_s = computing_s + experiment.aggregation.gossip_steps * superframe_s
    assert ended_s(run) == pytest.approx(experiment.rounds * round_s, rel=0.005)
    assert planned(experiment).air_s == pytest.approx(ended_s(run), rel=0.05)


def test_slow_device_computes_during_earlier_slots():
    equal, last_is_slow = (
        ended_s(rehearse(experiment_of(radio=FITTED, device={"cpu_hz": (1e9, 1e9, 1e9, hz)})))
        for hz in (1e9, 4e8)
    )
    assert last_is_slow == pytest.approx(equal)


@pytest.mark.long
@pytest.mark.parametrize(("cpu_hz", "gains"), [(2e9, True), (2e8, False)])
def test_retransmissions_are_no_slower_and_learn_alike(cpu_hz, gains):
    continuous, fitted = (
        experiment_of(radio=radio | {"arq": "selective_repeat"}, device={"cpu_hz": cpu_hz})
        for radio in (SLOW, FITTED)
    )
    before, after = rehearse(continuous), rehearse(fitted)
    assert ended_s(after) <= (0.95 if gains else 1) * ended_s(before)
    assert all(np.array_equal(x, after.parameters[name]) for name, x in before.parameters.items())


@pytest.mark.parametrize(
    "changes",
    [{}, {"radio": {"grid": "fitted", "cast": "unicast"}}, {"aggregation": {"kind": "server"}}],
    ids=["gossip", "fitted unicast", "server"],
)
def test_duty_cycle_is_used_but_not_exceeded(changes):
    experiment = experiment_of(**changes | {"radio": SLOW | {"duty_cycle": 0.01} | changes.get("radio", {})})
    run = rehearse(experiment)
    shares = [
        sum(link.tx_air_s for link in last.links.values()) / (last.cost.air_s - before.cost.air_s)
        for *_, before, last in run.reports.values()
    ]
    assert max(shares) == pytest.approx(0.01, rel=1e-6)
    before, last = run.reports[1][-2:]
    assert last.cost.slot_wait_air_s > 0.9 * (last.cost.air_s - before.cost.air_s)
    plan = planned(experiment)
    assert plan.air_s == pytest.approx(ended_s(run), rel=0.03)
    assert plan.joules == pytest.approx(sum(map(run.joules, run.reports)), rel=0.05)


@pytest.mark.long
def test_tree_keeps_the_duty_cycle():
    experiment = experiment_of(radio=SLOW | {"duty_cycle": 0.01}, aggregation={"kind": "tree", "chunks": 2})
    run = rehearse(experiment)
    sent_s = max(
        sum(link.tx_air_s for report in reports for link in report.links.values())
        for reports in run.reports.values()
    )
    assert 0.002 < sent_s / ended_s(run) < 0.01
    assert planned(experiment).air_s == pytest.approx(ended_s(run), rel=0.1)
