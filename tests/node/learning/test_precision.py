"""`training.precision` of the built-in trainer."""

import copy

import numpy as np
import pytest
import torch
from torch.nn.functional import cross_entropy

from node.learning.source import InMemory, Share
from node.learning.training import Trainer
from node.workloads.models.build import build
from protocol.experiment.sections.learning import Model, Training
from tests.support.rehearsal import experiment_of, rehearse
from tests.support.runs import RUN_WALL_S


@pytest.mark.parametrize("kind", ["mlp", "cnn", "vit"])
def test_bfloat16_equals_a_plain_autocast_loop(kind):
    model = build(Model(kind=kind, depth=1), (1, 8, 8), 3, seed=0)
    plain = copy.deepcopy(model.module)
    # Equal samples make the order within a batch irrelevant.
    x = torch.linspace(-1, 1, 64).view(1, 1, 8, 8).repeat(2, 1, 1, 1)
    y = torch.ones(2, dtype=torch.int64)
    share = Share(InMemory(x, y), InMemory(x, y))
    Trainer(model, share, Training(precision="bfloat16"), seed=0, device=0).local_sgd(3)
    optimiser = torch.optim.SGD(plain.parameters(), 0.1)
    for _ in range(3):
        with torch.autocast("cpu", torch.bfloat16):
            loss = cross_entropy(plain(x), y)
        optimiser.zero_grad()
        loss.backward()
        optimiser.step()
    torch.testing.assert_close(model.module.state_dict(), plain.state_dict(), rtol=0, atol=0)


LANGUAGE = {
    "model": {"kind": "deepseek"},
    "task": {"kind": "language"},
    "data": {"kind": "python", "context": 8, "max_test_samples": 8},
}


@pytest.mark.parametrize("sections", [{}, pytest.param(LANGUAGE, marks=pytest.mark.long)])
def test_only_the_rounding_changes(sections):
    usual, fast = (
        rehearse(experiment_of(devices=2, rounds=2, training={"precision": precision}, **sections))
        for precision in ("float32", "bfloat16")
    )
    for name, x in usual.parameters.items():
        assert 0 < np.abs(fast.parameters[name] - x).max() < 0.1
    for one, other in zip(usual.reports[0], fast.reports[0], strict=True):
        assert (one.cost, one.links, one.bytes_sent) == (other.cost, other.links, other.bytes_sent)


KERNELS = """
import sys, pytest, torch
from types import SimpleNamespace
from node.host.processor import select_processor
from tests.support import gpu
from tests.support.rehearsal import experiment_of
gpu.install(pytest.MonkeyPatch())
torch.cuda.is_available = lambda: True
experiment = experiment_of(training={"precision": sys.argv[1]})
select_processor(SimpleNamespace(experiment=experiment, gpu=3, device=0), None)
cuda, cudnn = torch.backends.cuda, torch.backends.cudnn
is_free = not torch.are_deterministic_algorithms_enabled()
print(*{cuda.matmul.allow_tf32, cuda.flash_sdp_enabled(), cudnn.allow_tf32, cudnn.benchmark, is_free})
"""


@pytest.mark.processes
@pytest.mark.parametrize("precision", ["float32", "tf32", "bfloat16"])
def test_fast_kernels_are_allowed(commands, precision):
    stdout, stderr = commands.python(KERNELS, precision).communicate(RUN_WALL_S)
    assert stdout == f"{precision != 'float32'}\n", stderr
