"""Local training and evaluation."""

import time

import numpy as np
import pytest
import torch
from torch import nn

import node.host.turns
import node.learning.task
import node.workloads.tasks
from node.learning.model.flat_model import FlatModel
from node.learning.task import Samples
from node.learning.training import Trainer
from node.workloads.models.build import build
from protocol.experiment.sections.learning import Data, Model, Training
from tests.support.data import load, share, share_of

DATA = Data(kind="synthetic", num_samples=500, num_features=12, num_classes=4)
MLP = Model(kind="mlp", hidden=(16,))


def trainer_of(training, *, seed=1, device=0, mine=None):
    """Return a trainer and its model."""
    model = build(MLP, (DATA.num_features,), DATA.num_classes, seed=1)
    return Trainer(model, mine or share(DATA, 0, 1, seed=1), training, seed=seed, device=device), model


def numbered(num_samples):
    """Return samples whose only feature is their own number."""
    x = torch.arange(num_samples, dtype=torch.float32).reshape(-1, 1)
    y = torch.arange(num_samples) % 2
    return share_of(x, y, x, y)


def batches_seen(num_samples, batch_size, local_steps, device=0):
    """Return the samples of each local step of one round."""
    model, seen = build(Model(kind="mlp", hidden=()), (1,), 2, seed=1), []
    model.module.register_forward_pre_hook(lambda _, inputs: seen.append(inputs[0].flatten().int().tolist()))
    training = Training(batch_size=batch_size, learning_rate=1e-3)
    Trainer(model, numbered(num_samples), training, seed=7, device=device).local_sgd(local_steps)
    return seen


def test_training_changes_parameters_only():
    mine = share(DATA, 0, 1, seed=1)
    trainer, model = trainer_of(Training(), mine=mine)
    kept = [tensor.clone() for tensor in (mine.train.x, mine.train.y, mine.test.x, mine.test.y)]
    x, before = model.x, model.x.clone()
    generator = torch.get_rng_state()
    trainer.local_sgd(3)
    assert model.x is x
    assert not torch.equal(x, before)
    assert torch.equal(x, torch.cat([p.reshape(-1) for p in model.module.parameters()]))
    assert all(map(torch.equal, kept, (mine.train.x, mine.train.y, mine.test.x, mine.test.y)))
    assert torch.equal(generator, torch.get_rng_state())


class Drawn(node.workloads.tasks.Classification):
    """A task that draws batches of 6 samples, after 30 forward passes."""

    def batches(self, model, data, generator):
        self.forward_samples = 30
        while True:
            yield Samples(data.x[:6], data.y[:6])


def test_drawn_batches_cost_samples():
    model = build(MLP, (DATA.num_features,), DATA.num_classes, seed=1)
    trainer = Trainer(model, share(DATA, 0, 1, seed=1), Training(), Drawn(), seed=1, device=0)
    assert trainer.local_sgd(2).samples == 2 * 6 + 30 / 3


def test_clipped_gradient_and_schedule():
    """The first of 2 steps of warm-up moves by half the learning rate times the largest norm."""
    trainer, model = trainer_of(Training(learning_rate=0.2, warmup_steps=2, clip_norm=0.01))
    before = model.x.clone()
    trainer.local_sgd(1)
    assert (model.x - before).norm().item() == pytest.approx(0.1 * 0.01, rel=1e-3)


def test_sgd_against_numpy():
    """Softmax regression: the gradient of the weights is (softmax(logits) - onehot(y))^T x / batch."""
    rng = np.random.default_rng(2)
    x, y = rng.standard_normal((6, 3), dtype=np.float32), np.arange(6) % 2
    mine = share_of(*(torch.from_numpy(array) for array in (x, y, x, y)))
    model = build(Model(kind="mlp", hidden=()), (3,), 2, seed=1)
    weight, bias = (p.detach().numpy().astype(np.float64) for p in model.module.parameters())
    training = Training(batch_size=6, learning_rate=0.5, weight_decay=0.1)
    loss = Trainer(model, mine, training, seed=1, device=0).local_sgd(1).loss
    logits = x @ weight.T + bias
    softmax = np.exp(logits) / np.exp(logits).sum(axis=1, keepdims=True)
    error = (softmax - np.eye(2)[y]) / 6
    moved = [p.detach().numpy() for p in model.module.parameters()]
    np.testing.assert_allclose(moved[0], weight - 0.5 * (error.T @ x + 0.1 * weight), atol=1e-6)
    np.testing.assert_allclose(moved[1], bias - 0.5 * (error.sum(axis=0) + 0.1 * bias), atol=1e-6)
    assert loss == pytest.approx(-np.log(softmax[np.arange(6), y]).mean(), rel=1e-6)


def test_adamw_against_numpy():
    """Three steps, with the moments that the device keeps.

    x shrinks by lr * decay * x and moves by lr * mhat / (sqrt(vhat) + 1e-8) (Loshchilov, Hutter, ICLR 2019).
    """
    rng = np.random.default_rng(3)
    x, y = rng.standard_normal((6, 3), dtype=np.float32), np.arange(6) % 2
    mine = share_of(*(torch.from_numpy(array) for array in (x, y, x, y)))
    model = build(Model(kind="mlp", hidden=()), (3,), 2, seed=1)
    lr, decay, (beta_1, beta_2) = 0.01, 0.1, (0.8, 0.95)
    training = Training(
        batch_size=6,
        optimiser="adamw",
        learning_rate=lr,
        weight_decay=decay,
        adamw_betas=(beta_1, beta_2),
    )
    trainer = Trainer(model, mine, training, seed=1, device=0)
    weight, bias = (p.detach().numpy().astype(np.float64) for p in model.module.parameters())
    theta, m, v = np.concatenate((weight.ravel(), bias)), np.zeros(8), np.zeros(8)
    for step in (1, 2, 3):
        trainer.local_sgd(1)
        logits = x @ theta[:6].reshape(2, 3).T + theta[6:]
        softmax = np.exp(logits) / np.exp(logits).sum(axis=1, keepdims=True)
        error = (softmax - np.eye(2)[y]) / 6
        gradient = np.concatenate(((error.T @ x).ravel(), error.sum(axis=0)))
        m = beta_1 * m + (1 - beta_1) * gradient
        v = beta_2 * v + (1 - beta_2) * gradient**2
        mhat, vhat = m / (1 - beta_1**step), v / (1 - beta_2**step)
        theta = theta - lr * decay * theta - lr * mhat / (np.sqrt(vhat) + 1e-8)
        np.testing.assert_allclose(model.x.numpy(), theta, atol=2e-6)


def test_adamw_moments_survive_mixing():
    training = Training(optimiser="adamw", learning_rate=0.01)
    trainer, model = trainer_of(training)
    trainer.local_sgd(1)
    states = [dict(state) for state in trainer.state_dict()["optimiser"]["state"].values()]
    kept = [(state["exp_avg"].clone(), state["exp_avg_sq"].clone()) for state in states]
    model.x.mul_(0.5)
    for state, moments in zip(trainer.state_dict()["optimiser"]["state"].values(), kept, strict=True):
        assert torch.equal(state["exp_avg"], moments[0])
        assert torch.equal(state["exp_avg_sq"], moments[1])
        assert state["exp_avg"].any()
    trainer.local_sgd(1)
    assert {int(state["step"]) for state in trainer.state_dict()["optimiser"]["state"].values()} == {2}


def test_loss_is_mean_over_local_steps():
    one, _ = trainer_of(Training())
    three, _ = trainer_of(Training())
    assert three.local_sgd(3).loss == pytest.approx(np.mean([one.local_sgd(1).loss for _ in range(3)]))
    many, _ = trainer_of(Training())
    assert many.local_sgd(30).loss > many.local_sgd(30).loss > 0


@pytest.mark.parametrize(("num_samples", "batch_size", "samples"), [(20, 4, 12), (5, 32, 15), (20, 20, 60)])
def test_number_of_processed_samples(num_samples, batch_size, samples):
    """Three local steps; the modelled processor is charged for them."""
    model = build(Model(kind="mlp", hidden=()), (1,), 2, seed=1)
    training = Training(batch_size=batch_size)
    assert Trainer(model, numbered(num_samples), training, seed=7, device=0).local_sgd(3).samples == samples


def test_processor_time_of_thread(monkeypatch):
    """Other devices may compute in other threads of the process."""
    readings = iter([10.0, 10.75])
    monkeypatch.setattr(node.host.turns, "thread_time", lambda: next(readings))
    trainer, _ = trainer_of(Training())
    assert trainer.local_sgd(2).processor_s == 0.75
    monkeypatch.undo()
    assert node.host.turns.thread_time is time.thread_time
    assert trainer_of(Training())[0].local_sgd(2).processor_s > 0


def test_training_is_reproducible():
    training = Training()
    moved = {}
    for name, seed, device in [("first", 1, 0), ("again", 1, 0), ("seed", 2, 0), ("device", 1, 1)]:
        trainer, model = trainer_of(training, seed=seed, device=device)
        trainer.local_sgd(2)
        moved[name] = model.x
    assert torch.equal(moved["first"], moved["again"])
    assert not torch.equal(moved["first"], moved["seed"])
    assert not torch.equal(moved["first"], moved["device"])


def test_batches_are_shuffled_in_each_epoch():
    seen = batches_seen(num_samples=10, batch_size=3, local_steps=6)
    assert [len(batch) for batch in seen] == [3] * 6  # the incomplete batch is omitted
    epochs = [[number for batch in part for number in batch] for part in (seen[:3], seen[3:])]
    assert all(len(set(epoch)) == 9 for epoch in epochs)
    assert epochs[0] != epochs[1]
    assert seen == batches_seen(num_samples=10, batch_size=3, local_steps=6)
    assert seen != batches_seen(num_samples=10, batch_size=3, local_steps=6, device=1)


def test_epoch_continues_over_rounds():
    model, seen = build(Model(kind="mlp", hidden=()), (1,), 2, seed=1), []
    model.module.register_forward_pre_hook(lambda _, inputs: seen.extend(inputs[0].flatten().int().tolist()))
    trainer = Trainer(model, numbered(12), Training(batch_size=4), seed=7, device=0)
    for _ in range(3):
        trainer.local_sgd(1)
    assert sorted(seen) == list(range(12))


def test_fewer_samples_than_a_batch():
    seen = batches_seen(num_samples=5, batch_size=32, local_steps=3)
    assert [sorted(batch) for batch in seen] == [list(range(5))] * 3


def test_training_without_local_steps():
    trainer, model = trainer_of(Training())
    before = model.x.clone()
    trained = trainer.local_sgd(0)
    assert (trained.loss, trained.samples) == (None, 0)
    assert torch.equal(model.x, before)


@pytest.mark.parametrize("batch", [7, 100, 1024])
def test_evaluation_against_numpy(batch, monkeypatch):
    """100 test samples: several batches with a remainder, exactly one, and a part of one."""
    monkeypatch.setattr(node.learning.task, "EVALUATION_BATCH", batch)
    monkeypatch.setattr("node.learning.model.evaluation_size.MAX_VALUES", 0)
    trainer, model = trainer_of(Training())
    trainer.local_sgd(5)
    before = model.x.clone()
    evaluation = trainer.evaluate()
    mine = share(DATA, 0, 1, seed=1)
    with torch.no_grad():
        logits = model.module(mine.test.x).numpy().astype(np.float64)
    y = mine.test.y.numpy()
    assert len(y) == 100
    accuracy = np.mean(logits.argmax(axis=1) == y)
    assert 0 < accuracy < 1
    assert evaluation["accuracy"] == accuracy
    log_softmax = logits - np.log(np.exp(logits).sum(axis=1, keepdims=True))
    assert evaluation["test_loss"] == pytest.approx(-log_softmax[np.arange(100), y].mean(), rel=1e-5)
    assert torch.equal(model.x, before)


def test_evaluation_leaves_no_gradients():
    trainer, model = trainer_of(Training(local_steps=0))
    trainer.evaluate()
    assert all(p.grad is None for p in model.module.parameters())


def test_custom_module_with_momentum():
    """The device keeps its momentum: with a constant gradient the second step is the longer one."""
    x = torch.zeros(2)
    module = nn.Linear(1, 2, bias=False)
    module.weight = nn.Parameter(x.view(2, 1))
    mine = share_of(*(torch.tensor(values) for values in ([[1e-3]], [0], [[1e-3]], [0])))
    training = Training(momentum=0.9, learning_rate=0.1)
    trainer = Trainer(FlatModel(module, x), mine, training, seed=1, device=0)
    trainer.local_sgd(1)
    first = x.clone()
    trainer.local_sgd(1)
    torch.testing.assert_close(x - first, 1.9 * first, rtol=1e-3, atol=0)


@pytest.mark.parametrize("momentum", [0.0, 0.9])
def test_normalised_updates(momentum):
    """On a constant gradient g each device moves by -lr ||a(tbar)||_1 g, for any tau of its own."""
    moved = {}
    for tau, mean in [(1, 4.0), (4, 4.0), (10, 4.0), (10, 0.0), (0, 4.0)]:
        x = torch.zeros(2)
        module = nn.Linear(1, 2, bias=False)
        module.weight = nn.Parameter(x.view(2, 1))
        mine = share_of(*(torch.tensor(values) for values in ([[1e-3]], [0], [[1e-3]], [0])))
        training = Training(local_steps="adaptive", momentum=momentum, learning_rate=0.1)
        trainer = Trainer(FlatModel(module, x), mine, training, seed=1, device=0)
        for _ in range(2):  # the second round must not inherit the first one's momentum
            before = x.clone()
            trainer.local_sgd(tau, mean)
        moved[tau, mean] = float((x - before)[0])
    steps = np.array([sum(momentum**k for k in range(t)) for t in range(1, 11)])  # a step's displacement
    g = moved[4, 4.0] / steps[:4].sum()
    assert moved[1, 4.0] == pytest.approx(moved[4, 4.0], rel=1e-3)
    assert moved[10, 4.0] == pytest.approx(moved[4, 4.0], rel=1e-3)
    if not momentum:
        assert moved[10, 0.0] == pytest.approx(10 * g, rel=1e-3)  # the mean is unknown: no normalisation
    assert moved[0, 4.0] == 0


def test_plain_averaging_keeps_local_steps():
    plain = Training(local_steps="adaptive", averaging="plain")
    (trainer, model), (other, fixed) = trainer_of(plain), trainer_of(Training())
    trainer.local_sgd(3, 7.0)
    other.local_sgd(3)  # with fixed steps, the planner gives no mean
    assert torch.equal(model.x, fixed.x)


PARTS = """
import torch
from torch import nn
import hearsay

class Partial(nn.Module):
    def __init__(self):
        super().__init__()
        self.words, self.out = nn.Embedding(9, 4, sparse=True), nn.LazyLinear(3)
        self.unused, self.frozen = nn.Linear(2, 2), nn.Linear(4, 4).requires_grad_(False)
        self.register_buffer("factor", torch.ones(4))

    def forward(self, x): return self.out(self.frozen(self.words(x).mean(1)) * self.factor)

def data():
    return hearsay.Dataset(torch.rand(50, 2), torch.randint(2, (50,)))
"""


@pytest.fixture
def partial(tmp_path):
    """Return a model with sparse gradients, an unused and a frozen layer, and a buffer; and its trainer."""
    (tmp_path / "parts.py").write_text(PARTS)
    x, y = torch.arange(60).reshape(20, 3) % 9, torch.arange(20) % 3
    own = Model(kind=f"{tmp_path / 'parts.py'}:Partial")
    model = build(own, (3,), 3, seed=1, sample_dtype=torch.int64)
    return model, Trainer(model, share_of(x, y, x, y), Training(learning_rate=0.1), seed=1, device=0)


def test_bias_reaches_all_parameters_but_frozen_ones(partial):
    model, trainer = partial
    before = model.x.clone()
    trainer.local_sgd(2, bias=torch.full_like(before, 5.0))
    moved = model.named_parts(model.x - before)
    assert torch.allclose(moved["unused.weight"], torch.tensor(-1.0))
    assert model.module.frozen.weight.grad is None
    assert moved["words.weight"].max() < -0.5


def test_calibration_with_frozen_parameters(partial):
    model, trainer = partial
    before = model.x.clone()
    assert trainer.calibrate(0).calibration.secant > 0
    assert torch.equal(model.x, before)


def test_replaced_parameters_are_sent(partial, monkeypatch):
    """`p.data = ...` in a user's task or optimiser must not part the model from the vector that is sent."""
    model, trainer = partial

    def clip(_task, module):
        for p in module.parameters():
            p.data = p.data.clamp(-0.01, 0.01)

    monkeypatch.setattr(node.workloads.tasks.Classification, "after_step", clip)
    trainer.local_sgd(2)
    assert 0 < model.x.abs().max() <= 0.01
    model.x.zero_()
    assert not any(p.count_nonzero() for p in model.module.parameters() if p.requires_grad)


def test_buffers_move_with_the_model(partial):
    model, _ = partial
    assert model.on(torch.device("meta")).module.factor.is_meta


def test_data_drawn_by_torch_repeat(partial, tmp_path):
    own = Data(kind=f"{tmp_path / 'parts.py'}:data")
    one, _, other = load(own, 1), torch.rand(1), load(own, 1)
    np.testing.assert_array_equal(one.train_x, other.train_x)
    assert not np.array_equal(one.train_x, load(own, 2).train_x)
