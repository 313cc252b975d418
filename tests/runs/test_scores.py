"""Scores of parts of a test set and of clients, against plain PyTorch on the saved models."""

import numpy as np
import pytest
import torch

import hearsay as api
from coordinator.results.figures.series import band_note
from coordinator.results.history.history import history
from coordinator.results.summary.summary import summarise
from hearsay.sweeps.analysis.curves import read_curves
from node.workloads.data.datasets import open_all
from tests.support.runs import events

pytestmark = pytest.mark.processes

PARTS = ("data.num_samples=12000", "transport.kind=memory")


def accuracy(model, x, y):
    with torch.no_grad():
        return (model(torch.as_tensor(x).float()).argmax(1).numpy() == np.asarray(y)).mean()


def assert_final_scores_are_of_the_whole_set(run):
    opened, schema = open_all(run.experiment, "classes")
    test = opened[0].share(schema).test.whole()
    expected = [accuracy(run.model(device), *test) for device in range(4)]
    assert run.history.has_parts
    assert run.devices["accuracy"].tolist() == pytest.approx(expected)
    assert (run.summary.score_mean, run.summary.score_worst) == pytest.approx(
        (np.mean(expected), min(expected))
    )


def test_parts_give_the_curve_of_the_whole_set_and_name_no_worst_device(whole_run):
    run, whole = (api.load(whole_run(*PARTS, *more).out) for more in ((), ("training.evaluate=all",)))
    assert_final_scores_are_of_the_whole_set(run)
    curves = [one.rounds.groupby("round")["accuracy"].mean() for one in (run, whole)]
    assert 0 < (curves[0] - curves[1]).abs().max() < 0.03
    assert ["parts" in band_note([one.history]) for one in (run, whole)] == [True, False]
    assert any("part" in note for note in read_curves([run.folder], x="round", y="", band="device").notes)
    stopped = history([one for one in run.history.events if getattr(one, "round", 0) < 3])
    summary = summarise(stopped, run.experiment, [], run.folder)
    assert (summary.score_mean, summary.score_worst) == (pytest.approx(curves[0][2]), None)


@pytest.mark.parametrize(
    ("settings", "has_notice"),
    [
        (
            (
                "rounds=60",
                "validation.fraction=0.2",
                "validation.patience_rounds=1",
                "training.learning_rate=1",
            ),
            True,
        ),
        (
            (
                "budget.joules=0.04",
                "rounds=60",
                "device.cpu_hz=[1e9,1e9,1e9,5e8]",
                "graph.kind=ring",
            ),
            False,
        ),
    ],
)
def test_devices_that_end_early_score_the_whole_set(whole_run, settings, has_notice):
    run = api.load(whole_run(*PARTS, *settings).out)
    assert run.summary.rounds < 60
    assert bool(events(run.folder, "scored")) != has_notice
    assert_final_scores_are_of_the_whole_set(run)
