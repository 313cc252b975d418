"""The premise of epsilon: replacing one sample moves a step's sum of gradients by at most two clip norms."""

import numpy as np
import pytest
import torch
from torch.nn.utils import parameters_to_vector

from node.learning.data.datasets import forget_data, open_all
from node.learning.privacy.steps import private_steps
from node.learning.seeded import seeded
from node.learning.supervised import Classification
from node.learning.trained import build_model
from node.learning.trial import try_step
from protocol.errors import BadInput
from protocol.experiment.resolve import parse
from tests.support.private_parts import NUM_SAMPLES

PARTS = "tests.support.private_parts"
KINDS = ("arrays", "unlabelled", "stacked", "lengths", "left padded", "augmented", "dicts", "tokens")
BODIES = ("linear", "dropout", "convolution")
BOUND = 2.001


def private(data, model, *, batch_size=NUM_SAMPLES, clip_norm=0.1, seed=1):
    settings = {
        "devices": 1,
        "seed": seed,
        "aggregation": {"kind": "none"},
        "training": {"batch_size": batch_size},
        "privacy": {"noise_multiplier": 1.0, "clip_norm": clip_norm},
    }
    return parse(settings | {"data": data, "model": model}, source="f")


def own(kind, body="linear", replaced=-1, scale=1.0, **settings):
    data = {"kind": f"{PARTS}:data", "options": {"form": kind, "replaced": replaced, "scale": scale}}
    return private(
        data,
        {"kind": f"{PARTS}:model", "options": {"body": body, "takes_tokens": kind == "tokens"}},
        **settings,
    )


def opened(experiment):
    forget_data()
    [data], schema = open_all(experiment, "classes")
    return data.share(schema).train, schema


def noisy_sum(experiment, *, tried=False):
    """Return the sum of the first step in clip norms; the seed fixes batch and noise."""
    (samples, schema), task = opened(experiment), Classification()
    if tried:
        try_step(experiment, samples, schema, checks=True)
    module = build_model(experiment, schema).module
    steps = private_steps(experiment, module, len(samples), 0)
    steps.begin_round(0)
    with seeded(experiment.seed):
        steps.set_gradients(task, steps.draw(task, samples))
    total = parameters_to_vector(p.grad for p in module.parameters()) * steps.batch_size
    return total / experiment.privacy.clip_norm


@pytest.mark.parametrize("body", BODIES)
@pytest.mark.parametrize("kind", KINDS)
def test_sensitivity(kind, body):
    rng = np.random.default_rng([KINDS.index(kind), BODIES.index(body)])
    settings = {"seed": int(rng.integers(1000)), "clip_norm": float(rng.choice([0.01, 1.0]))}
    if (
        kind == "unlabelled"
    ):  # without the sample, the others get other masks of dropout, which reveal nothing
        body = body.replace("dropout", "linear")
    usual = noisy_sum(own(kind, body, **settings), tried=(KINDS.index(kind) - BODIES.index(body)) % 3 == 0)
    for scale in -30.0, 1e37:  # the second one overflows in the model
        other = noisy_sum(own(kind, body, int(rng.integers(3)) + 8, scale, **settings))
        assert 0 < (other - usual).norm() <= BOUND


@pytest.mark.parametrize("kind", ["one length", "rare lengths, mixup"])
def test_sensitivity_where_the_trial_sees_no_dependence(kind):
    usual = noisy_sum(own(kind), tried=True)
    assert 0 < (noisy_sum(own(kind, replaced=1, scale=-30.0)) - usual).norm() <= BOUND


def test_padded_samples_have_the_gradients_that_they_have_alone():
    """The clip norm is too large to act, so the sum is that of plain backward passes."""
    experiment = own("lengths", "convolution", clip_norm=1e3)
    (samples, schema), task = opened(experiment), Classification()
    module, plain = (build_model(experiment, schema).module for _ in range(2))
    losses = [task.loss(plain, samples.batch(torch.tensor([k]))) for k in range(NUM_SAMPLES)]
    (mean := torch.stack(losses).mean()).backward()
    steps = private_steps(experiment, module, NUM_SAMPLES, 0)
    steps._privacy = steps._privacy.model_copy(update={"noise_multiplier": 0.0})
    torch.testing.assert_close(steps.set_gradients(task, steps.draw(task, samples)), mean.detach())
    torch.testing.assert_close([p.grad for p in module.parameters()], [p.grad for p in plain.parameters()])


@pytest.mark.parametrize("kind", ["stacked", "one length"])
def test_samples_of_one_shape_share_a_pass(kind):
    samples, rows = opened(own(kind))[0], torch.arange(5)
    torch.testing.assert_close(samples.isolated(rows, 3), [samples.batch(rows, 3)], rtol=0, atol=0)


@pytest.mark.parametrize("kind", ["mixup", "standardised"])
def test_collate_function_that_mixes_samples_is_refused(kind):
    with pytest.raises(BadInput, match="`collate` function that mixes samples"):
        noisy_sum(own(kind), tried=True)
