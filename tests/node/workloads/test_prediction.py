"""A trained model labels raw rows, without its training data."""

import io
import json

import numpy as np
import pandas as pd
import pytest
import torch
from safetensors.torch import load_file, save_file
from torch import nn

import hearsay
from node.workloads import prediction, trained
from protocol.data.labels import LabelCode
from protocol.data.schema import SampleForm, Schema
from protocol.host.storage.spreadsheet import as_cell
from tests.support.runs import RUN_WALL_S

EXPERIMENT = """devices = 2
rounds = 5
model.kind = "mlp"
data = {kind = "table", file = "t.csv", test = "split"}
"""


@pytest.mark.processes
def test_raw_rows_get_the_reported_accuracy(shell, commands, tmp_path):
    rng = np.random.default_rng(1)
    table = pd.DataFrame({"hPa": rng.normal(1000, 9, 200), "sky": rng.choice(["grey", "blue"], 200)})
    table["label"] = np.where((table.hPa < 1005) & (table.sky == "grey"), "=rain", "dry")
    table.loc[::15, "hPa"] = np.nan
    table.assign(split=["train"] * 150 + ["test"] * 50).to_csv(tmp_path / "t.csv", index=False)
    (tmp_path / "e.toml").write_text(EXPERIMENT)
    code, _, stderr = shell("run", tmp_path / "e.toml", "--no-figure", "--out", tmp_path / "run")
    assert code == 0, stderr
    (tmp_path / "t.csv").unlink()
    run, rows = hearsay.load(tmp_path / "run"), table[150:][["sky", "hPa"]]
    with pytest.warns(UserWarning, match="missing cells"):
        labels = run.predict(rows, device=1)
    assert (labels == table.label[150:]).mean() == run.devices.accuracy[1] > 0.85
    assert run.predict_proba({"sky": "GREY", "hPa": 980})["=rain"][0] > 0.5
    rows.to_csv(tmp_path / "new.csv", index=False, sep=";", decimal=",")
    process = commands.start(
        "predict", str(run.folder), str(tmp_path / "new.csv"), "--device", "1", "--probabilities"
    )
    written = pd.read_csv(io.StringIO(process.communicate(timeout=RUN_WALL_S)[0]))
    assert written.prediction.tolist() == [label.replace("=", "'=") for label in labels]
    assert ((written.probability_dry > 0.5) == (labels == "dry")).all()
    assert shell("predict", run.folder, tmp_path / "new.csv", "--out", tmp_path / "new.csv")[0] == 2


@pytest.mark.processes
def test_export_predicts_in_plain_torch_as_the_manual_says(shell, commands, tmp_path):
    rng = np.random.default_rng(2)
    days = rng.integers(20_000 * 24, 20_400 * 24, 200) / 24
    table = pd.DataFrame({"hPa": rng.normal(1000, 9, 200), "sky": rng.choice(["grey", "blue"], 200)})
    table["time"] = pd.to_datetime(days, unit="D").round("s")
    table.loc[::15, "hPa"] = np.nan
    table["label"] = np.where(table.sky == "grey", "rain", "dry")
    table.assign(split=["train"] * 150 + ["test"] * 50).to_csv(tmp_path / "t.csv", index=False)
    (tmp_path / "e.toml").write_text(EXPERIMENT)
    run, apart = tmp_path / "run", ("--set", "aggregation.kind=none", "--set", "rounds=2")
    assert shell("run", tmp_path / "e.toml", *apart, "--no-figure", "--out", run)[0] == 0
    assert commands.run("export", run, "--model", tmp_path / "m").returncode == 0

    encoding, features = json.loads((run / "data.json").read_text())["encoding"], []
    for column in encoding["columns"]:
        x = pd.Series(days) if column["kind"] == "dates" else table[column["name"]]
        if column["kind"] == "categories":
            features += [x == category for category in column["categories"]]
            continue
        features.append((x.fillna(column["fill"]) - column["mean"]) / column["deviation"])
        features += [f(2 * np.pi * x / period) for period in column["periods_days"] for f in (np.sin, np.cos)]
    assert len(features) == 10
    net = nn.Sequential(nn.Flatten(), nn.Linear(10, 64), nn.GroupNorm(4, 64), nn.ReLU(), nn.Linear(64, 2))
    net.load_state_dict(load_file(tmp_path / "m/model.safetensors"))
    plain = net(torch.tensor(np.stack(features, axis=1), dtype=torch.float32)).softmax(1).numpy(force=True)

    process = commands.start("predict", str(run), str(tmp_path / "t.csv"), "--device=mean", "--probabilities")
    written = pd.read_csv(io.StringIO(process.communicate(timeout=RUN_WALL_S)[0]))
    names = [f"probability_{name}" for name in encoding["labels"]["classes"]]
    assert written[names].to_numpy() == pytest.approx(plain, abs=1e-5)
    assert hearsay.load(run).predict_proba(table[1:15]).to_numpy() != pytest.approx(plain[1:15], abs=1e-4)
    code, _, stderr = shell("predict", run, tmp_path / "t.csv", "--device", "median")
    assert (code, stderr) == (2, "hearsay: device median: expected the number of a device, or mean\n")


@pytest.mark.processes
def test_commands_predict_with_the_model_that_export_writes(shell, commands, tmp_path):
    x = np.random.default_rng(3).normal(size=(200, 2))
    table = pd.DataFrame(x, columns=["a", "b"]).assign(label=np.where(x[:, 0] > 0, "up", "down"))
    table.assign(split=["train"] * 150 + ["test"] * 50).to_csv(tmp_path / "t.csv", index=False)
    (tmp_path / "e.toml").write_text(EXPERIMENT.replace("devices = 2", 'devices = 4\nmethod = "dpsgd"'))
    assert shell("run", tmp_path / "e.toml", "--no-figure", "--out", tmp_path / "run")[0] == 0
    run = hearsay.load(tmp_path / "run")
    exported = load_file(run.save_model(tmp_path / "m") / "model.safetensors")
    torch.testing.assert_close(run.model().state_dict(), exported)
    mean = run.predict_proba(table, "mean").to_numpy()
    assert run.predict_proba(table).to_numpy() == pytest.approx(mean)
    assert run.predict_proba(table, 0).to_numpy() != pytest.approx(mean, abs=1e-4)
    written = pd.read_csv(
        io.StringIO(commands.run("predict", run.folder, tmp_path / "t.csv", "--probabilities").stdout)
    )
    assert written.iloc[:, 1:].to_numpy() == pytest.approx(mean, abs=1e-6)


@pytest.mark.parametrize(
    ("code", "wanted"),
    [
        ({"kind": "classes"}, [1, 0]),
        ({"kind": "classes", "classes": (5, 200)}, [200, 5]),
        ({"kind": "multilabel"}, [[0, 1], [1, 1]]),
        ({"kind": "numbers"}, [[-1, 2], [3, 1]]),
    ],
)
def test_outputs_become_labels(tmp_path, monkeypatch, code, wanted):
    schema = Schema(form=SampleForm(shape=(2,)), labels=LabelCode(num_outputs=2, **code), num_train=1)
    monkeypatch.setattr(trained, "read_schema", lambda _: schema)
    save_file({"1.weight": torch.eye(2), "1.bias": torch.zeros(2)}, tmp_path / "device-0.safetensors")
    experiment = hearsay.Experiment(data={"kind": "synthetic"}, model={"kind": "mlp", "hidden": []})
    assert prediction.predict(experiment, tmp_path, [[-1, 2], [3, 1]]).labels.tolist() == wanted
    with pytest.raises(hearsay.BadInput, match=r"samples of shape \(2,\)"):
        prediction.predict(experiment, tmp_path, [-1, 2])


def test_only_formulas_are_marked_as_text():
    kept, marked = ["-1.5e-07", "-", "<=50K"], ["=1+1", "-2+A1", " @SUM(A1)"]
    assert list(map(as_cell, kept + marked)) == kept + [f"'{one}" for one in marked]
