"""The built-in optimisers against the classes of `torch.optim`."""

from copy import deepcopy

import pytest
import torch
from torch import nn

from node.learning.fused import FusedOptimiser
from protocol.experiment.sections.learning import Training

SETTINGS = {
    "sgd": {},
    "momentum": {"momentum": 0.9, "weight_decay": 0.1},
    "adamw": {"optimiser": "adamw", "weight_decay": 0.1, "adamw_betas": (0.8, 0.9)},
}


def torchs(parameters, training):
    options = {"lr": training.learning_rate, "weight_decay": training.weight_decay}
    if training.optimiser == "adamw":
        return torch.optim.AdamW(parameters, betas=training.adamw_betas, **options)
    return torch.optim.SGD(parameters, momentum=training.momentum, **options)


def draw(*shape, seed, dtype=torch.float32):
    return torch.randn(shape, dtype=dtype, generator=torch.Generator().manual_seed(seed))


def take_steps(optimiser, parameters, steps, form=torch.clone):
    """Take steps; the second parameter gets its first gradient late, as in a branch that is seldom taken."""
    for step in steps:
        optimiser.zero_grad()
        for p in parameters[: 1 + (step in (2, 4))]:
            p.grad = form(draw(*p.shape, seed=step, dtype=p.dtype))
        optimiser.step()


@pytest.mark.parametrize("name", SETTINGS)
@pytest.mark.parametrize(
    ("dtype", "of_parameter", "of_gradient"),
    [
        (torch.float32, torch.clone, torch.clone),
        (torch.float32, torch.t, torch.Tensor.contiguous),
        (torch.float32, torch.clone, lambda gradient: gradient.t().contiguous().t()),
        (torch.complex64, torch.clone, torch.clone),
    ],
    ids=["usual", "transposed parameter", "transposed gradient", "complex"],
)
def test_steps_are_those_of_torch(name, dtype, of_parameter, of_gradient):
    training = Training(**SETTINGS[name])
    ours = [nn.Parameter(of_parameter(draw(5, 37, seed=seed, dtype=dtype))) for seed in (10, 11)]
    theirs = deepcopy(ours)
    take_steps(FusedOptimiser(ours, training), ours, range(6), of_gradient)
    take_steps(torchs(theirs, training), theirs, range(6), of_gradient)
    torch.testing.assert_close(ours, theirs)


@pytest.mark.parametrize("momentum", [0, 0.9])
def test_sparse_gradients_give_the_steps_of_dense_ones(momentum):
    training = Training(momentum=momentum)
    ours, theirs = ([nn.Parameter(draw(5, 3, seed=1))] for _ in range(2))
    take_steps(FusedOptimiser(ours, training), ours, range(3), lambda gradient: gradient.to_sparse(1))
    take_steps(torchs(theirs, training), theirs, range(3))
    torch.testing.assert_close(ours, theirs)


@pytest.mark.parametrize("name", SETTINGS)
def test_continues_from_the_state_of_torchs_class(name):
    training = Training(**SETTINGS[name])
    theirs = [nn.Parameter(draw(5, 37, seed=seed)) for seed in (10, 11)]
    earlier = torchs(theirs, training)
    take_steps(earlier, theirs, range(3))
    ours = deepcopy(theirs)
    optimiser = FusedOptimiser(ours, training)
    optimiser.load_state_dict(deepcopy(earlier.state_dict()))
    take_steps(optimiser, ours, range(3, 6))
    take_steps(earlier, theirs, range(3, 6))
    torch.testing.assert_close(ours, theirs)
