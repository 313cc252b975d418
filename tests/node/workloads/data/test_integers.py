"""Integer signals become floats where the model needs that; tokens and working models keep their inputs."""

import numpy as np
import pytest
import torch

from node.workloads.data.datasets import open_all
from node.workloads.prediction import predict
from node.workloads.trained import build_untrained
from node.workloads.trial import try_step
from protocol.experiment.files.toml_file import load

X = np.random.default_rng(0).integers(0, 4096, (40, 2, 8), np.int16)
PARTS = """
import numpy as np
from torch import nn
import hearsay

def conv():
    return nn.Sequential(nn.Conv1d(2, 3, 3), nn.Flatten(), nn.LazyLinear(2))

def tokens():
    return nn.Sequential(nn.Embedding(4096, 1), nn.Flatten(), nn.Linear(16, 2))

class Scales(nn.Linear):
    def __init__(self):
        super().__init__(16, 2)

    def forward(self, x):
        return super().forward(x.flatten(1) / 4096)

def items():
    with np.load("0.npz") as file:
        return hearsay.Dataset(list(zip(file["x"], file["y"])))
"""
NPZ = 'kind = "table"\nfile = "0.npz"'


@pytest.fixture
def prepare(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "signals.py").write_text(PARTS)
    for device in range(2):
        np.savez(f"{device}.npz", x=X * (1 + device), y=np.arange(40) % 2)

    def prepare(model, data=NPZ):
        (tmp_path / "e.toml").write_text(f'devices = 2\n[model]\nkind = "{model}"\n[data]\n{data}')
        experiment = load(tmp_path / "e.toml")
        opened, schema = open_all(experiment, "classes")
        return experiment, opened, schema

    return prepare


@pytest.mark.parametrize(
    ("model", "data"),
    [
        ("signals:conv", NPZ),
        ("signals:conv", NPZ.replace("0", "{device}")),
        ("signals:conv", 'kind = "signals:items"'),
        ("mlp", f"{NPZ}\nstandardise_integers = true"),
    ],
)
def test_signals_are_standardised_in_training_and_prediction(prepare, monkeypatch, tmp_path, model, data):
    experiment, opened, schema = prepare(model, data)
    train = np.concatenate([X[one.rows.train] * (1 + one.device) for one in opened])
    raw, share = X[opened[0].rows.test], opened[0].share(schema)
    wanted = torch.tensor((raw - train.mean()) / train.std()).float()
    torch.testing.assert_close(share.test.whole().x, wanted)
    assert not schema.warnings
    try_step(experiment, share.train, schema, checks=True)
    module = build_untrained(experiment, schema).module
    monkeypatch.setattr("node.workloads.prediction.load_of_run", lambda *_: module)
    monkeypatch.setattr("node.workloads.prediction.schema_of_run", lambda *_: schema)
    found = predict(experiment, tmp_path, raw).probabilities
    torch.testing.assert_close(torch.tensor(found), module(wanted).softmax(1))


@pytest.mark.parametrize(
    ("model", "more", "remedy"),
    [
        ("signals:tokens", "", ""),
        ("signals:Scales", "", ""),
        ("mlp", "", "set data.standardise_integers = true"),
        ("signals:conv", "standardise = false", "divide them by a constant"),
        ("signals:conv", "[privacy]\nnoise_multiplier = 1.0", "divide them by a constant"),
    ],
)
def test_other_integers_keep_their_values(prepare, model, more, remedy):
    _, [data], schema = prepare(model, f"{NPZ}\n{more}")
    x = data.share(schema).test.whole().x
    assert (x.tolist(), x.is_floating_point()) == (X[data.rows.test].tolist(), bool(remedy))
    assert "".join(schema.warnings).partition("; ")[2] == remedy
