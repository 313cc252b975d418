"""A model that calls `.squeeze()` gives a single sample the outputs that it has in a batch."""

import pytest
import torch
from torch import nn

from node.learning.inputs import forward
from node.learning.supervised import Classification
from node.learning.task import Samples


class Squeezing(nn.Module):
    """Pools over time, and squeezes the result before its head."""

    def __init__(self, head):
        super().__init__()
        self.head = head

    def forward(self, x):
        return self.head(x.mean(2, keepdim=True).squeeze())


HEADS = {
    "classes": lambda: nn.Linear(4, 3),
    "number": lambda: nn.Linear(4, 1),
    "scalar": lambda: nn.Sequential(nn.Linear(4, 1), nn.Flatten(0)),
    "matrix": lambda: nn.Unflatten(-1, (2, 2)),
    "softmax": lambda: nn.LogSoftmax(1),
    "norm": lambda: nn.BatchNorm1d(4),
}
X = torch.randn(5, 4, 6, generator=torch.Generator().manual_seed(0))


@pytest.mark.parametrize("pack", [lambda x: x, lambda x: {"x": x}], ids=["tensor", "dict"])
@pytest.mark.parametrize("head", HEADS)
def test_outputs_keep_their_batch_axis(head, pack):
    model = Squeezing(HEADS[head]()).eval()
    torch.testing.assert_close(forward(model, pack(X[:1])), model(X)[:1])


@pytest.mark.parametrize("head", ["classes", "softmax"])
def test_a_last_batch_of_one_sample_is_learned(head):
    model = Squeezing(HEADS[head]())
    y = torch.ones_like(model(X)).softmax(1)
    losses = [Classification().loss(model, Samples(X[[k]], y[[k]])) for k in range(len(X))]
    torch.testing.assert_close(sum(losses) / len(X), Classification().loss(model, Samples(X, y)))


@pytest.mark.parametrize("is_training", [True, False])
@pytest.mark.parametrize("num_tokens", [1, 4])
def test_outputs_with_a_row_for_each_token_stay(is_training, num_tokens):
    model = nn.Flatten(0, 1).train(is_training)
    assert forward(model, X[:1, :num_tokens]).shape == (num_tokens, 6)


def test_training_draws_one_mask_of_dropout():
    model = nn.Sequential(nn.Dropout(), nn.Flatten(), nn.Linear(24, 1), nn.Flatten(0))
    states = []
    for call in model, lambda x: forward(model, x):
        torch.manual_seed(0)
        call(X[:1])
        states.append(torch.get_rng_state())
    assert torch.equal(*states)


def test_batch_norm_does_not_learn_from_two_copies():
    with pytest.raises(ValueError, match="more than 1 value"):
        forward(nn.BatchNorm1d(4), X[:1, :, 0])
