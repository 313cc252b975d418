"""`GossipStep.evaluate`: which loss it returns, what it costs, and that it leaves no trace."""

from math import isinf

import numpy as np
import pytest
import torch
from torch import nn

import hearsay
from protocol.errors import BadInput
from tests.support.rehearsal import SMALL, rehearse, with_settings

NUM_SAMPLES = 30
CALL_J = NUM_SAMPLES / 3 * 2e6 * 1e-28 * 1e9**2
CALL_S = NUM_SAMPLES / 3 * 2e6 / 1e9
SERVER = "aggregation.kind=server"


class Probing(hearsay.Method):
    """Mixes as usual, after it has scored zeros, its own model, and its own model again."""

    def __init__(self, calls=True, num_samples=NUM_SAMPLES):
        self.calls, self.num_samples = calls, num_samples

    def message(self, x, step):
        if self.calls:
            step.log(zeros=step.evaluate(torch.zeros_like(x), self.num_samples))
        return x

    def update_(self, x, answers, step):
        if self.calls:
            step.log(own=step.evaluate(x, self.num_samples), again=step.evaluate(x.clone(), self.num_samples))
        answers.mix_(x, step.size)


def noisy_model(sample_shape, num_classes):
    return nn.Sequential(
        nn.Linear(*sample_shape, 8), nn.BatchNorm1d(8), nn.Dropout(0.5), nn.Linear(8, num_classes)
    )


def numbered_rows():
    x = np.arange(200, dtype=np.float32)[:, None]
    return hearsay.Dataset(x[:160], np.arange(160) % 2, x[160:], np.arange(40) % 2)


class MeanOfRows(hearsay.Task):
    """Its loss is the mean number of the rows of a batch."""

    def loss(self, model, batch):
        return batch.x.mean() + 0 * model(batch.x).sum()

    def evaluate(self, model, samples):
        return {"accuracy": 0.0}


def run(*settings):
    return rehearse(with_settings(f"aggregation.method={__name__}:Probing", "rounds=4", *settings))


def logged(found, device, name):
    return [report.method_values[name] for report in found.reports[device] if name in report.method_values]


@pytest.mark.parametrize(
    "settings",
    [[], [SERVER], ["graph.kind=random_pairs"], ["aggregation.staleness_rounds=1", "radio.kind=ideal"]],
    ids=str,
)
def test_calls_cost_time_and_energy_and_change_nothing_else(settings):
    settings = [*settings, f"model.kind={__name__}:noisy_model"]
    probed, plain = run(*settings), run(*settings, "aggregation.calls=false")
    if "aggregation.staleness_rounds=1" not in settings:  # there, simulated times decide what is mixed
        for name, x in plain.parameters.items():
            np.testing.assert_array_equal(probed.parameters[name], x)
    for device in range(4):
        num_calls = 1 if SERVER in settings and device else 3
        for with_calls, without in zip(probed.reports[device], plain.reports[device], strict=True):
            assert with_calls.cost.compute_j - without.cost.compute_j == pytest.approx(num_calls * CALL_J)
            assert with_calls.cost.compute_air_s - without.cost.compute_air_s == pytest.approx(
                num_calls * CALL_S
            )
        assert logged(probed, device, "zeros") == pytest.approx([np.log(SMALL["data"]["num_classes"])] * 4)
        assert logged(probed, device, "own") == logged(probed, device, "again")
    assert len(set(logged(probed, 0, "own"))) == 4


def first_rows(labels):
    return np.split(np.arange(len(labels)), 4)


def test_it_reads_only_the_training_rows_of_its_device():
    settings = [f"data.kind={__name__}:numbered_rows", f"data.partition={__name__}:first_rows"]
    settings += [f"task.kind={__name__}:MeanOfRows", "model.norm=none"]
    whole = run(*settings, "aggregation.num_samples=1000")
    sampled = run(*settings, "aggregation.num_samples=1", "rounds=12")
    for device in range(4):
        assert logged(whole, device, "own") == pytest.approx([40 * device + 19.5] * 4)
        rows = logged(sampled, device, "own")
        assert rows == logged(sampled, device, "zeros")
        assert {row // 40 for row in rows} == {device}
        assert len(set(rows)) > 6


@pytest.mark.parametrize("kind", [[], [SERVER], ["graph.kind=random_pairs"]], ids=str)
@pytest.mark.parametrize("joules", np.linspace(0.03, 0.05, 4))
def test_devices_leave_before_they_cannot_pay(kind, joules):
    found = run(*kind, "rounds=20", f"budget.joules={joules}", "device.idle_power_w=0.001")
    for device in range(4):
        assert 0 < found.rounds(device) < 20
        assert found.joules(device) <= joules
        assert np.isfinite(logged(found, device, "zeros") + logged(found, device, "own")).all()


def test_batteries_pay_for_calls():
    battery = "budget.joules=0.03", "budget.harvest_joules=0.008", "radio.kind=ideal", "rounds=12"
    found = run(*battery, "device.idle_power_w=0")
    for device in range(4):
        level_j = 0.03
        for report in found.reports[device]:
            assert report.cost.compute_j <= level_j + 1e-12
            level_j += 0.008 - report.cost.compute_j
        assert np.isfinite(logged(found, device, "own")).all()
        assert not all(report.local_steps for report in found.reports[device])


@pytest.mark.parametrize("budget", ["budget.joules=0.02", "budget.seconds=0.2"])
def test_a_call_that_the_budget_cannot_pay_returns_infinity(budget):
    found = run(budget, "radio.kind=ideal", "aggregation.num_samples=75", "device.idle_power_w=0")
    for device in range(4):
        assert isinf(logged(found, device, "again")[0])
        assert found.joules(device) <= 0.02
        assert found.air_s(device) <= 0.2


def test_a_resumed_run_leaves_in_the_same_round():
    experiment = with_settings(f"aggregation.method={__name__}:Probing", "rounds=20", "budget.joules=0.05")
    whole = rehearse(experiment, checkpoint_every=1)
    resumed = rehearse(experiment, resumes=(whole, whole.rounds(0) - 1))
    for name, x in whole.parameters.items():
        np.testing.assert_array_equal(resumed.parameters[name], x)


@pytest.mark.parametrize(
    ("setting", "named"),
    [("privacy.noise_multiplier=1", "privacy"), ("aggregation.num_samples=0", "num_samples")],
)
def test_refusals(setting, named):
    with pytest.raises(BadInput, match=f"step.evaluate.*{named}"):
        run(setting)


class Greedy(hearsay.Method):
    """Asks for more evaluations before the exchange than any budget pays for."""

    def message(self, x, step):
        step.log(last=[step.evaluate(x, 10) for _ in range(200)][-1])
        return x

    def update_(self, x, answers, step):
        answers.mix_(x, step.size)
        step.log(heard=len(list(answers.neighbours())))


@pytest.mark.parametrize("budget", ["budget.joules=0.02", "budget.seconds=0.5"])
def test_calls_leave_enough_for_the_exchange(budget):
    found = rehearse(with_settings(f"aggregation.method={__name__}:Greedy", "radio.fading=none", budget))
    for device in range(4):
        assert isinf(logged(found, device, "last")[0])
        assert logged(found, device, "heard")[0] == 2
