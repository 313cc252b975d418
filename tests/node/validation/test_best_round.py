"""Early stopping: the choice of the round, its cost, and the held-out samples."""

from collections import defaultdict
from types import SimpleNamespace

import numpy as np
import pandas as pd
import pytest

from node.learning.training import Trainer
from node.workloads.data.datasets import open_all, open_data
from node.workloads.data.split import validation_marks
from protocol.errors import BadInput
from protocol.experiment.files.overrides import with_overrides
from tests.support.rehearsal import rehearse


def overfitting(*settings):
    table = {
        "devices": 3,
        "rounds": 40,
        "data": {"kind": "digits", "max_samples": 90, "max_test_samples": 20},
        "model": {"kind": "mlp", "hidden": [16]},
        "training": {"optimiser": "adamw", "learning_rate": 0.1, "local_steps": 3},
        "validation": {"fraction": 0.3, "patience_rounds": 3},
    }
    return with_overrides(table, settings, source="", tell=lambda _: None)


def test_devices_keep_the_round_of_the_lowest_pooled_loss():
    run = rehearse(overfitting())
    losses = np.mean([[one.metrics["validation_loss"] for one in own] for own in run.reports.values()], 0)
    best = losses.argmin() + 1
    assert {(done.best_round, done.rounds) for done in run.done.values()} == {(best, best + 3)}
    assert run.reports[0][-1].metrics == run.reports[0][best - 1].metrics
    np.testing.assert_equal(run.parameters, rehearse(overfitting(f"rounds={best}")).parameters)
    other_test_set = overfitting(
        "data.max_test_samples=3", "training.evaluate_every=0", "validation.verdict=true"
    )
    np.testing.assert_equal(run.parameters, rehearse(other_test_set).parameters)


def test_each_validation_sample_has_the_same_weight(monkeypatch):
    """In round 2, the larger device gains less per sample than the smaller one loses, but more in all."""
    losses = {30: iter([2.0, 1.0, 0.8, 0.9]), 10: iter([2.0, 1.0, 1.4, 1.2])}
    sizes = defaultdict(iter(losses).__next__)
    monkeypatch.setattr(Trainer, "num_validation", property(lambda trainer: sizes[id(trainer)]))
    monkeypatch.setattr(Trainer, "validate", lambda trainer: (next(losses[trainer.num_validation]), None))
    run = rehearse(overfitting("devices=2", "rounds=3"))
    assert [done.best_round for done in run.done.values()] == [2, 2]


@pytest.mark.parametrize(("later_loss", "best"), [(1.5, 1), (0.5, 5)])
def test_an_extended_run_names_the_round_that_produced_its_model(monkeypatch, later_loss, best):
    def run(rounds, losses, **options):
        of_device = defaultdict(lambda: iter(losses))
        monkeypatch.setattr(Trainer, "validate", lambda trainer: (next(of_device[id(trainer)]), None))
        recipe = 'recipe=["validation.fraction=0.3"]'
        return rehearse(overfitting("devices=2", f"rounds={rounds}", recipe), checkpoint_every=1, **options)

    first = run(3, [2.0, 1.0, 1.2, 1.3])
    extended = run(5, [1.4, later_loss], resumes=(first, 3))
    for device, reports in first.reports.items():
        extended.reports[device][:0] = reports
    resumed = run(5, [later_loss], resumes=(extended, 4))
    assert [done.best_round for done in (*extended.done.values(), *resumed.done.values())] == [best] * 4
    assert resumed.reports[0][0].round == 4
    is_same = np.array_equal(*(one.parameters["device-0.safetensors"] for one in (first, extended)))
    assert is_same == (best == 1)


def test_the_baseline_alone_is_a_run_without_exchanges():
    settings = ("devices=2", "rounds=3", "data.partition=shards", "data.max_test_samples=100")
    joined = rehearse(overfitting(*settings, "validation.verdict=true"))
    isolated = rehearse(overfitting(*settings, "aggregation.kind=none"))
    for device, done in joined.done.items():
        expected = isolated.reports[device][-1].metrics["accuracy"]
        assert done.verdict.scores["accuracy"]["alone"] == pytest.approx(expected)


def test_resume_keeps_the_best_model_and_the_verdict():
    experiment = overfitting(
        "validation.verdict=true", "aggregation.final_average=true", "runtime.checkpoint_every=1"
    )
    whole = rehearse(experiment, checkpoint_every=1)
    for rounds in whole.rounds(0) - 1, whole.rounds(0):
        resumed = rehearse(experiment, resumes=(whole, rounds))
        np.testing.assert_equal(resumed.parameters, whole.parameters)
        assert resumed.done[1].verdict.scores == whole.done[1].verdict.scores


@pytest.mark.parametrize(
    "settings",
    [
        "method=fedavg",
        "method=fedavg aggregation.server_trains=false validation.verdict=true",
        "method=hierfavg devices=5",
        "method=diloco",
        "method=sparseloco",
        "codec.kind=rotated validation.every_rounds=2",
        "graph.kind=random_pairs",
        "radio.kind=analog",
        'model.local=["1"] validation.verdict=true',
    ],
)
def test_devices_stop_together(settings):
    run = rehearse(overfitting(*settings.split()))
    [(best, rounds)] = {(done.best_round, done.rounds) for done in run.done.values()}
    assert best + 3 <= rounds < 40
    assert run.wall_s <= rehearse(overfitting("rounds=1", "validation.fraction=0")).wall_s


@pytest.mark.parametrize(
    "data", ["data.kind=python data.context=8 task.kind=language", "data.kind=sums task.kind=solutions"]
)
def test_language_tasks_are_validated(data):
    more = "rounds=1 devices=2 model.kind=deepseek model.size=pocket training.learning_rate=0.003"
    assert rehearse(overfitting(*data.split(), *more.split())).done[0].best_round == 1


def test_validation_is_charged():
    each, rare = (
        rehearse(overfitting("rounds=2", f"validation.every_rounds={k}")).reports[0][0] for k in (1, 2)
    )
    assert each.cost.compute_air_s / rare.cost.compute_air_s == pytest.approx((3 * 21 + 9 / 3) / (3 * 21))
    assert sum(one.tx_air_s for one in each.links.values()) > sum(one.tx_air_s for one in rare.links.values())


def test_a_run_that_never_improves_says_so():
    run = rehearse(overfitting("training.learning_rate=100"))
    assert "the final model is the initial one" in run.reports[0][-1].warnings[0]


@pytest.mark.parametrize("partition", ["iid", "groups"])
def test_no_group_is_both_trained_and_validated(tmp_path, partition):
    person = np.arange(300) % 30
    pd.DataFrame({"x": person, "person": person, "label": person % 2}).to_csv(tmp_path / "t.csv", index=False)
    data = ["kind=table", f"file={tmp_path}/t.csv", "group=person", f"partition={partition}", "max_samples=0"]
    data.append("test_by=samples")  # so that all 30 persons are left
    experiment = overfitting(*(f"data.{one}" for one in data))
    schema = open_all(experiment, "classes")[1]
    shares = [open_data(experiment, "classes", device).share(schema) for device in range(3)]
    trained = {x for one in shares for x in one.train.whole().x.flatten().tolist()}
    validated = {x for one in shares for x in one.validation.whole().x.flatten().tolist()}
    assert (len(trained), len(validated), trained & validated) == (21, 9, set())


@pytest.mark.parametrize(
    "setting",
    [
        "privacy.noise_multiplier=1",
        "budget.joules=1",
        "aggregation.staleness_rounds=1",
        "aggregation.participation=0.5",
    ],
)
def test_refusals_name_both_settings(setting):
    with pytest.raises(BadInput, match=r"validation\.fraction") as refusal:
        overfitting("aggregation.kind=server", setting)
    assert setting.partition("=")[0] in str(refusal.value)


def test_validation_rows_stay_when_rows_are_appended():
    old, new = (
        validation_marks(SimpleNamespace(groups=None), np.arange(n), overfitting()) for n in (1000, 1010)
    )
    assert (old.sum(), new.sum()) == (300, 303)
    assert (new[:1000] & ~old).sum() <= 3
