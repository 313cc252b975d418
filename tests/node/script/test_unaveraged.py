"""A script that trains layers which are neither averaged nor local is stopped, with settings that work."""

# ruff: noqa: D101
import copy
import re
import tomllib

import pytest
import torch
from torch import nn

from protocol.errors import BadInput
from tests.node.script.test_checks import NewHead, Script, Unfrozen, warnings_of


class Backbone(Script):
    """Its frozen part has running statistics and a constant; one layer stays frozen."""

    def build(self):
        masked = nn.Sequential(nn.Linear(16, 16))
        masked.register_buffer("mask", torch.ones(3))
        block = nn.Sequential(nn.Linear(16, 16), nn.BatchNorm1d(16))
        backbone = nn.Sequential(nn.Linear(16, 16), masked, block).requires_grad_(False)
        return nn.Sequential(backbone, nn.Linear(16, 4))

    def after(self, step):
        if step == 9:
            self.model[0][1:].requires_grad_(True)


class WithClosure(Unfrozen):
    """As in Lightning, the gradients exist only from within the step on."""

    def train(self, step):
        self.model.zero_grad()
        self.optimiser.step(lambda: self.model(torch.randn(2, 16)).square().sum().backward())
        self.model.zero_grad()


class Adapter(Script):
    def after(self, step):
        if step == 5:
            self.model.add_module("adapter", nn.Linear(4, 4))
            self.second = torch.optim.SGD(self.model.adapter.parameters(), 0.1)

    def update(self, step):
        self.optimiser.step()
        if step > 5:
            self.second.step()


@pytest.mark.parametrize(
    ("script", "step", "lines"),
    [
        (Unfrozen, 2, ['model.shared = ["0"]', 'model.local = ["0"]']),
        (WithClosure, 2, ['model.shared = ["0"]', 'model.local = ["0"]']),
        (Backbone, 10, ['model.shared = ["0.1.0", "0.2"]', 'model.local = ["0.1.0", "0.2"]']),
        (NewHead, 18, ['model.local = ["2"]']),
        (Adapter, 6, ['model.local = ["+adapter"]']),
    ],
)
def test_run_stops_at_the_first_such_step_and_each_line_lets_it_finish(script, step, lines):
    finished = []

    class Counted(script):
        def after(self, step):
            finished.append(step)
            super().after(step)

    with pytest.raises(BadInput, match="trained but not averaged") as caught:
        Counted.run()
    assert max(finished) == step - 1
    assert re.findall(r"model\.\w+ = \[.*?\]", str(caught.value)) == lines
    for line in lines:
        assert warnings_of(script.run(**tomllib.loads(line))) == []


def test_line_keeps_the_present_patterns():
    with pytest.raises(BadInput, match=r'shared = \["0.2", "0.1.0"\].*local = \["1", "0.1.0"\]'):
        Backbone.run(model={"shared": ["0.2"], "local": ["1"]})


class Lora(Unfrozen):
    """The optimiser holds the frozen layer too."""

    def after(self, step):
        pass


class TeacherWithoutGradients(Script):
    """It is part of the model, and the script unfreezes everything."""

    def build(self):
        model = super().build()
        model[1].teacher = nn.Linear(2, 2).requires_grad_(False)
        return model

    def after(self, step):
        self.model.requires_grad_(True)


class EmaInTheModel(Script):
    def build(self):
        model = super().build()
        model[1].ema = copy.deepcopy(model[2]).requires_grad_(False)
        return model

    def after(self, step):
        self.model[1].ema.weight.lerp_(self.model[2].weight, 0.1)


class Discriminator(Script):
    def create(self):
        self.critic = nn.Linear(2, 1)
        self.second = torch.optim.SGD(self.critic.parameters(), 0.1)
        return super().create()

    def update(self, step):
        self.optimiser.step()
        self.critic(torch.ones(2)).sum().backward()
        self.second.step()


@pytest.mark.parametrize("script", [Lora, TeacherWithoutGradients, EmaInTheModel, Discriminator])
def test_other_parameters_stop_nothing(script):
    assert script.run().rounds(1) == 5


def test_devices_that_never_average_may_train_anything():
    assert Unfrozen.run(aggregation={"kind": "none"}).rounds(1) == 5


def test_layer_stays_local_if_the_script_comes_to_create_it_before_join():
    plain, marked = (Script.run(model={"local": [pattern]}) for pattern in ("2", "+2"))
    assert [one.loss for one in marked.reports[1]] == [one.loss for one in plain.reports[1]]
