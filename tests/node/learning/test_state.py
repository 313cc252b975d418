"""What lies in x and what beside it, and modules and optimisers as users write them."""

from collections import deque
from copy import deepcopy
from itertools import count
from math import cos, pi

import numpy as np
import pytest
import torch
from safetensors.torch import load_file, save_file
from torch import nn
from torch.nn.functional import cross_entropy

from node.host.checkpoint import read_checkpoint, write_checkpoint
from node.learning.global_state.seeded import seeded
from node.learning.model.flat_model import flatten
from node.learning.model.model_file import save_model
from node.learning.task import as_numbers
from node.learning.training import Trainer
from node.workloads.models.build import build
from node.workloads.models.loading import load_model_
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Model, Training
from tests.support.data import share_of

CPU = torch.device("cpu")
X, Y = torch.arange(36.0).reshape(9, 4).square().sin(), torch.arange(9) % 3


def net(seed=0):
    with seeded(seed):
        return nn.Sequential(nn.Linear(4, 5).requires_grad_(False), nn.BatchNorm1d(5), nn.Linear(5, 3))


def trainer_of(model, **training):
    return Trainer(model, share_of(X, Y, X, Y), Training(**training), seed=1, device=0)


@pytest.fixture
def saved(tmp_path):
    """Return a function that passes a state through a checkpoint."""
    files = (tmp_path / str(k) for k in count())

    def through(state):
        write_checkpoint(file := next(files), state)
        return read_checkpoint(file, CPU)

    return through


def test_x_has_trained_parameters_then_statistics():
    model = flatten(net(), Model())
    trainer_of(model).local_sgd(2)
    _, norm, head = model.module
    parts = norm.weight, norm.bias, head.weight.flatten(), head.bias, norm.running_mean, norm.running_var
    assert torch.equal(model.x, torch.cat(parts))
    assert len(model.parameters) == 28
    assert model.state_dict()["local"] == {"1.num_batches_tracked": 2}


@pytest.mark.parametrize(("pattern", "size"), [("BatchNorm*", 18), ("1", 18), ("*.running_*", 28)])
def test_local_parts_are_learned_and_saved_outside_x(saved, pattern, size):
    model, again = (flatten(net(), Model(local=[pattern])) for _ in range(2))
    trainer_of(model).local_sgd(2, bias=torch.ones_like(model.parameters))
    again.load_state_dict(saved(model.state_dict()))
    assert len(model.x) == size
    assert again.module[1].bias.any()
    torch.testing.assert_close(again.module.state_dict(), model.module.state_dict(), rtol=0, atol=0)


def test_built_in_model_with_local_parts():
    whole, personal = (
        build(Model(kind="mlp", local=local), (4,), 3, seed=1) for local in ([], ["GroupNorm"])
    )
    assert len(whole.x) - len(personal.x) == 2 * 64
    assert torch.equal(whole.module(X), personal.module(X))


@pytest.mark.parametrize(("pattern", "said"), [("BatchNorm", "mean 'BatchNorm1d'"), ("*", "no parameter")])
def test_useless_patterns_are_refused(pattern, said):
    with pytest.raises(BadInput, match=f"model.local: .*{said}"):
        flatten(net(), Model(local=[pattern]))


def test_variance_that_is_not_positive_is_replaced_by_the_own_one():
    model = flatten(net(), Model())
    trainer_of(model).local_sgd(1)
    own = model.x[-3:].tolist()
    model.x[-3:] = torch.tensor([-1.0, 0.0, 7.0])
    model.keep_variances_positive_()
    assert model.module[1].running_var[-3:].tolist() == [*own[:2], 7]


def test_device_without_a_measurement_follows_a_variance_that_was_rounded_to_zero():
    model = flatten(net(), Model())
    model.x[-3:] += torch.tensor([1e-8 - 1, -2.0, 6.0])  # updates of a server's clients
    model.keep_variances_positive_()
    assert model.module[1].running_var[-3:].tolist() == pytest.approx([1e-6, 1, 7])


class Centred(nn.Sequential):
    """Replaces its buffer with each batch."""

    def __init__(self):
        super().__init__(nn.LazyBatchNorm1d(), nn.Linear(4, 3))
        self.register_buffer("centre", torch.zeros(4))

    def forward(self, x):
        if self.training:
            self.centre = 0.5 * self.centre + 0.5 * x.mean(0)
        return super().forward(x - self.centre)


def test_own_statistics_change_by_local_steps_alone():
    model = build(Model(kind=f"{__name__}:Centred"), (4,), 3, seed=1)
    trainer = trainer_of(model)
    trainer.calibrate(0)
    trainer.evaluate()
    assert not model.module[0].running_mean.any()
    trainer.local_sgd(1)
    torch.testing.assert_close(model.named_parts(model.x)["centre"], X.mean(0) / 2)


def test_batch_norm_takes_a_last_batch_of_one_sample():
    model = flatten(net(), Model())
    assert trainer_of(model, local_epochs=1, batch_size=8).local_sgd(3).samples == 17
    assert model.module[1].num_batches_tracked == 2


def test_other_frozen_weights_are_noticed(saved, tmp_path):
    model, same, other = (flatten(net(seed), Model()) for seed in (0, 0, 1))
    assert model.schema_hash == same.schema_hash != other.schema_hash
    trainer_of(model).local_sgd(1)
    save_model(model, file := tmp_path / "model", {})
    assert "0.weight" not in load_file(file)
    load_model_(same, file)
    assert torch.equal(same.x, model.x)
    with pytest.raises(BadInput, match="different frozen weights"):
        load_model_(other, file)
    with pytest.raises(BadInput, match="frozen weights have changed"):
        other.load_state_dict(saved(model.state_dict()))


def test_whole_file_brings_its_frozen_weights(tmp_path):
    model, other = (flatten(net(seed), Model(), saves_frozen=True) for seed in (0, 1))
    save_model(model, tmp_path / "model", {})
    load_model_(other, tmp_path / "model")
    assert torch.equal(other.module(X), model.module(X))
    assert "0.weight" not in other.state_dict()["local"]


def test_frozen_weights_that_own_code_changes_are_not_lost(saved):
    model, again = (flatten(net(), Model()) for _ in range(2))
    model.module[0].bias.data.fill_(3)
    again.load_state_dict(saved(model.state_dict()))
    assert again.state()["0.bias"].tolist() == [3] * 5
    assert "0.bias" in flatten(net(), Model(shared=["0.bias"])).roles.parameters


def test_frozen_weights_are_mapped_from_one_file(tmp_path, monkeypatch):
    monkeypatch.setenv("HEARSAY_CACHE", str(tmp_path))
    values = torch.ones(2**21, dtype=torch.bfloat16)

    def on_device(base):
        module = net()
        module.base = nn.Parameter(base, requires_grad=False)
        return flatten(module, Model()).on(CPU).module.base

    save_file({"base": values}, tmp_path / "base")
    mapped = load_file(tmp_path / "base")["base"]
    assert on_device(mapped).data_ptr() == mapped.data_ptr()
    one, two = on_device(values.clone()), on_device(values.clone())
    torch.testing.assert_close(one, values, rtol=0, atol=0)
    (file,) = tmp_path.rglob("frozen.npy")
    np.load(file, mmap_mode="r+")[:2] = 0
    assert one[0] == two[0] == 0
    assert on_device(values.clone())[0] == 1  # not from the damaged file


def test_layers_keep_their_mode():
    loaded, with_backbone = net().eval(), nn.Sequential(net().requires_grad_(False).eval(), nn.Linear(3, 3))
    for module, modes in ((loaded, [True] * 4), (with_backbone, [True, *[False] * 4, True])):
        model = flatten(module, Model())
        trainer_of(model).evaluate()
        assert [layer.training for layer in module.modules()] == modes
        assert bool(model.roles.statistics) == all(modes)


def groups(parameters):
    *body, last = parameters
    return torch.optim.SGD([{"params": body, "lr": 0.01}, {"params": [last]}], lr=0.5)


def lbfgs(parameters):
    return torch.optim.LBFGS(parameters, lr=0.1, max_iter=3)


class Keeper(torch.optim.Optimizer):
    """Keeps values that torch does not restore."""

    def __init__(self, parameters):
        super().__init__(parameters, {"lr": 0.1})
        self.steps = 0

    def step(self, closure=None):
        closure()
        self.steps += 1
        p = self.param_groups[0]["params"][-1]
        kept = self.state.setdefault(p, {"how": "mean", "last": deque(maxlen=2), "at": torch.tensor([0, 2])})
        kept["last"].append(p.grad.clone())
        p.data[kept["at"]] -= getattr(torch.stack([*kept["last"]]), kept["how"])(0)[kept["at"]] / self.steps


@pytest.mark.parametrize("create", [groups, lbfgs, Keeper])
def test_own_optimiser_under_a_schedule_equals_a_plain_loop_across_a_checkpoint(saved, create):
    settings = {"optimiser": f"{__name__}:{create.__name__}", "schedule": "cosine", "local_steps": 4}
    plain = net()
    model, optimiser = flatten(deepcopy(plain), Model()), create(plain.parameters())
    schedule = torch.optim.lr_scheduler.LambdaLR(optimiser, lambda k: 0.1 + 0.9 * (1 + cos(pi * (k / 4))) / 2)

    def closure():
        optimiser.zero_grad()
        (loss := cross_entropy(plain(X), Y)).backward()
        return loss.detach()

    for _ in range(4):
        optimiser.step(closure)
        schedule.step()
    first, second = trainer_of(model, **settings), trainer_of(model, **settings)
    samples = first.local_sgd(2).samples
    second.load_state_dict(saved(first.state_dict()))
    assert samples + second.local_sgd(2).samples == len(X) * plain[1].num_batches_tracked
    torch.testing.assert_close(model.module.state_dict(), plain.state_dict(), atol=1e-4, rtol=0)


def test_plain_values_keep_their_type_in_a_checkpoint(saved):
    state = {
        "numpy": [np.float32(0.1), np.float64(2), np.int64(3), np.True_, np.arange(3)[::-1]],
        "python": [{(1, 2): {3}}, frozenset([4]), deque([1], 5), b"\xff", 1j, float("inf")],
        "torch": [torch.Size([2]), torch.bfloat16, CPU, torch.eye(2).to_sparse()],
    }
    assert repr(saved(state)) == repr(state)


def test_metrics_with_several_values():
    metrics = {"loss": torch.ones(1), "recall": torch.tensor([0.5, 1]), "f1": {"cat": np.float32(0)}}
    assert as_numbers(metrics, "loss") == {"test_loss": 1, "recall/0": 0.5, "recall/1": 1, "f1/cat": 0}
    with pytest.raises(BadInput, match="score 'recall' has several values"):
        as_numbers(metrics, "recall")
    with pytest.raises(BadInput, match="metric 'best' is a str"):
        as_numbers({"best": "cat"}, "loss")


class WithoutClosure(torch.optim.SGD):
    """Has the signature of torch, and refuses what it offers."""

    def __init__(self, parameters, learning_rate):
        super().__init__(parameters, learning_rate)

    def step(self, closure=None):
        assert closure is None
        super().step()


def test_optimiser_may_refuse_a_closure():
    own, plain = (flatten(net(), Model()) for _ in range(2))
    trainer_of(own, optimiser=f"{__name__}:WithoutClosure").local_sgd(2)
    trainer_of(plain).local_sgd(2)
    assert torch.equal(own.x, plain.x)


def test_logarithm_of_a_variance_may_be_negative():
    (module := net()).register_buffer("log_var", torch.zeros(1))
    model = flatten(module, Model(), changing=["log_var"])
    model.x.fill_(-1)
    model.keep_variances_positive_()
    assert (module.log_var, module[1].running_var[0]) == (-1, 1)


def test_trained_parts_of_a_file_are_not_dropped(tmp_path):
    save_model(flatten(net().append(nn.PReLU()), Model()), tmp_path / "model", {})
    with pytest.raises(BadInput, match=r"has 3\.weight, which the model lacks"):
        load_model_(flatten(net(), Model()), tmp_path / "model")
