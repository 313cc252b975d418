"""Runs of a ResNet with BatchNorm and a frozen layer, which is written in two files."""

import csv
from copy import deepcopy

import pytest
import torch
from safetensors.torch import load_file
from torch.nn.functional import cross_entropy

import hearsay
from node.host.checkpoint import read_checkpoint
from protocol.components.imports import import_file

pytestmark = pytest.mark.processes

BLOCKS = """
from torch import nn

class Block(nn.Sequential):
    def __init__(self):
        one, two = ((nn.Conv2d(4, 4, 3, padding=1, bias=False), nn.BatchNorm2d(4)) for _ in range(2))
        super().__init__(*one, nn.ReLU(), *two)
    def forward(self, x): return (x + super().forward(x)).relu()

class Stem(nn.Conv2d):
    def forward(self, x): return nn.functional.conv2d(x, self.weight.float())
"""
PARTS = """
import torch
from torch import nn
import hearsay
from blocks import Block, Stem

def model():
    torch.manual_seed(0)
    stem = Stem(1, 4, 3, dtype=torch.bfloat16).requires_grad_(False)
    head = nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(4, 2)
    return nn.Sequential(stem, Block(), Block(), *head).eval()

def samples(device):
    x = torch.randn(8 * (device + 1), 1, 6, 6, generator=torch.Generator().manual_seed(device))
    return x + device, torch.arange(len(x)) % 2

def data(device): return hearsay.Dataset(*samples(device), *samples(3))

class Named(hearsay.Task):
    score = "=cost [/day] $_$ :x:"
    def loss(self, model, batch): return nn.functional.cross_entropy(model(batch.x), batch.y)
    def evaluate(self, model, data): return {self.score: self.loss(model, data), "+ve": torch.ones(2)}
    def after_step(self, model): model[0].bias.add_(1)
"""
STUDY = """
devices = 3
rounds = 4
graph.kind = "complete"
radio.kind = "ideal"
aggregation.correction = "none"
data.kind = "parts:data"
model.kind = "parts:model"
training = {local_steps = 3, batch_size = 24, learning_rate = 0.05, momentum = 0, device_weights = "samples"}
"""


@pytest.fixture
def run(shell, tmp_path):
    for name, text in {"blocks.py": BLOCKS, "parts.py": PARTS, "study.toml": STUDY}.items():
        (tmp_path / name).write_text(text)

    def start(out, *settings):
        options = [f"--set={one}" for one in settings]
        code, *said = shell("run", tmp_path / "study.toml", *options, "--no-figure", "--out", tmp_path / out)
        assert code == 0, said[1]
        return said

    return start


def fedavg(parts):
    common = parts.model().train()
    for _ in range(4):
        models = [deepcopy(common) for _ in range(3)]
        for device, model in enumerate(models):
            (x, y), optimiser = parts.samples(device), torch.optim.SGD(model.parameters(), lr=0.05)
            for _ in range(3):
                optimiser.zero_grad()
                cross_entropy(model(x), y).backward()
                optimiser.step()
        for name, tensor in common.state_dict().items():
            tensor.copy_(sum(n * m.state_dict()[name].double() for n, m in enumerate(models, 1)) / 6)
    return common.state_dict()


def test_resnet_equals_plain_fedavg_and_resumes_bit_for_bit(run, shell, tmp_path):
    expected = fedavg(import_file(tmp_path / "parts.py"))
    run("whole")
    run("half", "rounds=2")
    (tmp_path / "blocks.py").unlink()
    checkpoint = load_file(tmp_path / "half/checkpoints/device-0-2.safetensors")
    assert torch.bfloat16 not in {tensor.dtype for tensor in checkpoint.values()}
    code, _, stderr = shell("resume", tmp_path / "half", "--rounds", "4", "--no-figure")
    assert code == 0, stderr
    for device in range(3):
        whole, half = (hearsay.load(tmp_path / out).model(device).state_dict() for out in ("whole", "half"))
        torch.testing.assert_close(whole, expected, atol=1e-5, rtol=0)
        torch.testing.assert_close(half, whole, atol=0, rtol=0)


def test_exact_diffusion_leaves_statistics_alone(run, tmp_path):
    run("out", "aggregation.correction=exact_diffusion", "training.device_weights=equal")
    state = read_checkpoint(tmp_path / "out/checkpoints/device-0-4.safetensors", torch.device("cpu"))
    assert len(state["model"]["x"]) - len(state["corrector"]["bias"]) == 4 * 2 * 4


def test_statistics_frozen_weights_and_names_survive(run, shell, tmp_path):
    """The mixing rule makes all values negative, and the task changes a frozen bias."""
    (tmp_path / "rule.py").write_text("def negative(own): return -own.abs()")
    lossy = "codec.kind=int8", "aggregation.rule=rule:negative"
    stdout, stderr = run("out", *lossy, "task.kind=parts:Named", "model.local=['5']")
    parts, out = import_file(tmp_path / "parts.py"), tmp_path / "out"
    model = hearsay.load(out).model(2)
    assert model[1][1].running_mean.max() < 0 < model[1][1].running_var.min()
    assert model[5].weight.max() > 0
    assert torch.equal(model[0].weight, parts.model()[0].weight)
    assert stderr.count("'0.bias' was frozen at the start") == 1
    assert any("device 0: '0.bias' was frozen" in line for line in hearsay.load(out).summary.warnings)
    assert parts.Named.score in stdout
    for command in (["export"], ["report"], ["plot", "--out", out / "curves.png"]):
        assert shell(*command, out)[0] == 0
    header = next(csv.reader((out / "rounds.csv").read_text().splitlines()))
    assert {f"'{parts.Named.score}", "'+ve/0", "'+ve/1"} <= set(header)
