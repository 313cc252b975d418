"""Variants of the local steps, against plain loops of torch."""

import copy

import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy
from torch.nn.utils import parameters_to_vector, vector_to_parameters

from node.learning.global_state.seeded import seeded
from node.learning.model.flat_model import flatten
from node.learning.training import Trainer
from protocol.experiment.sections.learning import Model, Training
from protocol.radio.hardware import fleet
from tests.support.data import share_of
from tests.support.rehearsal import experiment_of, rehearse

X = torch.randn(12, 5, generator=torch.Generator().manual_seed(0))
Y = torch.arange(12) % 3
RATE = 0.3


def pair(*layers, **settings):
    """Return a trainer whose batches are all samples, its model, and a copy of the module for a loop."""
    with seeded(1):
        module = nn.Sequential(nn.Linear(5, 4), *layers, nn.Tanh(), nn.Linear(4, 3))
    twin, model = copy.deepcopy(module), flatten(module, Model())
    training = Training(batch_size=len(X), learning_rate=RATE, **settings)
    return Trainer(model, share_of(X, Y, X, Y), training, seed=1, device=0), model, twin


def assert_same(model, twin):
    """Batches are shuffled, so sums are rounded differently."""
    torch.testing.assert_close(model.module.state_dict(), twin.state_dict(), atol=2e-6, rtol=0)


def test_proximal_term():
    trainer, model, twin = pair(proximal=0.7, momentum=0.5)
    optimiser = torch.optim.SGD(twin.parameters(), lr=RATE, momentum=0.5)
    for _ in range(3):
        start = parameters_to_vector(twin.parameters()).detach()
        for _ in range(4):
            optimiser.zero_grad()
            penalty = 0.7 / 2 * (parameters_to_vector(twin.parameters()) - start).square().sum()
            (cross_entropy(twin(X), Y) + penalty).backward()
            optimiser.step()
        trainer.local_sgd(4)
    assert_same(model, twin)


def test_momentum_begins_anew_in_each_round():
    trainer, model, twin = pair(momentum=0.9, reset_momentum=True)
    for _ in range(3):
        optimiser = torch.optim.SGD(twin.parameters(), lr=RATE, momentum=0.9)
        for _ in range(4):
            optimiser.zero_grad()
            cross_entropy(twin(X), Y).backward()
            optimiser.step()
        trainer.local_sgd(4)
    assert_same(model, twin)


def test_sam_leaves_statistics_of_the_first_pass():
    trainer, model, twin = pair(nn.BatchNorm1d(4), sam_radius=0.2, weight_decay=0.1)
    optimiser = torch.optim.SGD(twin.parameters(), lr=RATE, weight_decay=0.1)
    losses = []
    for _ in range(4):
        losses.append(cross_entropy(twin(X), Y))
        g = parameters_to_vector(torch.autograd.grad(losses[-1], twin.parameters()))
        nearby = copy.deepcopy(twin)
        vector_to_parameters(
            parameters_to_vector(twin.parameters()) + 0.2 * g / g.norm(), nearby.parameters()
        )
        gradients = torch.autograd.grad(cross_entropy(nearby(X), Y), nearby.parameters())
        for p, gradient in zip(twin.parameters(), gradients, strict=True):
            p.grad = gradient
        optimiser.step()
    trained = trainer.local_sgd(4)
    assert_same(model, twin)
    assert trained.loss == pytest.approx(torch.stack(losses).mean().item(), rel=1e-5)


def test_sam_costs_twice_as_planned():
    plain, sam = (experiment_of(rounds=1, training={"sam_radius": radius}) for radius in (0, 0.05))
    charged = [rehearse(one).reports[0][0].cost.compute_j for one in (plain, sam)]
    assert charged[1] == pytest.approx(2 * charged[0])
    assert charged[1] == pytest.approx(sam.training.local_steps * fleet(sam)[0].local_step_j)


def test_normalised_updates_refuse_a_proximal_term():
    with pytest.raises(ValueError, match=r"normalised: needs .* sums of SGD steps.* training\.proximal"):
        experiment_of(training={"local_steps": "adaptive", "proximal": 0.1}, budget={"joules": 1})
