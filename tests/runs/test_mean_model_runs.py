"""Whole runs with `training.evaluate`, against the saved models and against runs without evaluation."""

import json
import signal

import numpy as np
import pytest
import torch
from torch.nn.functional import cross_entropy

import hearsay as api
from coordinator.results.log.event_log import read_events
from coordinator.results.sink import metrics_with_mean_model
from hearsay.sweeps.analysis.curves import read_curves
from hearsay.sweeps.analysis.target import costs_to
from node.workloads.data.datasets import open_all
from tests.support.class_scores import scikit_scores
from tests.support.runs import events, parameters

pytestmark = pytest.mark.processes

MEAN = "training.evaluate=mean"
NOISY = """
import torch
from torch import nn

class Noise(nn.Module):
    def forward(self, x):
        return x + torch.randn_like(x) * self.training  # draws in evaluation mode, too

def model():
    return nn.Sequential(nn.Linear(16, 20_000), nn.BatchNorm1d(20_000), Noise(), nn.Linear(20_000, 10))
"""
"""Its parameters fill several pieces."""


def assert_is_saved_mean(folder):
    run = api.load(folder)
    opened, schema = open_all(run.experiment, "classes")
    x, y = opened[0].share(schema).test.whole()
    with torch.no_grad():
        outputs = run.model("mean")(x)
    expected = {**scikit_scores(y, outputs.argmax(1)), "test_loss": cross_entropy(outputs, y)}
    assert run.summary.mean_model_metrics == pytest.approx(
        {k: float(v) for k, v in expected.items()}, rel=1e-5
    )
    assert not (folder / "evaluation").exists()


def assert_same_training(one, other):
    np.testing.assert_equal(parameters(one), parameters(other))
    summaries = [json.loads((folder / "summary.json").read_text()) for folder in (one, other)]
    for name in ("score_mean", "score_worst", "air_s", "joules_per_device", "bytes_sent"):
        assert summaries[0][name] == summaries[1][name], name


def test_mean_has_its_own_column_and_changes_nothing_else(whole_run):
    out = whole_run(MEAN).out
    assert_same_training(out, whole_run().out)
    assert_is_saved_mean(out)
    run, logged = api.load(out), [e["metrics"]["accuracy"] for e in events(out, "mean_evaluated")]
    assert len(logged) == 6
    assert run.rounds.groupby("round")["accuracy"].count().tolist() == [0, 0, 0, 0, 0, 4]
    assert run.rounds.query("device == 2")["mean_model_accuracy"].tolist() == logged
    assert read_curves([out], x="joules", y="", band="seed").curves[0].mean.tolist() == logged
    assert costs_to(logged[0], out).rounds_to_target == 1
    sunk = metrics_with_mean_model(read_events(out), run.experiment)
    assert [one["mean_model_accuracy"] for one in sunk] == logged
    assert "test accuracy, averaged model" in whole_run(MEAN).table


@pytest.mark.long
def test_sample_of_devices(whole_run):
    sampled, whole = whole_run("training.evaluate=2").out, whole_run().out
    assert_same_training(sampled, whole)
    some, every = (api.load(out).rounds.dropna(subset="accuracy") for out in (sampled, whole))
    assert sorted(some.groupby("device").size()) == [1, 1, 6, 6]
    assert some["accuracy"].equals(every["accuracy"][some.index])


@pytest.mark.long
@pytest.mark.parametrize(
    "settings",
    [
        (
            "data.partition=dirichlet",
            "training.device_weights=samples",
            'attack=[{kind="noise",devices=[0]}]',
        ),
        ("aggregation.kind=server", "aggregation.clusters=2", "devices=5", "training.evaluate_every=4"),
        ("budget.joules=[0.05,0.08,0.1,0.1]", "rounds=40", "training.evaluate_every=9"),
        ("transport.kind=gloo", "codec.parameters=turns"),
        ("resources.devices_per_process=2", "aggregation.method=push_sum"),
    ],
    ids=["weights and attacker", "edge servers", "budgets", "gloo and turns", "workers and push-sum"],
)
def test_mean_is_that_of_saved_models(whole_run, settings):
    assert_is_saved_mean(whole_run(MEAN, *settings).out)


@pytest.mark.long
def test_resumed_run_with_batch_norm_and_draws(hold, hearsay, small):
    small.with_name("noisy.py").write_text(NOISY)
    small.write_text(small.read_text().replace('kind = "mlp"\nhidden = [16]', 'kind = "noisy:model"'))
    settings = ("radio.kind=ideal", "codec.packet_bytes=4096", "devices=3", "runtime.checkpoint_every=2")
    settings += ("training.learning_rate=0.001",)
    plain = hearsay(small, *settings, "training.evaluate_every=0", out="plain")
    assert plain.finish()[0] == 0
    hold.after(3)
    run = hearsay(small, *settings, MEAN)
    run.wait_for_round(3)
    run.process.send_signal(signal.SIGINT)
    run.finish()
    hold.release()
    code, _, stderr = hearsay(small, *settings, MEAN, options=("--resume",)).finish()
    assert code == 0, stderr
    assert [e["round"] for e in run.events("mean_evaluated")] == list(range(6))
    assert_same_training(run.out, plain.out)
    assert_is_saved_mean(run.out)
