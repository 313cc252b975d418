"""Images are passed channels-last to the models that can take them."""

import numpy as np
import pytest
import torch

from node.learning.supervised import MultiLabel, Regression
from node.learning.task import Samples
from protocol.components.loader import explain_custom_error
from tests.support.rehearsal import experiment_of, rehearse, seen

MODEL = """\
import torch
from torch import nn
from tests.support.rehearsal import seen

passes = [0]

class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.convolution, self.out, self.calls = nn.Conv2d(1, 3, 3), nn.Linear(108, 10), 0

    def forward(self, x):
        self.calls += 1
        passes[0] += 1
        x = self.convolution(x)
        if self.training and len(x) > 2:
            seen.setdefault("is_usual", []).append(x.is_contiguous())
        return self.out({features})

def model():
    return Net()
"""


@pytest.fixture
def experiment_with(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def write(features, **training):
        seen.clear()
        (tmp_path / "net.py").write_text(MODEL.format(features=features))
        settings = {"devices": 2, "rounds": 2, "folder": str(tmp_path), "training": training}
        model = {"kind": f"{tmp_path}/net.py:model"}
        return experiment_of(**settings, data={"kind": "digits", "max_test_samples": 50}, model=model)

    return write


@pytest.mark.parametrize(
    ("features", "is_usual"),
    [
        ("x.flatten(1)", False),
        ("x.view(-1, 108)", True),
        ("x.flatten(1) if self.training else x.view(-1, 108)", True),
        ("x.view(-1, 108) if self.training else x.flatten(1)", True),
        ("x.as_strided((len(x), 108), (108, 1))", True),
    ],
    ids=["flatten", "view", "view in evaluation", "view in training", "other outputs"],
)
def test_trial_decides(experiment_with, features, is_usual):
    rehearse(experiment_with(features))
    assert set(seen["is_usual"][-10:]) == {is_usual}


def test_setting_turns_it_off_and_changes_only_the_rounding(experiment_with):
    features = "x.flatten(1) * (1 + self.training * self.calls / 10)"  # the trial must leave no trace in this
    last = rehearse(experiment_with(features))
    assert not seen["is_usual"][-1]
    usual = rehearse(experiment_with(features, channels_last=False))
    assert all(seen["is_usual"])
    for name, x in last.parameters.items():
        np.testing.assert_allclose(x, usual.parameters[name], atol=1e-5)


def test_later_error_names_the_setting(experiment_with):
    with pytest.raises(RuntimeError, match="view size") as raised:
        rehearse(experiment_with("x.view(-1, 108) if self.training and self.calls == 4 else x.flatten(1)"))
    assert explain_custom_error(raised.value).endswith("set training.channels_last = false")


@pytest.mark.parametrize(("kind", "loss"), [(MultiLabel, "capped_loss"), (Regression, "loss")])
def test_outputs_for_each_pixel_are_compared_with_flat_labels(kind, loss):
    model, task = torch.nn.Conv2d(3, 2, 1), kind()
    batch = Samples(torch.arange(96.0).view(2, 3, 4, 4).sin(), torch.arange(64.0).view(2, 32) % 2)
    usual = getattr(task, loss)(model, batch)
    task.channels_last = True
    torch.testing.assert_close(getattr(task, loss)(model, batch), usual)


@pytest.mark.processes
def test_processes_and_workers_give_the_same_bits(hearsay, tmp_path):
    features = "torch.dropout(x, 0.1 + passes[0] / 1000, self.training).flatten(1)"
    (tmp_path / "net.py").write_text(
        MODEL.format(features=features).replace("from tests.support.rehearsal import seen", "seen = {}")
    )
    file = tmp_path / "net.toml"
    file.write_text('devices = 3\nrounds = 2\n[data]\nkind = "digits"\n[model]\nkind = "net:model"\n')
    runs = [hearsay(file, f"resources.devices_per_process={size}", out=f"run-{size}") for size in (1, 3)]
    assert [run.finish()[0] for run in runs] == [0, 0]
    np.testing.assert_equal(*(run.parameters() for run in runs))
