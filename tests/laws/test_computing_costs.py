"""Computing is charged for the model that runs."""

import json

import pytest
import torch
import torch._dynamo  # with it, torch's counter takes another path
from torch import nn

import hearsay
from node.learning.source import Samples
from node.learning.supervised import Classification
from node.workloads.trial import _flops_per_sample
from protocol.experiment.files.resolve import parse
from protocol.host.notes import take_warnings

WEIGHTS = 2 * 4 * 3
"""The operations of one product with the weights, for one sample."""


class Adversarial(nn.Module):
    """Trains on inputs that are moved along their gradient."""

    def __init__(self, *sizes):
        super().__init__()
        self.inner = nn.Linear(*sizes)

    def forward(self, x):
        x = x.detach().requires_grad_()
        (slope,) = torch.autograd.grad(self.inner(x).sum(), x)
        return self.inner(x.detach() - slope.sign())


class WithoutBackward(nn.Linear):
    """Stands for a model whose backward pass fails under the counter."""

    def forward(self, x):
        y = super().forward(x)
        y.register_hook(lambda _: 1 / 0)
        return y


class Elementwise(nn.Linear):
    """Has no operation that torch counts."""

    def forward(self, x):
        return x[:, :3] * self.bias


@pytest.mark.parametrize(
    ("create", "flops", "is_estimated"),
    [
        (nn.Linear, 2 * WEIGHTS, False),
        (Adversarial, 4 * WEIGHTS, False),
        (WithoutBackward, 3 * WEIGHTS, False),
        (Elementwise, 6 * 15, True),
    ],
)
def test_a_step_is_counted_or_its_estimate_is_announced(create, flops, is_estimated):
    experiment = parse({"model": {"kind": "net:build"}}, source="")
    batch = Samples(torch.ones(5, 4), torch.zeros(5, dtype=torch.int64))
    assert _flops_per_sample(experiment, Classification(), create(4, 3), batch) == flops
    assert ["device.cycles_per_sample" in line for line in take_warnings()] == [True] * is_estimated


SCRIPT = """\
import torch, hearsay
model = torch.nn.Conv1d(2, 2, 3)
with hearsay.join(model) as peer:
    for _ in range(6):
        model(torch.ones(32, 2, 100)).sum().backward()
        peer.step()
"""


@pytest.mark.processes
def test_a_plan_takes_the_operations_that_a_script_has_counted(shell, forked_python, tmp_path):
    file, run = tmp_path / "experiment.toml", tmp_path / "run"
    file.write_text("devices = 2\ntraining.local_steps = 3\ndevice.cpu_hz = [1e9, 2e9]\n")
    (script := tmp_path / "train.py").write_text(SCRIPT)
    code, _, stderr = shell("launch", file, "--out", run, "--no-figure", "--", forked_python, script)
    assert code == 0, stderr
    plan = json.loads(shell("plan", file, "--from", run, "--json", "--profiles", "none")[1])
    planned_j = 6 * sum(one["local_step_j"] for one in plan["hardware"])
    assert planned_j == pytest.approx(hearsay.load(run).summary.joules_compute)
