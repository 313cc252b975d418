"""What `hearsay init --data` chooses, and the model for tables."""

import tomllib

import numpy as np
import pandas as pd
import pytest
import torch
from PIL import Image

import hearsay
from hearsay.scaffold.table import table_experiment
from node.commands.describe import describe
from node.learning.model.model_file import save_model
from node.workloads.encoders.advice import advise
from node.workloads.models.loading import load_model_
from node.workloads.models.tabular import Tabular
from node.workloads.trained import build_untrained, schema_of_run
from protocol.errors import BadInput
from protocol.experiment.files.overrides import with_overrides
from tests.support.rehearsal import rehearse

X = np.random.default_rng(0).normal(size=600)


@pytest.fixture
def init(tmp_path, monkeypatch):
    monkeypatch.setattr("hearsay.scaffold.table.describe", describe)
    monkeypatch.setattr("hearsay.scaffold.encoder.advise", advise)
    monkeypatch.chdir(tmp_path)

    def init(labels, *overrides, name="0.csv"):
        rows = pd.DataFrame({"x": X, "label": labels})
        rows.to_csv(tmp_path / name.format(device=0), index=False)
        rows[:99].to_csv(tmp_path / "1.csv", index=False)
        text, said = table_experiment(tmp_path / name, "", overrides, tmp_path)
        return with_overrides(tomllib.loads(text), [f"data.file={name}"], source=""), said

    return init


@pytest.mark.parametrize(("model", "rounds"), [("tabular", 5), ("mlp", 10)])
def test_a_regression_does_not_depend_on_the_unit(init, model, rounds):
    errors = []
    for offset, unit in (0, 1), (0, 1e-7), (1e12, 1e4):
        experiment, _ = init(
            offset + unit * (2 * X + abs(X)),
            f"rounds={rounds}",
            f"model.kind={model}",
            "devices=2",
            "training.evaluate=all",
            name=f"in-{unit}.csv",
        )
        metrics = rehearse(experiment).reports[0][-1].metrics
        assert metrics["r2"] > 0.9
        errors.append(metrics["rmse"] / unit)
    assert errors == pytest.approx([errors[0]] * 3, rel=0.001)


@pytest.mark.parametrize(
    ("labels", "task", "hint"),
    [
        ((6 + 2 * X).clip(0, 12).round(), "regression", "task.kind=classification"),
        (np.arange(600) % 12, "classification", "task.kind=regression"),
        ((3 + X).clip(1, 5).round(), "classification", "task.kind=regression"),
    ],
)
def test_ordered_labels_are_noticed(init, labels, task, hint):
    experiment, said = init(labels.astype(int))
    assert experiment.task.kind == task
    assert hint in said


def test_sites_get_a_real_network_and_a_verdict(init):
    experiment, _ = init(X > 1, name="{device}.csv")
    assert (experiment.radio.kind, experiment.graph.kind) == ("ideal", "complete")
    assert experiment.aggregation.final_average
    assert experiment.has_verdict
    assert experiment.task.balances_decisions


@pytest.mark.parametrize("name", ["0.csv", "{device}.csv"])
@pytest.mark.parametrize(
    ("override", "displaced"),
    [
        ("privacy.noise_multiplier=1 privacy.secret=false", "validation"),
        ("budget.joules=5", "validation"),
        ("aggregation.participation=0.5", "validation"),
        ("training.momentum=0.9", "optimiser"),
        ('model.local=["4"]', "model"),
        ("training.learning_rate=0.5", "optimiser"),
        ("training.learning_rate=0.003", None),
        ("model.norm=none", "model"),
        ("model.kind=mlp", "model"),
        ("validation.fraction=0", "validation"),
        ("validation.patience_rounds=5", None),
        ("radio.kind=analog", None),
        ("radio.tx_power_dbm=3", None),
        ("method=fedavg", None),
        ("aggregation.kind=none", None),
        ("task.class_weights=balanced", None),
        ("training.local_epochs=1", None),
    ],
)
def test_an_override_displaces_only_its_part(init, override, displaced, name):
    experiment, _ = init(X > 1, *override.split(), name=name)
    assert experiment.model.kind == ("mlp" if displaced == "model" else "tabular")
    assert experiment.training.optimiser == ("sgd" if displaced == "optimiser" else "adamw")
    assert experiment.validation.is_on == (displaced != "validation")
    assert experiment.validation.verdict == (displaced != "validation" and experiment.has_site_data)
    assert experiment.caps_loss
    assert override.partition("=")[0] not in experiment.recipe_keys


def test_a_later_regression_drops_the_cap_of_the_loss(init, tmp_path):
    init((X > 0).astype(int))
    text, _ = table_experiment(tmp_path / "0.csv", "", (), tmp_path)
    assert with_overrides(tomllib.loads(text), [], source="").caps_loss
    assert not with_overrides(tomllib.loads(text), ["task.kind=regression"], source="").caps_loss


def test_sgd_learns_a_curve(init):
    experiment, _ = init(abs(X), "training.momentum=0.9", "rounds=8", "devices=2", "training.evaluate=all")
    assert rehearse(experiment).reports[0][-1].metrics["r2"] > 0.9


@pytest.mark.processes
@pytest.mark.parametrize("final_average", [True, False])
def test_sampled_sites_are_all_scored(init, tmp_path, final_average):
    pd.DataFrame({"x": X[-99:], "label": X[-99:] > 0}).to_csv(tmp_path / "2.csv", index=False)
    experiment, _ = init(X > 0, "aggregation.participation=0.33", "rounds=2", name="{device}.csv")
    run = hearsay.run(experiment, {"aggregation.final_average": final_average}, out=tmp_path / "run")
    assert run.rounds.groupby("device").tail(1)["accuracy"].notna().all()
    assert not any("of 3 sites" in line for line in run.summary.warnings)


def test_damping_scales_only_the_gradients_of_the_amplified_parts():
    x = torch.randn(5, 3, generator=torch.Generator().manual_seed(0))
    plain = Tabular(3, [0], [4], [(1.0, 2.0)])
    damped = Tabular(3, [0], [4], [(1.0, 2.0)], damps_gradients=True)
    for model in plain, damped:
        for parameter in model.mlp.parameters():
            torch.nn.init.constant_(parameter, 0.1)
        model(x).square().sum().backward()
    assert torch.equal(plain(x), damped(x))
    for name, factor in ("mlp.0.weight", 1), ("linear.weight", 9), ("factors.weight", 400):
        expected = plain.get_parameter(name).grad
        assert expected.any()
        torch.testing.assert_close(factor * damped.get_parameter(name).grad, expected)


def test_a_loaded_model_keeps_its_scaling_or_is_refused(init, tmp_path):
    experiments = [init(X, "model.kind=mlp", f"model.scale_labels={one}")[0] for one in ("true", "false")]
    scaled, plain = (build_untrained(one, schema_of_run(one, tmp_path), 0) for one in experiments)
    save_model(scaled, tmp_path / "model.safetensors", {})
    load_model_(scaled, tmp_path / "model.safetensors")
    with pytest.raises(BadInput, match=r"trained with model\.scale_labels"):
        load_model_(plain, tmp_path / "model.safetensors")
    save_model(plain, tmp_path / "model.safetensors", {})
    load_model_(scaled, tmp_path / "model.safetensors")
    x = torch.randn(5, *schema_of_run(experiments[0], tmp_path).form.shape)
    assert torch.equal(scaled.module(x), plain.module(x))


def test_an_image_folder_gets_a_cnn(init, tmp_path):
    for k in range(20):
        (folder := tmp_path / "images" / "ab"[k % 2]).mkdir(parents=True, exist_ok=True)
        Image.new("L", (8, 8), 10 * k).save(folder / f"{k}.png")
    text, _ = table_experiment(tmp_path / "images", "", [], tmp_path)
    assert tomllib.loads(text)["model"]["kind"] == "cnn"
