"""`task.class_weights`: its values, its loss, private steps, and the choice of `hearsay init`."""

import tomllib

import numpy as np
import pandas as pd
import pytest
import torch
from sklearn.utils.class_weight import compute_class_weight
from torch.nn.functional import cross_entropy

from hearsay.scaffold.table import table_experiment
from node.commands.describe import describe, schema_of_sites
from node.learning.global_state.seeded import seeded
from node.learning.privacy.sample_gradients import SampleGradients
from node.learning.supervised import Classification
from node.learning.task import Samples
from node.workloads.data.datasets import open_all, open_data
from node.workloads.encoders.advice import advise
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from tests.support.rehearsal import experiment_of, rehearse

BALANCED = {"class_weights": "balanced"}
WEIGHTS = torch.tensor([0.5, 2.0, 8.0])


def write_table(file, **sizes):
    labels = np.repeat(list(sizes), list(sizes.values()))
    x = np.random.default_rng(len(labels)).normal(size=len(labels)) + 1.5 * (labels == "rare")
    pd.DataFrame({"x": x, "label": labels}).to_csv(file, index=False)
    return file


def weighted_task(factor=1):
    task = Classification()
    task.class_weights = factor * WEIGHTS
    return task


def sites(folder, weights="balanced", **training):
    write_table(folder / "0.csv", usual=500)
    write_table(folder / "1.csv", Usual=370, rare=30)
    return Experiment(
        devices=2,
        rounds=10,
        data={"kind": "table", "file": str(folder / "{device}.csv"), "test_fraction": 0.5},
        model={"kind": "mlp", "hidden": []},
        task={"class_weights": weights},
        training=training,
    )


def shares(experiment):
    schema = open_all(experiment, "classes")[1]
    return [open_data(experiment, "classes", device).share(schema) for device in range(experiment.devices)]


def test_sites_get_the_weights_of_scikit_learn(tmp_path):
    both = shares(experiment := sites(tmp_path, device_weights="samples"))
    y = np.concatenate([one.train.whole().y for one in both])
    for one in *both, schema_of_sites(experiment):
        assert one.class_weights == pytest.approx(compute_class_weight("balanced", classes=np.arange(2), y=y))


def test_classes_count_equally_on_unequal_devices():
    each = shares(experiment_of(task=BALANCED, data={"partition": "dirichlet"}))
    [weights] = {one.class_weights for one in each}
    frequencies = [np.bincount(one.train.whole().y, minlength=3) / len(one.train) for one in each]
    assert np.mean(frequencies, axis=0) * weights == pytest.approx([1 / 3] * 3)


def test_sites_learn_the_rare_class(tmp_path):
    for weights, finds in ("none", False), ("balanced", True), ([15, 0.5], True):
        _, labels, _, correct = rehearse(sites(tmp_path, weights)).reports[1][-1].classes.counts[0]
        assert labels < 30
        assert (correct > labels / 2) == finds


def test_list_of_the_wrong_length(tmp_path):
    with pytest.raises(BadInput, match=r"3 weights for 2 classes; .* rare, usual"):
        describe(sites(tmp_path, [1, 2, 3]))


def test_loss_is_a_mean_over_labels():
    logits, y, model = torch.arange(12.0).view(4, 3).sin(), torch.tensor([2, 2, 0, -100]), torch.nn.Identity()
    expected = cross_entropy(logits, y, WEIGHTS, reduction="sum") / 3
    for batch in (logits, y), (logits.T[None], y[None]), (logits[:3], torch.eye(3)[y[:3]]):
        torch.testing.assert_close(weighted_task().loss(model, Samples(*batch)), expected)


@pytest.mark.parametrize("clip_norm", [0.01, 1.5, 100])
@pytest.mark.parametrize("factor", [1, 0.1])
def test_private_steps_weight_the_clipped_gradients(clip_norm, factor):
    with seeded(0):
        gradients = SampleGradients(torch.nn.Linear(4, 3, bias=False), clip_norm)
        batch = Samples(torch.randn(6, 4), torch.arange(6) % 3)
    clipped = [gradients.clipped_sums(Classification(), batch.rows(slice(k, k + 1)))[1][0] for k in range(6)]
    expected = sum(one * WEIGHTS[y] / 8 for one, y in zip(clipped, batch.y, strict=True))
    torch.testing.assert_close(gradients.clipped_sums(weighted_task(factor), batch)[1][0], expected)


@pytest.mark.parametrize(
    ("sizes", "overrides", "chosen"),
    [
        ({"rare": 10}, ["model.kind=mlp"], "balanced"),
        ({"other": 70, "typo": 1}, ["model.kind=mlp"], None),
        ({"rare": 10}, ["model.kind=mlp", "task.decision_rule=most_likely"], "most_likely"),
        ({"rare": 10}, ["privacy.noise_multiplier=1", "privacy.secret=false"], None),
    ],
)
def test_choice_of_init(tmp_path, monkeypatch, sizes, overrides, chosen):
    monkeypatch.setattr("hearsay.scaffold.table.describe", describe)
    monkeypatch.setattr("hearsay.scaffold.encoder.advise", advise)
    text, said = table_experiment(
        write_table(tmp_path / "t.csv", usual=100, **sizes), "", overrides, tmp_path
    )
    assert tomllib.loads(text)["task"].get("decision_rule") == chosen
    assert ("imbalanced" in said, '"balanced"' in said) == ("rare" in sizes, chosen == "balanced")
