"""The pooling of the built-in CNN against torch's, bit for bit."""

import pytest
import torch
from torch import nn
from torch.func import grad, vmap
from torch.nn.functional import cross_entropy, max_pool2d

from node.learning.model.flops import count_flops
from node.workloads.models import pooling
from node.workloads.models.build import build
from node.workloads.models.pooling import MaxPool2d
from protocol.experiment.sections.learning import Model


@pytest.fixture(autouse=True)
def for_any_size(monkeypatch):
    monkeypatch.setattr(pooling, "MIN_VALUES", 0)


def images(*shape):
    """Return images of few values, so that most blocks have several largest pixels."""
    return torch.randint(-2, 2, shape, generator=torch.Generator().manual_seed(0)).float()


def assert_equal(ours, torchs):
    torch.testing.assert_close(ours, torchs, rtol=0, atol=0, equal_nan=True, check_stride=True)


@pytest.mark.parametrize("shape", [(3, 20, 6, 8), (1, 1, 2, 2), (2, 3, 7, 6), (2, 3, 6, 7), (3, 6, 6)])
@pytest.mark.parametrize("layout", ["usual", "transposed"])
def test_values_and_gradients(shape, layout):
    x = images(*shape)
    x.view(-1)[::7] = torch.nan
    x.view(-1)[1::11] = -torch.inf
    x = (x if layout == "usual" else x.transpose(-3, -1).contiguous().transpose(-3, -1)).requires_grad_()
    expected = max_pool2d(x, 2)
    weights = torch.arange(expected.numel()).float().view(expected.shape)
    pooled = MaxPool2d()(x)
    assert_equal(pooled, expected)
    assert torch.equal(*(torch.autograd.grad(one, x, weights)[0] for one in (pooled, expected)))
    with torch.no_grad():
        assert_equal(MaxPool2d()(x), expected)


def test_cnn_equals_one_of_torchs_layers():
    ours = build(Model(kind="cnn", channels=(4, 16)), (1, 8, 8), 3, seed=1).module
    torchs = nn.Sequential(*ours[:5], nn.ReLU(), nn.MaxPool2d(2), *ours[7:])
    x = images(6, 1, 8, 8)

    def step(module):
        loss = cross_entropy(module(x), torch.arange(6) % 3)
        return loss, *torch.autograd.grad(loss, list(module.parameters()))

    assert list(ours.state_dict()) == list(torchs.state_dict())
    assert all(map(torch.equal, step(ours), step(torchs)))
    assert count_flops(lambda: step(ours)) == count_flops(lambda: step(torchs))


def test_gradients_of_each_sample():
    x = images(3, 1, 2, 4, 4)
    ours, torchs = (vmap(grad(lambda x, f=f: f(x).sum()))(x) for f in (MaxPool2d(), nn.MaxPool2d(2)))
    assert torch.equal(ours, torchs)


@pytest.mark.filterwarnings("ignore:`torch.jit.*is not supported")
@pytest.mark.parametrize(
    "graph_of",
    [
        lambda layer, x: torch.jit._script.script(layer).graph,
        lambda layer, x: torch.jit._trace.trace(layer, x).graph,  # both are public up to torch 2.15
        lambda layer, x: torch.fx.symbolic_trace(layer).graph,
        lambda layer, x: torch.export.export(layer, (x,)).graph,
    ],
    ids=["script", "trace", "fx", "export"],
)
def test_exported_graphs_have_torchs_operation(graph_of):
    graph = str(graph_of(MaxPool2d(), images(2, 3, 4, 4)))
    assert "max_pool2d" in graph
    assert "gather" not in graph
