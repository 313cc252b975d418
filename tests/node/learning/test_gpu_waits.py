"""The calls of local steps for which the host waits for a GPU."""

import numpy as np
import pytest
import torch
from torch.utils._python_dispatch import TorchDispatchMode

from node.learning.privacy.steps import PrivateSteps
from node.learning.source import InMemory, OnDemand, Share
from node.learning.task import Samples
from node.learning.training import Trainer
from node.workloads.models.build import build
from protocol.experiment.sections.learning import Model, Training
from protocol.experiment.sections.privacy import Privacy
from tests.support.gpu_host import needs_gpus

pytestmark = [pytest.mark.gpu, needs_gpus(1)]
aten = torch.ops.aten
X, Y = torch.arange(60.0).view(20, 3).sin(), torch.arange(20) % 2


class Waits(TorchDispatchMode):
    """Counts blocking copies, reads of single numbers, and indices of the host."""

    number = 0

    def __torch_dispatch__(self, operator, types, args=(), kwargs=None):
        result = operator(*args, **(kwargs or {}))
        if operator is aten.index.Tensor:
            self.number += args[0].is_cuda and any(one is not None and one.is_cpu for one in args[1])
        elif operator is aten._to_copy.default:
            self.number += result.device != args[0].device and not kwargs.get("non_blocking")
        elif operator is aten._local_scalar_dense.default:
            self.number += args[0].is_cuda
        return result


@pytest.mark.parametrize(("kind", "expected"), [("in memory", 0), ("lazy", 0), ("private", 1)])
def test_waits_per_step(kind, expected):
    """A private step looks for ignored labels."""
    gpu = torch.device("cuda", 0)
    lazy = OnDemand(lambda rows, _seed: Samples(X[rows], Y[rows]), None, np.arange(20))
    source = (lazy if kind == "lazy" else InMemory(X, Y)).on(gpu)
    model, private = build(Model(kind="mlp"), (3,), 2, seed=1).on(gpu), None
    if kind == "private":
        private = PrivateSteps(model.module, Privacy(noise_multiplier=1.0), 1.0, 20, seed=1, device=0)
    trainer = Trainer(model, Share(source, source), Training(batch_size=4), seed=1, device=0, private=private)
    with Waits() as of_two:
        trainer.local_sgd(2)
    with Waits() as of_three:
        trainer.local_sgd(3)
    assert of_three.number - of_two.number == expected
