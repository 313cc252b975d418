"""`training.step_rule = "fitted"`: what devices measure, choose and spend."""

from types import SimpleNamespace

import numpy as np
import pytest
import torch
from pydantic import ValidationError
from torch import nn

from node.learning.model.flat_model import FlatModel
from node.learning.slowdown import SlowdownMeter
from node.learning.task import Task
from node.learning.training import Trainer
from node.rounds.create import plan_terms
from node.rounds.planner import Planner
from protocol.experiment.sections.learning import Training
from protocol.radio.hardware import fleet
from protocol.theory.fitted import FITTED_ROUNDS
from tests.support.builders import make_cost_estimate
from tests.support.data import share_of
from tests.support.rehearsal import SMALL, experiment_of, rehearse

JOULES = 0.06
FITTED = {
    "rounds": 1000,
    "training": {"local_steps": "adaptive", "step_rule": "fitted"},
    "aggregation": {"kind": "tree"},
    "model": {"hidden": []},
    "device": {"cycles_per_sample": [1e5, 1e5, 2e5, 2e5], "idle_power_w": 0},
    "radio": {"fading": "none", "tx_power_dbm": 20},
    "budget": {"joules": JOULES},
}


def fitted(**changes):
    merged = {
        key: FITTED.get(key, {}) | one if isinstance(one, dict) else one for key, one in changes.items()
    }
    return experiment_of(**FITTED | merged)


class Bowl(Task):
    """Half the squared output."""

    def loss(self, model, batch):
        return 0.5 * model(batch.x).square().mean()

    def evaluate(self, model, samples):
        return {}


def trainer_of(module, x, samples, training):
    model, labels = FlatModel(module, x), torch.zeros(len(samples))
    share = share_of(samples, labels, samples, labels)
    return model, Trainer(model, share, training, Bowl(), seed=1, device=0)


@pytest.mark.parametrize("steps", [1, 4, 30])
def test_slowdown_of_a_quadratic(steps):
    """Steps on w^2 / 2 cover the share s = 1 - (1 - eta)^tau of the way, so z = eta tau (2 - s) / (2 s)."""
    x, module, training = torch.full((1,), 3.0), nn.Linear(1, 1, bias=False), Training(learning_rate=0.1)
    module.weight = nn.Parameter(x.view(1, 1))
    model, trainer = trainer_of(module, x, torch.ones(8, 1), training)
    meter = SlowdownMeter(trainer, model, training, weight=1.0)
    assert meter.begin_round(0, steps)[0] is None
    trainer.local_sgd(steps)
    meter.end_round(0)
    share = 1 - 0.9**steps
    assert meter.begin_round(1, steps)[0] == pytest.approx(0.1 * steps * (2 - share) / (2 * share), rel=1e-4)


def test_probes_repeat_their_samples_and_dropout_and_leave_no_trace():
    x, layer = torch.ones(3), nn.Linear(3, 1, bias=False)
    layer.weight = nn.Parameter(x.view(1, 3))
    module = nn.Sequential(nn.Dropout(0.5), layer, nn.BatchNorm1d(1, affine=False), nn.Softplus())
    _, trainer = trainer_of(module, x, torch.randn(200, 3), Training())
    state = torch.get_rng_state()
    first, _ = trainer.probe_loss()
    assert torch.equal(state, torch.get_rng_state())
    assert module[2].num_batches_tracked == 0
    torch.rand(5)
    assert trainer.probe_loss()[0] == first


@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"training": {"averaging": "plain", "momentum": 0.5}},
        {"aggregation": {"kind": "ring", "epoch_rounds": 3}, "budget": {"joules": np.inf, "seconds": 1.0}},
        {
            "radio": {"fading": "rayleigh", "tx_power_dbm": 10, "arq": "selective_repeat", "max_attempts": 2},
            "budget": {"joules": 0.12, "seconds": 2.5},
            "training": {"momentum": 0.5},
        },
    ],
    ids=["energy", "plain", "time", "both"],
)
def test_devices_end_together_and_have_spent_their_budgets(changes):
    experiment = fitted(**changes)
    run = rehearse(experiment)
    rounds = sorted(run.rounds(device) for device in range(4))
    assert FITTED_ROUNDS + 2 < rounds[0] < 100
    assert rounds[-1] - rounds[0] <= ("radio" in changes)  # retransmissions may cost a device its last round
    for device, own in enumerate(fleet(experiment)):
        assert 0.8 < own.budget.share_spent(run.joules(device), run.air_s(device)) <= 1


def test_rounds_allow_for_the_reserve_of_many_retransmissions():
    radio = {"fading": "rayleigh", "arq": "selective_repeat", "max_attempts": 8}
    run = rehearse(fitted(radio=radio))
    assert all(reports[0].cost.compute_air_s > 0.01 for reports in run.reports.values())


@pytest.mark.parametrize(("others_s", "stays"), [(1.0, True), (9.0, False)])
def test_earlier_waits_make_no_device_leave_if_stragglers_share_its_deadline(others_s, stays):
    experiment = fitted(budget={"seconds": [1.0, *[others_s] * 3]}, aggregation={"epoch_rounds": 1})
    radio = SimpleNamespace(
        hardware=fleet(experiment)[0],
        meter=SimpleNamespace(spent_j=0.0, air_s=0.5, aside=SimpleNamespace(energy_j=0.0, air_s=0.0)),
    )
    estimate = make_cost_estimate(exchange_j=0, exchange_air_s=0.1, waiting_air_s=0.3, step_table=((9, 5.0),))
    assert (
        Planner(plan_terms(experiment, 0, radio.hardware), radio, estimate).can_continue_after(0, 0.0)
        == stays
    )


def test_non_iid_data_get_more_rounds():
    def rounds(**data):
        return rehearse(fitted(data=SMALL["data"] | data)).rounds(0)

    assert rounds(partition="shards", shards_per_device=1) > 1.2 * rounds(partition="iid")


def test_a_weak_device_leaves_without_limiting_plain_updates():
    def with_weak_device(averaging):
        budget = {"joules": [JOULES, JOULES, JOULES, JOULES / 10]}
        return rehearse(
            fitted(budget=budget, aggregation={"epoch_rounds": 1}, training={"averaging": averaging})
        )

    plain = with_weak_device("plain")
    assert plain.rounds(0) > 2 * with_weak_device("normalised").rounds(0)
    assert plain.rounds(0) == plain.rounds(1) == plain.rounds(2) > plain.rounds(3) > 1
    assert {report.local_steps for report in plain.reports[3][:-1]} == {1}
    assert plain.joules(3) <= JOULES / 10


def test_a_weak_hub_stays_to_the_end():
    run = rehearse(
        fitted(
            budget={"joules": [JOULES / 5, JOULES, JOULES, JOULES]},
            graph={"kind": "star"},
            aggregation={"epoch_rounds": 1},
            training={"averaging": "plain"},
        )
    )
    assert len({run.rounds(device) for device in range(4)}) == 1


def test_plain_updates_are_measured_against_the_arithmetic_mean(monkeypatch):
    means = {}
    begin_round = SlowdownMeter.begin_round

    def recorded(self, round_, mean):
        means[round_] = mean
        return begin_round(self, round_, mean)

    monkeypatch.setattr(SlowdownMeter, "begin_round", recorded)
    run = rehearse(fitted(training={"averaging": "plain"}))
    taken = [np.mean([own[k].local_steps for own in run.reports.values()]) for k in range(FITTED_ROUNDS + 1)]
    assert list(means.values()) == pytest.approx(taken)


def test_measurements_are_charged():
    """A forward pass over 32 samples costs as much as 11 samples of a step."""
    reports = rehearse(fitted()).reports[0]
    extra = [round(report.cost.compute_air_s * 1e9 / 1e5) % 32 for report in reports]
    assert extra == [11] * (FITTED_ROUNDS + 1) + [0] * (len(reports) - FITTED_ROUNDS - 1)


def test_rounds_are_an_upper_limit():
    run = rehearse(fitted(rounds=4))
    assert [(done.rounds, done.why_early) for done in run.done.values()] == [(4, "")] * 4
    assert run.joules(0) > 0.8 * JOULES


def test_resume_amid_the_measurements():
    whole = rehearse(fitted(), checkpoint_every=1)
    resumed = rehearse(fitted(), seed=1, resumes=(whole, 3))
    np.testing.assert_equal(resumed.parameters, whole.parameters)
    assert resumed.ledgers() == {device: reports[3:] for device, reports in whole.ledgers().items()}


@pytest.mark.parametrize(
    ("changes", "remedy"),
    [
        ({"budget": {"joules": np.inf}}, "set budget.joules or budget.seconds"),
        ({"aggregation": {"kind": "gossip"}}, "aggregation.kind = tree"),
        ({"aggregation": {"correction": "outer"}}, "aggregation.correction = none"),
        ({"training": {"averaging": "plain", "optimiser": "adamw"}}, "training.optimiser = sgd"),
        ({"codec": {"kind": "top_k"}}, "codec.kind = float32"),
        ({"model": {"local": ["*.bias"]}}, "leave out model.local"),
        ({"training": {"clip_norm": 1.0}}, "leave out training.clip_norm"),
    ],
)
def test_refusals(changes, remedy):
    with pytest.raises(ValidationError, match=remedy):
        fitted(**changes)
