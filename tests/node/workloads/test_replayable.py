"""Unless the user asks for more, only code of torch and Hearsay is skipped by the replay of a CUDA graph."""

import pytest
import torch
from torch import nn

from node.learning.model.passes import advance_with
from node.workloads.models.build import build
from node.workloads.replayable import may_replay_steps
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.learning import Model


def plain():
    return nn.Sequential(nn.Linear(4, 4), nn.Dropout(), nn.TransformerEncoderLayer(4, 2, activation="gelu"))


def own(*_):
    """Stand for any function of a user."""


class Layer(nn.Linear):
    """A layer of a user."""


class Weight(nn.Parameter):
    """A parameter class of a user."""


CHANGES = {
    "subclass": lambda module: module.append(Layer(4, 4)),
    "forward hook": lambda module: module[0].register_forward_hook(own),
    "pre-hook": lambda module: module.register_forward_pre_hook(own),
    "backward hook": lambda module: module[0].register_full_backward_hook(own),
    "gradient hook": lambda module: module[0].bias.register_hook(own),
    "accumulation hook": lambda module: module[0].bias.register_post_accumulate_grad_hook(own),
    "assigned forward": lambda module: setattr(module[1], "forward", own),
    "activation": lambda module: module.append(nn.TransformerEncoderLayer(4, 2, activation=own)),
    "parameter class": lambda module: setattr(module[0], "bias", Weight(torch.zeros(4))),
    "parametrisation": lambda module: nn.utils.parametrizations.weight_norm(module[0]),
    "compiled": lambda module: setattr(module, "_compiled_call_impl", module._call_impl),
}


def experiment(**sections):
    return Experiment.model_validate({"resources": {"cuda_graphs": "auto"}} | sections)


@pytest.mark.parametrize("kind", ["mlp", "cnn", "resnet20", "vit"])
def test_built_in_models(kind):
    module = build(Model(kind=kind), (1, 8, 8), 3, seed=1).module
    advance_with(module)
    assert may_replay_steps(experiment(), module)
    assert not may_replay_steps(experiment(resources={"cuda_graphs": "never"}), module)


@pytest.mark.parametrize("name", CHANGES)
def test_code_of_a_user_is_replayed_only_on_request(name):
    module = plain()
    assert may_replay_steps(experiment(), module)
    CHANGES[name](module)
    assert not may_replay_steps(experiment(), module)
    assert may_replay_steps(experiment(resources={"cuda_graphs": "always"}), module)


def test_global_hook():
    with nn.modules.module.register_module_forward_hook(own):
        assert not may_replay_steps(experiment(), plain())


@pytest.mark.parametrize("sections", [{"task": {"kind": "own:task"}}, {"training": {"optimiser": "own:sgd"}}])
def test_custom_components(sections):
    assert not may_replay_steps(experiment(**sections), plain())


def test_recurrent_dropout_is_never_replayed():
    always = experiment(resources={"cuda_graphs": "always"})
    assert may_replay_steps(always, nn.LSTM(2, 2, num_layers=2))
    assert not may_replay_steps(always, nn.LSTM(2, 2, num_layers=2, dropout=0.1))


def test_private_runs_are_never_replayed():
    private = experiment(privacy={"noise_multiplier": 1.0}, resources={"cuda_graphs": "always"})
    assert not may_replay_steps(private, plain())
