"""Choice of the parameters that are exchanged in a round."""

from math import ceil

import pytest
import torch

from node.aggregation.exchanged_part import exchanged_part
from node.workloads.models.build import build
from protocol.errors import BadInput
from protocol.experiment.sections.aggregation import Codec
from protocol.experiment.sections.learning import Model


@pytest.fixture
def model():
    """Return a model with tensors of 7, 7, 3 and 3 rows."""
    return build(Model(kind="mlp", norm="none", hidden=(7,)), (5,), 3, seed=0)


@pytest.mark.parametrize("turns", [2, 3, 4, 20])
def test_each_parameter_has_its_turn(model, turns):
    part = exchanged_part(model, Codec(parameters="turns", turns=turns), seed=0)
    x = torch.arange(model.x.numel(), dtype=torch.float32)
    frames = [part.read_(x, round_).tolist() for round_ in range(60)]
    assert {len(frame) for frame in frames} == {ceil(7 / turns) * (5 + 1) + ceil(3 / turns) * (7 + 1)}
    assert all(len(set(frame)) == len(frame) for frame in frames)
    for first in range(60 - turns):
        assert len(set().union(*frames[first : first + turns])) == len(x)


def test_others_are_in_every_frame(model):
    part = exchanged_part(model, Codec(parameters="turns", turns=7, in_turns=("1.*",)), seed=0)
    x = torch.arange(model.x.numel(), dtype=torch.float32)
    frames = [set(part.read_(x, round_).tolist()) for round_ in range(7)]
    assert len(set.intersection(*frames)) == 3 * 7 + 3
    assert len(set.union(*frames)) == len(x)


def test_averages_return_to_their_places(model):
    part = exchanged_part(model, Codec(parameters="turns"), seed=0)
    x = torch.arange(model.x.numel(), dtype=torch.float32)
    values = part.read_(x, 5)
    changed = values.clone()
    values.neg_()
    part.write_(x)
    assert set((-x[x < 0]).tolist()) == set(changed[changed > 0].tolist())


def test_unknown_name(model):
    with pytest.raises(BadInput, match=r"no parameter is called \*\.experts\.\*; there are .*bias"):
        exchanged_part(model, Codec(parameters="turns", in_turns=("*.experts.*",)), seed=0)
