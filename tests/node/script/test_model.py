"""Several modules in one `join`, and averaged entries of the optimiser's state."""

import sys
from copy import deepcopy

import pytest
import torch
from torch import nn

import hearsay
from node.script.model import adopt
from node.script.optimiser_state import OptimiserState
from tests.support.rehearsal import rehearse, scripted

IDEAL = {"devices": 2, "radio": {"kind": "ideal"}, "graph": {"kind": "complete"}}


@pytest.fixture(autouse=True)
def _own_excepthook(monkeypatch):
    monkeypatch.setattr(sys, "excepthook", sys.excepthook)


class ScheduleFree(torch.optim.Optimizer):
    """SGD whose model is 0.9 x + 0.1 z in training, where x is the running mean of z."""

    def __init__(self, parameters):
        super().__init__(parameters, {"k": 0, "train_mode": True})

    @torch.no_grad()
    def step(self):
        [group] = self.param_groups
        group["k"] += 1
        for p in group["params"]:
            z = self.state[p].setdefault("z", p.clone())
            p.lerp_(z, -1 / 9).lerp_(z.sub_(p.grad, alpha=0.03), 1 / group["k"]).lerp_(z, 0.1)

    @torch.no_grad()
    def eval(self):
        self.param_groups[0]["train_mode"] = False
        for p, state in self.state.items():
            p.lerp_(state["z"], -1 / 9)


class Learner:
    """Device 1 skips the steps of the first round, as a GradScaler may, and so has no state after it."""

    def __init__(self, device, create):
        torch.manual_seed(0)
        self.device, self.model = device, nn.Linear(16, 8, bias=False)
        self.optimiser, self.x = create(self.model.parameters()), torch.randn(2, 8, 16)[device]

    def step(self, step):
        self.model.zero_grad()
        (self.model(self.x) - self.device).square().mean().backward()
        if step >= 2 * self.device:
            self.optimiser.step()


def train(create, keys):
    learners = [Learner(device, create) for device in range(2)]

    def script(device):
        it = learners[device]
        with hearsay.join(it.model, it.optimiser, optimiser_state=keys) as peer:
            for step in range(12):
                it.step(step)
                peer.step()
                if step == 6:  # replaces the tensors of the state
                    it.optimiser.load_state_dict(deepcopy(it.optimiser.state_dict()))
            getattr(it.optimiser, "eval", tuple)()

    run = rehearse(scripted(**IDEAL), script=script)
    return learners, [line for message in (*run.reports[0], run.done[0]) for line in message.warnings]


@pytest.mark.parametrize(
    ("create", "keys", "first"),
    [(ScheduleFree, ["z"], torch.clone), (torch.optim.Adam, ["exp_avg", "exp_avg_sq"], torch.zeros_like)],
)
def test_averaged_state_equals_that_of_a_plain_loop(create, keys, first):
    expected = [Learner(device, create) for device in range(2)]
    for step in range(12):
        tensors = []
        for it in expected:
            it.step(step)
            weight, state = it.model.weight.data, it.optimiser.state[it.model.weight]
            tensors.append([weight, *(state.get(key, first(weight)) for key in keys)])
        for zero, one in zip(*tensors, strict=True) if step % 2 else ():
            one.copy_(zero.lerp_(one, 0.5))
    getattr(expected[0].optimiser, "eval", tuple)()
    learners, warnings = train(create, keys)
    for it in learners:
        torch.testing.assert_close(it.model.weight, expected[0].model.weight)
    assert warnings == []


def test_exchange_leaves_second_moments_positive():
    (it := Learner(0, torch.optim.Adam)).step(0)
    model = adopt(it.model, scripted().model, OptimiserState([it.optimiser], ["exp_avg", "exp_avg_sq"]))
    model.x.fill_(-1)
    model.keep_variances_positive_()
    model.scatter_()
    [state] = it.optimiser.state.values()
    assert state["exp_avg"].max() < 0 < state["exp_avg_sq"].min()


def test_missing_and_wrong_names_are_reported():
    assert "pass optimiser_state=['z']" in " ".join(train(ScheduleFree, [])[1])
    assert "no optimiser has 'm'; choose from ['exp_avg'," in train(torch.optim.Adam, "m")[1][0]
    with pytest.raises(hearsay.BadInput, match="'step' is not one float tensor"):
        train(torch.optim.Adam, "step")


@pytest.mark.parametrize("names", [("0", "1", "2"), ("body", "head", "scale")])
def test_list_or_dict_is_averaged_under_its_names(names):
    found = {}

    def script(device):
        body, head, scale = parts = nn.Linear(1, 1), nn.Linear(1, 1), nn.Parameter(torch.ones(1))
        with hearsay.join(parts if "0" in names else dict(zip(names, parts, strict=True))) as peer:
            for p in (tensors := (body.weight, head.weight, scale, head.bias)):
                p.data.fill_(device)
            peer.step()
        found[device] = [p.item() for p in tensors]

    rehearse(scripted(**IDEAL, local_steps=1, model={"local": [f"{names[1]}.bias"]}), script=script)
    assert found == {0: [0.5, 0.5, 0.5, 0], 1: [0.5, 0.5, 0.5, 1]}


@pytest.mark.parametrize(
    ("given", "words"), [([nn.Tanh(), None], "entry 1 of the model"), ({"a.b": nn.Tanh()}, "allow 'a.b'")]
)
def test_wrong_entry_is_named(given, words):
    with pytest.raises(hearsay.BadInput, match=words):
        rehearse(scripted(**IDEAL), script=lambda _: hearsay.join(given))
