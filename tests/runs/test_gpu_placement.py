"""The launchers place devices on GPUs, whatever their data, task or training loop is."""

import json
import os
import re
import sys

import pytest
import torch

from coordinator.launch.resources.short_runs import FASTER_ON_CPU
from tests.support.gpu_host import needs_gpus
from tests.support.runs import RUN_WALL_S, end_session, events

pytestmark = [pytest.mark.gpu, pytest.mark.processes, needs_gpus(1)]

EXPERIMENT = """\
devices = 2
rounds = 2
resources.gpus = [0]
"""
PARTS = """\
import torch
from torch import nn

import hearsay


def site(device):
    x = torch.randn(40, 3, generator=torch.Generator().manual_seed(device))
    return hearsay.Dataset(x, (x[:, 0] > 0).long())


def common():
    return site(0)


class Scaled(nn.Linear):
    def forward(self, x, scale):
        return scale * super().forward(x)


def scaled(sample_shape, num_classes):
    return Scaled(sample_shape[0], num_classes)


class WithScale(hearsay.Task):
    "Only this task knows the second argument of its model."

    def loss(self, model, batch):
        return nn.functional.cross_entropy(model(batch.x, 2.0), batch.y)

    def evaluate(self, model, data):
        return {"loss": self.loss(model, data)}
"""
FILES = ("data.kind=table", "data.file=site-{device}.csv", "data.label=kind")
CASES = {
    "file per site": (*FILES, "model.kind=mlp"),
    "function per site": ("data.kind=parts:site", "model.kind=mlp"),
    "custom call": ("data.kind=parts:common", "model.kind=parts:scaled", "task.kind=parts:WithScale"),
    "custom call per site": ("data.kind=parts:site", "model.kind=parts:scaled", "task.kind=parts:WithScale"),
}


@pytest.fixture
def run(shell, tmp_path):
    """Return a function that runs an experiment in a folder with custom components and two sites' files."""
    (tmp_path / "parts.py").write_text(PARTS)
    for site in range(2):
        rows = "".join(f"{k % 7},{k % 5 + site},{'ab'[k % 2]}\n" for k in range(40))
        (tmp_path / f"site-{site}.csv").write_text(f"width,height,kind\n{rows}")

    def run(*settings):
        lines = [f'{name} = "{value}"' for name, value in (setting.split("=") for setting in settings)]
        (tmp_path / "experiment.toml").write_text(EXPERIMENT + "\n".join(lines))
        return shell("run", tmp_path / "experiment.toml", "--no-figure", "--json", "--out", tmp_path / "run")

    return run


@pytest.mark.parametrize("name", CASES)
def test_devices_are_measured_and_placed(run, name):
    code, stdout, stderr = run(*CASES[name])
    assert code == 0, stderr
    assert "each device needs " in stderr
    assert ": devices 0, 1, which leaves " in stderr
    assert "counts only CUDA" not in stderr
    assert json.loads(stdout)["rounds"] == 2


def test_auto_leaves_a_short_run_on_the_cpu(shell, tmp_path):
    (tmp_path / "experiment.toml").write_text("devices = 2\nrounds = 2")
    code, _, stderr = shell("run", tmp_path / "experiment.toml", "--no-figure", "--out", tmp_path / "run")
    assert code == 0, stderr
    assert FASTER_ON_CPU in stderr
    [started] = events(tmp_path / "run", "started")
    assert set(started["processors"]) == {"cpu"}


def test_gpu_that_only_torch_sees(commands, tmp_path, monkeypatch):
    """As on a MIG slice, nvidia-smi cannot read its memory."""
    answer = (
        "0, GPU-0, 580.0, [Insufficient Permissions], [Insufficient Permissions], Default, Enabled, A card"
    )
    (tmp_path / "nvidia-smi").write_text(f"#!/bin/sh\necho '{answer}'\n")
    (tmp_path / "nvidia-smi").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    (tmp_path / "experiment.toml").write_text(
        'devices = 2\nrounds = 1\nmodel.kind = "mlp"\nresources.gpus = "all"'
    )
    process = commands.start("run", "experiment.toml", "--no-figure", "--out", "run", cwd=tmp_path)
    try:
        _, stderr = process.communicate(RUN_WALL_S)
    finally:
        end_session(process)
    assert process.returncode == 0, stderr
    [started] = events(tmp_path / "run", "started")
    assert [name.startswith("cuda:") for name in started["processors"]] == [True, True]


SCRIPT = """\
import torch

import hearsay

assert torch.cuda.device_count() == 1
model = torch.nn.Linear(2, 1).cuda()
optimiser = torch.optim.SGD(model.parameters(), 0.1)
with hearsay.join(model, optimiser) as peer:
    for _ in range(40):
        optimiser.zero_grad()
        loss = (model.weight - peer.device).square().sum()
        loss.backward()
        optimiser.step()
        peer.step(loss)
    peer.average(exact=True)
torch.save(model.weight.detach(), f"{peer.device}.pt")
"""


@needs_gpus(2)
def test_launched_scripts_have_a_gpu_each(commands, tmp_path):
    settings = 'devices = 2\nresources = { gpus = [0, 1], devices_per_gpu = 1 }\nradio.kind = "ideal"'
    (tmp_path / "experiment.toml").write_text(settings)
    (tmp_path / "train.py").write_text(SCRIPT)
    process = commands.start(
        "launch", "experiment.toml", "--no-figure", "--", sys.executable, "train.py", cwd=tmp_path
    )
    try:
        stdout, stderr = process.communicate(RUN_WALL_S)
    finally:
        end_session(process)
    assert process.returncode == 0, stderr
    assert sorted(re.findall(r"GPU (\d), .*: devices \d$", stderr, re.MULTILINE)) == ["0", "1"]
    assert re.search(r"^computing on cuda:0 \(.+, GPU-\w+\): ", stdout, re.MULTILINE)
    assert "on the CPU" not in stdout + stderr
    for device in range(2):
        weight = torch.load(tmp_path / f"{device}.pt")
        assert weight.is_cuda
        # The mean of the two optima, which 40 steps approach to within 0.8**40 of the first distance.
        assert weight.flatten().tolist() == pytest.approx([0.5, 0.5], abs=1e-3)
