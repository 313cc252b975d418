"""Devices without data in gossip (`aggregation.relays`)."""

import numpy as np
import pytest

import hearsay
from coordinator.run import variant
from hearsay.sweeps.analysis.curves import read_curves
from protocol.errors import BadInput
from protocol.experiment.evaluation import averaged_devices
from protocol.experiment.files.inactive import without_inactive
from tests.support.reach import warnings_of
from tests.support.rehearsal import SMALL, rehearse, seen, with_settings

RELAYS = ["devices=6", "aggregation.relays=2"]


def observing(state):
    seen["available"] = state.available.tolist()
    seen["airtimes_s"] = state.airtime_s(bits=8) / state.airtime_s()
    return hearsay.Decision(extra_j=1.0)


@pytest.mark.parametrize(
    "more",
    [
        [],
        ["aggregation.method=gradient_tracking"],
        ["codec.kind=top_k", "codec.packet_bytes=128", "aggregation.step=0.2"],
        ["training.local_epochs=1", "training.device_weights=samples"],
        ["graph.kind=random_pairs"],
        ["budget.joules=1", "budget.harvest_joules=1"],
        ["budget.joules=100"],
    ],
    ids=str,
)
def test_relays_have_no_data_and_neither_train_nor_evaluate(more):
    experiment = with_settings(*RELAYS, *more)
    run = rehearse(experiment)
    for device, reports in run.reports.items():
        assert all(bool(one.local_steps) == (device >= 2) for one in reports)
        assert all(one.choice is None or one.choice.trains == (device >= 2) for one in reports)
        assert bool(reports[-1].metrics) == (device >= 2)
        assert reports[-1].mixing_has_effect
    assert list(averaged_devices(experiment)) == [2, 3, 4, 5]
    assert "never contributed" not in warnings_of(experiment)


def test_a_policy_cannot_choose_relays_but_can_tune_and_charge_them():
    run = rehearse(with_settings(*RELAYS, "radio.profile=paper", f"policy.kind={__name__}:observing"))
    assert seen["available"] == [False] * 2 + [True] * 4
    assert seen["airtimes_s"] == pytest.approx([seen["airtimes_s"][-1]] * 6)
    assert run.reports[0][0].cost.extra_j == 1


@pytest.mark.parametrize("kind", ["random", "round_robin", "best_channel"])
def test_built_in_policies_choose_a_share_of_the_others(kind):
    choosing = [f"policy.kind={kind}", "aggregation.participation=0.5", "graph.kind=complete"]
    run = rehearse(with_settings(*RELAYS, *choosing))
    sends = np.array([[one.choice.sends for one in run.reports[device]] for device in range(6)])
    assert sends[:2].all()
    assert sends[2:].sum(axis=0).tolist() == [2] * 6


def test_the_isolated_baseline_has_the_same_shares_of_the_data():
    isolated = without_inactive(variant(with_settings(*RELAYS), "isolated"))
    assert isolated.aggregation == with_settings(*RELAYS, "aggregation.kind=none").aggregation
    run = rehearse(isolated)
    assert [bool(run.reports[device][0].local_steps) for device in range(6)] == [False] * 2 + [True] * 4


def without_relay(state):
    takes_part = np.arange(state.num_devices) > 0
    return hearsay.Decision(sends=takes_part, extra_j=1.0)


def test_a_silent_relay_pays_no_extra_costs():
    run = rehearse(with_settings(*RELAYS, f"policy.kind={__name__}:without_relay"))
    assert [run.reports[device][0].cost.extra_j for device in range(3)] == [0, 1, 1]


@pytest.mark.parametrize(
    ("settings", "cause"),
    [
        ([f"policy.kind={__name__}:without_relay"], "never chosen"),
        (["budget.joules=[0, inf, inf, inf, inf, inf]", "budget.harvest_joules=0"], "never held"),
    ],
)
def test_a_relay_that_never_sends_is_named(settings, cause):
    warnings = warnings_of(with_settings(*RELAYS, *settings))
    assert "device 0 never contributed" in warnings
    assert cause in warnings


@pytest.mark.parametrize(
    "setting",
    [
        "aggregation.correction=exact_diffusion",
        "aggregation.correction=outer",
        "aggregation.correction=quasi_global",
        "aggregation.final_average=true",
        "aggregation.staleness_rounds=1",
        "aggregation.overlap_steps=1",
        "aggregation.secure=true",
        "aggregation.kind=tree",
        "validation.fraction=0.2",
        "training.local_steps=adaptive",
        "radio.kind=analog",
    ],
)
def test_refusals_name_both_settings(setting):
    with pytest.raises(BadInput, match=r"aggregation\.relays") as refusal:
        with_settings(*RELAYS, setting)
    assert setting.partition("=")[0] in str(refusal.value)


def test_scripts_and_runs_without_any_data_are_refused():
    with pytest.raises(BadInput, match=r"aggregation\.relays = 1: needs the built-in trainer"):
        hearsay.load_experiment({"training.loop": "script", "aggregation.relays": 1})
    with pytest.raises(BadInput, match="leaves no device with data; set at most 3"):
        with_settings("aggregation.relays=4")


def test_scores_and_the_averaged_model_leave_relays_out(tmp_path):
    settings = {
        "devices": 6,
        "aggregation.relays": 2,
        "transport.kind": "memory",
        "training.evaluate": "mean",
    }
    run = hearsay.run(SMALL, settings, out=tmp_path, progress=False)
    assert run.devices.num_samples.tolist() == [0, 0, 40, 40, 40, 40]
    assert run.summary.score_mean == pytest.approx(run.devices.accuracy[2:].mean())
    flat = [
        np.concatenate([one.detach().flatten() for one in run.model(d).parameters()])
        for d in (*range(6), "mean")
    ]
    np.testing.assert_allclose(flat[-1], np.mean(flat[2:6], axis=0), atol=1e-6)
    distance = np.sqrt(np.square(flat[2:6] - flat[-1]).sum(axis=1).mean())
    assert run.summary.consensus_distance == pytest.approx(distance, rel=1e-4)
    assert run.rounds.consensus_distance.iloc[-1] == pytest.approx(distance, rel=1e-4)
    assert run.summary.mean_model_score is not None
    [steps] = read_curves([run.folder], x="round", y="local_steps", band="seed").curves
    assert set(steps.mean) == {run.rounds.local_steps.max()}
