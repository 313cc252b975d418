"""Energy and time budgets are never exceeded: random experiments in any order of arrival."""

from contextlib import nullcontext
from itertools import product

import numpy as np
import pytest
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st

from protocol.errors import BadInput
from protocol.experiment.checks.traits import final_average_advice
from protocol.radio.hardware import fleet
from protocol.wire.frame import FLAG_VOID, Kind
from tests.support.rehearsal import experiment_of, rehearse, with_settings

LIVENESS_WALL_S = 30.0
"""The default deadline; only waiting for a missing frame takes that long."""

DIGITAL = st.fixed_dictionaries(
    {
        "tx_power_dbm": st.sampled_from([0.0, 15.0, {"low": 0, "high": 20}]),
        "arq": st.sampled_from(["none", "selective_repeat"]),
        "cast": st.sampled_from(["broadcast", "unicast"]),
        "access": st.sampled_from(["tdma", "parallel"]),
        "symmetric": st.booleans(),
        "fading": st.sampled_from(["none", "rayleigh"]),
        "coherence_packets": st.sampled_from([0, 1]),
        "modulation": st.sampled_from(["qpsk", "qam16"]),
    }
)
ANALOG = st.fixed_dictionaries(
    {
        "kind": st.just("analog"),
        "analog": st.sampled_from(
            [
                {"superposition": "over_the_air"},
                {"superposition": "orthogonal"},
                {"superposition": "orthogonal", "payload": "differences", "refresh_rounds": 2},
            ]
        ),
    }
)
DEVICE = st.fixed_dictionaries(
    {
        "idle_power_w": st.sampled_from([0.0, 0.01, 1.0]),
        "cpu_hz": st.just({"low": 3e8, "high": 3e9}),
        "cycles_per_sample": st.just({"low": 1e5, "high": 5e6}),
    }
)
SHARES = st.lists(st.floats(0.15, 1.2), min_size=4, max_size=4)
"""Budget of each device, relative to the largest consumption without a budget."""


def settings_of(radio, scheme, local_steps):
    return st.fixed_dictionaries(
        {
            "seed": st.integers(0, 999),
            "radio": radio,
            "device": DEVICE,
            "training": st.fixed_dictionaries({"local_steps": st.sampled_from(local_steps)}),
            "aggregation": st.fixed_dictionaries(
                {
                    "kind": st.sampled_from(scheme),
                    "epoch_rounds": st.integers(1, 4),
                    "chunks": st.just(2),
                    "gossip_steps": st.integers(1, 3),
                    "round_deadline_air_s": st.sampled_from([float("inf"), 0.1]),
                }
            ),
            "graph": st.fixed_dictionaries({"kind": st.sampled_from(["ring", "complete", "star"])}),
        }
    )


GOSSIP = settings_of(DIGITAL, ["gossip"], [0, 3, "adaptive"]) | settings_of(ANALOG, ["gossip"], [0, 3])
SCHEDULED = settings_of(DIGITAL, ["tree", "ring", "auto"], [3, "adaptive"])


def limited(chosen, joules, seconds, *, deadline_frequency):
    """Return an experiment with budgets as shares of its consumption without any; None: no limit."""
    free = rehearse(experiment_of(**chosen | {"training": {"local_steps": 3}}))
    budget = {}
    if joules is not None:
        most_j = max(map(free.joules, range(4)))
        budget["joules"] = [share * most_j for share in joules]
    if seconds is not None:
        most_s = max(map(free.air_s, range(4)))
        budget["seconds"] = [share * most_s for share in seconds]
    hurry = {"frequency": "deadline"} if deadline_frequency and seconds is not None else {}
    return experiment_of(**chosen | {"budget": budget, "device": chosen["device"] | hurry})


def run_twice(experiment):
    """Run an experiment in two orders of arrival; return both runs, or none if it is refused."""
    try:
        return [rehearse(experiment, seed=seed) for seed in (0, 1)]
    except BadInput:
        return []


def check(it, experiment):
    for device, own in enumerate(fleet(experiment)):
        assert it.joules(device) <= own.budget_j * (1 + 1e-9)
        assert it.air_s(device) <= own.budget_air_s * (1 + 1e-9)
    assert it.wall_s < LIVENESS_WALL_S
    missing = [
        heard.missing
        for reports in it.reports.values()
        for report in reports
        if experiment.aggregation.kind == "gossip"  # after an aborted schedule devices do not wait
        for heard in report.links.values()
    ]
    assert "wall" not in missing


some_budget = st.tuples(st.none() | SHARES, st.none() | SHARES).filter(any)
thorough = settings(
    derandomize=True,
    deadline=None,
    max_examples=10,
    phases=[Phase.generate],  # shrinking would take minutes
    suppress_health_check=[HealthCheck.filter_too_much],
)


@thorough
@given(chosen=GOSSIP, shares=some_budget, deadline_frequency=st.booleans())
def test_gossip_keeps_budgets(chosen, shares, deadline_frequency):
    """Results do not depend on the order of arrival."""
    experiment = limited(chosen, *shares, deadline_frequency=deadline_frequency)
    runs = run_twice(experiment)
    for it in runs:
        check(it, experiment)
        assert it.ledgers() == runs[0].ledgers()
        assert it.parameters.keys() == runs[0].parameters.keys()
        assert all(np.array_equal(x, runs[0].parameters[name]) for name, x in it.parameters.items())


@thorough
@given(chosen=SCHEDULED, shares=some_budget, deadline_frequency=st.booleans())
@pytest.mark.long
def test_trees_and_rings_keep_budgets(chosen, shares, deadline_frequency):
    experiment = limited(chosen, *shares, deadline_frequency=deadline_frequency)
    for it in run_twice(experiment):
        check(it, experiment)


def sent(it, device):
    """Return the headers of all real transmissions of a device, and those of its void ones."""
    headers = [header for _, header, _ in it.said[device] if header.kind is not Kind.ROUND_PASSED]
    return [h for h in headers if not h.flags & FLAG_VOID], [h for h in headers if h.flags & FLAG_VOID]


@pytest.mark.long
def test_no_transmission_after_time_budget():
    """Device 3 computes ten times as long as the others, whose budgets end while they wait for it."""
    num_void = 0
    for scheme, share in product(["gossip", "tree", "ring"], np.linspace(0.3, 0.9, 4)):
        common = {
            "device": {"cycles_per_sample": [1e6, 1e6, 1e6, 1e7]},
            "radio": {"arq": "selective_repeat", "tx_power_dbm": 0},
            "aggregation": {"kind": scheme},
        }
        limit_s = share * rehearse(experiment_of(**common)).air_s(0)
        experiment = experiment_of(**common, budget={"seconds": [limit_s] * 3 + [1e9]})
        it = rehearse(experiment)
        check(it, experiment)
        assert it.rounds(3) == experiment.rounds
        for device in range(3):
            on_air, void = sent(it, device)
            # A header alone takes 480 bits of BPSK.
            assert all(h.air_s + 480 / experiment.radio.bandwidth_hz <= limit_s for h in on_air)
            assert it.done[device].why_early or not void
            num_void += len(void)
    assert num_void > 0


def test_idling_leaves_energy_for_sending():
    """Waiting for device 3 is the largest cost, and gossip step 0 must leave enough for gossip step 2."""
    common = {
        "device": {"cycles_per_sample": [1e6, 1e6, 1e6, 3e7], "idle_power_w": 1.0},
        "radio": {"tx_power_dbm": 20, "fading": "none"},
        "aggregation": {"gossip_steps": 3},
    }
    whole = rehearse(experiment_of(**common))
    for share in (0.3, 0.8):
        experiment = experiment_of(**common, budget={"joules": [share * whole.joules(0)] * 3 + [1e9]})
        it = rehearse(experiment)
        check(it, experiment)
        for device in range(3):
            assert it.done[device].why_early
            # Two exchanges at maximum cost, with waiting, are kept in reserve: less than that is left.
            rest_j = experiment.budget.joules[device] - it.joules(device)
            assert rest_j < 2.1 * it.starts[device].cost_estimate.exchange_j


def test_large_budget_changes_nothing():
    plain = {"correction": "none"}  # with budgets, devices may leave
    free = rehearse(experiment_of(aggregation=plain))
    rich = rehearse(experiment_of(aggregation=plain, budget={"joules": 1e6, "seconds": 1e6}))
    assert rich.ledgers() == free.ledgers()
    assert all(np.array_equal(x, rich.parameters[name]) for name, x in free.parameters.items())


LIMITS = (
    "budget.joules=[0.06, 0.09, 0.05, 9]",
    "budget.seconds=[9, 0.5, 9, 0.8]",
    "device.idle_power_w=0.05",
    "rounds=9",
)
REAL = {
    "digital": ("radio.arq=selective_repeat", "aggregation.gossip_steps=2", "training.local_steps=adaptive"),
    "analog": ("radio.kind=analog",),
    "tree": ("aggregation.kind=tree", "aggregation.epoch_rounds=2", "training.local_steps=adaptive"),
}


@pytest.mark.processes
@pytest.mark.parametrize("name", REAL)
def test_real_devices_keep_budgets(whole_run, name):
    run = whole_run(*REAL[name], *LIMITS)
    for joules, limit_j in zip(run.summary["joules_per_device"], (0.06, 0.09, 0.05, 9), strict=True):
        assert joules <= limit_j * (1 + 1e-9)
    for device, limit_s in enumerate((9, 0.5, 9, 0.8)):
        clock = [r["cost"]["air_s"] for r in run.events("report") if r["device"] == device]
        assert max(clock, default=0.0) <= limit_s * (1 + 1e-9)
    left = {event["device"]: event for event in run.events("left")}
    assert sorted(left) == run.summary["devices_left"] != []
    assert run.summary["devices_lost"] == []
    assert run.summary["frames_missing_wall"] == 0
    assert f"left early {run.summary['devices_left']}" in run.table
    [ended] = run.events("ended")
    assert ended["how"] == "finished"
    assert all(ended["rounds"][device] == event["rounds"] < 9 for device, event in left.items())


def test_tree_that_a_budget_breaks_advises_no_final_average(capsys):
    rehearse(with_settings("aggregation.kind=tree", "budget.joules=[9,9,9,0.03]"))
    warnings = capsys.readouterr().err
    assert "gossip has replaced the tree" in warnings
    assert "final_average" not in warnings


@pytest.mark.parametrize(
    "setting", ["aggregation.kind=tree", "budget.joules=1", "budget.seconds=1", "radio.kind=analog"]
)
def test_final_average_is_advised_only_where_it_is_accepted(setting):
    followed = nullcontext() if final_average_advice(with_settings(setting)) else pytest.raises(BadInput)
    with followed:
        with_settings(setting, "aggregation.final_average=true")
