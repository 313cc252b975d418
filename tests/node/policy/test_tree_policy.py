"""A policy that sets the local steps on a tree or a ring."""

from pathlib import Path

import numpy as np
import pytest
from pydantic import ValidationError

from hearsay import Decision
from hearsay.planning.plan import make_plan
from node.commands.describe import describe
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load
from tests.support.rehearsal import experiment_of, rehearse

P1 = Path(__file__).parents[3] / "examples" / "p1" / "experiment.toml"
CLEAN = {"snr": "given", "snr_db": 60, "fading": "none"}
KINDS = pytest.mark.parametrize("kind", ["tree", "ring"])
AVERAGINGS = pytest.mark.parametrize("averaging", ["plain", "normalised"])


def given(state, **fields):
    return Decision(**fields)


def replay(state, steps):
    return Decision(local_steps=steps[state.round])


def by_loss(state):
    """Let the memory and the last digits of private values decide."""
    calls = state.memory["calls"] = state.memory.get("calls", 0) + 1
    draws = np.nan_to_num(state.loss + state.energy_spent_j) * 1000 % 1
    return Decision(local_steps=np.floor(4 * draws) + calls % 2, values={"calls": calls})


def with_policy(name, options, kind="tree", averaging="plain", max_steps=5, **sections):
    usual = {
        "policy": {"kind": f"{__file__}:{name}", "options": options},
        "aggregation": {"kind": kind, "correction": "none"},
        "training": {"local_steps": max_steps, "averaging": averaging},
        "graph": {"kind": "complete"},
        "radio": CLEAN,
    }
    return experiment_of(
        **usual
        | {key: usual.get(key, {}) | one if isinstance(one, dict) else one for key, one in sections.items()}
    )


def steps_of(run):
    """Return the local steps by round and device."""
    return np.array([[report.local_steps for report in its] for _, its in sorted(run.reports.items())]).T


def assert_same_models(run, other, atol=0.0):
    for name, x in run.parameters.items():
        np.testing.assert_allclose(x, other.parameters[name], atol=atol, rtol=0)


@KINDS
def test_equal_steps_give_the_run_without_a_policy(kind):
    ours = rehearse(with_policy("given", {"local_steps": 2}, kind))
    theirs = rehearse(with_policy("given", {}, kind, max_steps=2, policy={"kind": "none"}))
    assert_same_models(ours, theirs)
    for device in range(4):
        assert (ours.joules(device), ours.air_s(device)) == pytest.approx(
            (theirs.joules(device), theirs.air_s(device))
        )


@KINDS
@AVERAGINGS
def test_the_mean_is_that_of_the_devices_that_train(kind, averaging):
    def model(steps, averaging="plain"):
        run = rehearse(with_policy("given", {"local_steps": steps}, kind, averaging, rounds=1))
        assert steps_of(run).tolist() == [steps]
        return run.parameters["device-1.safetensors"]

    start = model([0, 0, 0, 0])
    short, long = model([1, 0, 0, 0]) - start, model([0, 0, 4, 0]) - start
    if averaging == "normalised":  # the harmonic mean of the steps is 1.6
        short, long = 1.6 * short, 0.4 * long
    np.testing.assert_allclose(model([1, 0, 4, 0], averaging), start + (short + long) / 2, atol=1e-6)


@KINDS
@AVERAGINGS
def test_budgets_hold_against_a_greedy_policy(kind, averaging):
    free = rehearse(with_policy("given", {}, kind, averaging))
    budget = {"joules": 0.6 * free.joules(0), "seconds": 0.7 * free.air_s(0)}
    run = rehearse(with_policy("given", {}, kind, averaging, budget=budget))
    for device, reports in run.reports.items():
        assert run.joules(device) <= budget["joules"]
        assert run.air_s(device) <= budget["seconds"]
        assert 0 < sum(one.local_steps for one in reports) < 30


@AVERAGINGS
def test_steps_beyond_a_time_budget_are_cut_and_no_device_leaves_untrained(averaging):
    settings = ["data.max_samples=500", "transport.kind=zmq", "budget.seconds=15", "training.local_steps=100"]
    run = rehearse(load(P1, [*settings, f"policy.kind={__file__}:given", f"training.averaging={averaging}"]))
    assert sorted(run.reports) == list(range(10))
    for device, reports in run.reports.items():
        assert reports[0].local_steps > 0
        assert run.air_s(device) <= 15


@AVERAGINGS
def test_a_high_limit_of_steps_costs_no_budget(averaging):
    settings = {"max_steps": 10_000, "device": {"cpu_hz": [1e8, 1e9, 1e9, 1e9]}}
    free = rehearse(with_policy("given", {"local_steps": 3}, "tree", averaging, **settings))
    budget = {"joules": 2 * max(map(free.joules, range(4))), "seconds": 2 * free.air_s(0)}
    run = rehearse(with_policy("given", {"local_steps": 3}, "tree", averaging, budget=budget, **settings))
    assert steps_of(run).tolist() == [[3] * 4] * 6


@AVERAGINGS
def test_a_private_policy_resumes_exactly_and_logs_its_values_in_their_round(averaging):
    experiment = with_policy("by_loss", {}, averaging=averaging)
    whole = rehearse(experiment, checkpoint_every=1)
    assert len(np.unique(steps_of(whole))) > 2
    assert [one.policy_values[2]["calls"] for one in whole.reports[2]] == [1, 2, 3, 4, 5, 6]
    resumed = rehearse(experiment, resumes=(whole, 3))
    assert_same_models(resumed, whole)
    assert [one.policy_values[2]["calls"] for one in resumed.reports[2]][-3:] == [4, 5, 6]


def test_replaying_the_steps_of_adaptive_in_p1_gives_its_model():
    settings = ["rounds=4", "data.max_samples=500", "transport.kind=zmq"]
    adaptive = rehearse(load(P1, ["variant=Adaptive", *settings]))
    steps = steps_of(adaptive)
    assert len(np.unique(steps)) > 3
    policy = [f"policy.kind={__file__}:replay", f"policy.steps={steps.tolist()}", "training.local_steps=100"]
    replayed = rehearse(load(P1, [*settings, *policy, "training.averaging=normalised"]))
    assert steps_of(replayed).tolist() == steps.tolist()
    assert_same_models(replayed, adaptive, atol=1e-5)


def test_the_plan_assumes_the_most_steps():
    plan = make_plan(with_policy("given", {"local_steps": 2}), describer=describe)
    assert any("takes the most local steps" in line for line in plan.warnings)


@pytest.mark.parametrize("fields", [{"sends": False}, {"tx_power_dbm": -10}, {"bits": 4}], ids=str)
def test_a_decision_on_transmissions_is_refused(fields):
    with pytest.raises(BadInput, match=r"needs gossip or a server, and the run has aggregation\.kind = tree"):
        rehearse(with_policy("given", fields))


@pytest.mark.parametrize(
    "sections",
    [
        {"policy": {"kind": "random"}},
        {"policy": {"power": "channel_inversion"}},
        {"budget": {"joules": 1.0, "harvest_joules": 0.1}},
    ],
    ids=["built-in", "power", "batteries"],
)
def test_settings_that_silence_or_tune_a_sender_are_refused(sections):
    with pytest.raises(ValidationError, match=r"needs gossip or a server|needs a static graph"):
        with_policy("given", {}, **sections)
