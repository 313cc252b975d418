"""Which networks are evaluated in large batches, and how large these are."""

import numpy as np
import pytest
import torch
from torch import nn

from node.learning.model.evaluation_size import MAX_VALUES, largest_batch
from node.learning.supervised import Classification, Regression
from node.learning.training import Trainer
from node.workloads.models.build import build
from protocol.data.labels import IGNORED
from protocol.experiment.sections.learning import Model, Training
from tests.support.data import share_of

X = -torch.ones(3, 8)


class OwnLayer(nn.ReLU):
    """A user's layer."""


class OwnTask(Classification):
    """A user's task."""


def hooked():
    layer = nn.ReLU()
    layer.register_forward_hook(lambda *_: None)
    return layer


def with_own_forward():
    layer = nn.ReLU()
    layer.forward = torch.rand_like
    return layer


@pytest.mark.parametrize(("hidden", "widest"), [(2, 8), (4096, 4096)])
def test_widest_layer_bounds_the_batch(hidden, widest):
    module = nn.Sequential(nn.ReLU(inplace=True), nn.Linear(8, hidden), nn.Linear(hidden, 2))
    assert largest_batch(module, X) == MAX_VALUES // widest
    assert (X == -1).all()


@pytest.mark.parametrize(
    "layer", [OwnLayer(), hooked(), with_own_forward(), nn.BatchNorm1d(8, track_running_stats=False)]
)
def test_other_layers_keep_their_batches(layer):
    assert largest_batch(nn.Sequential(layer), X) == 0
    assert largest_batch(layer, X) == 0


def test_only_built_in_tasks_get_large_batches(monkeypatch):
    x = torch.randn(200, 8, generator=torch.Generator().manual_seed(0))
    y = torch.arange(200) % 3
    y[5] = IGNORED
    model = build(Model(kind="mlp"), (8,), 3, seed=1)
    sizes = []
    monkeypatch.setattr("node.learning.supervised.forward", lambda f, x: sizes.append(len(x)) or f(x))
    large, small = (
        Trainer(model, share_of(x, y, x, y), Training(), task, seed=1, device=0).evaluate()
        for task in (Classification(), OwnTask())
    )
    assert sizes == [200, 64, 64, 64, 8]
    assert large == pytest.approx(small, rel=1e-6)


def test_batches_are_halved_until_they_fit(monkeypatch):
    x, y = torch.randn(200, 8, generator=torch.Generator().manual_seed(0)), torch.arange(200) % 3
    model = build(Model(kind="mlp"), (8,), 3, seed=1)
    expected = Trainer(model, share_of(x, y, x, y), Training(), seed=1, device=0).evaluate()
    sizes = []

    def forward(module, batch):
        if len(batch) > 40:
            raise torch.OutOfMemoryError
        sizes.append(len(batch))
        return module(batch)

    monkeypatch.setattr("node.learning.supervised.forward", forward)
    trainer = Trainer(model, share_of(x, y, x, y), Training(), seed=1, device=0)
    assert trainer.evaluate() == pytest.approx(expected, rel=1e-6)
    assert sum(sizes) == 200
    assert max(sizes) > 20


@pytest.mark.parametrize(("task", "num_outputs"), [(Classification(), 2), (Regression(), 1)])
def test_many_clients_take_one_pass(task, num_outputs):
    x, y = torch.randn(200, 8, generator=torch.Generator().manual_seed(0)), torch.arange(200) % 2
    y = y if num_outputs > 1 else y.float()
    model = build(Model(kind="mlp"), (8,), num_outputs, seed=1)
    trainer = Trainer(model, share_of(x, y, x, y), Training(), task, seed=1, device=0)
    subsets = np.split(np.random.default_rng(0).permutation(200), [1, *range(5, 200, 5)])
    expected = [trainer.evaluate(rows) for rows in subsets]
    sizes = []
    model.module.register_forward_pre_hook(lambda _, inputs: sizes.append(len(inputs[0])))
    assert list(trainer.evaluate_each(subsets)) == [pytest.approx(one, rel=1e-4) for one in expected]
    assert sizes == [200]
