"""DP-SGD: accounting, sampling, clipping and noise, and what is refused."""

import copy
import sys
from math import exp, sqrt
from time import perf_counter
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from scipy.optimize import brentq
from scipy.special import ndtri
from scipy.stats import binom, kstest, norm
from torch import nn
from torch.nn.functional import cross_entropy
from torch.nn.utils import parameters_to_vector

from coordinator.results.summary.validity import spent_budgets
from hearsay.planning.plan import make_plan
from node.commands.describe import describe
from node.control.run_files import SharedRunFolder
from node.learning.global_state.seeded import seeded
from node.learning.model.flat_model import flatten
from node.learning.privacy.accountant import ORDERS, Accountant, sampling_rate, with_noise
from node.learning.privacy.library import opacus
from node.learning.privacy.sample_gradients import SampleGradients
from node.learning.privacy.steps import PrivateBatch, PrivateSteps, private_steps
from node.learning.source import InMemory
from node.learning.supervised import Classification
from node.learning.task import Samples
from node.learning.training import Trainer
from node.records.privacy_ledger import PrivacyLedger
from node.workloads.privacy_trial import try_privacy
from protocol.data.schema import SampleForm
from protocol.errors import BadInput, RunError
from protocol.experiment.files.resolve import parse
from protocol.experiment.horizon import prevents_extension
from protocol.experiment.sections.learning import Model, Training
from protocol.experiment.sections.privacy import Privacy
from protocol.host.storage.run_files import privacy_file
from protocol.radio.hardware import fleet
from protocol.stored.privacy_spent import PrivacySpent, read_privacy_spent
from protocol.wire.frame import FLAG_VOID, Kind
from tests.support.data import share_of
from tests.support.rehearsal import experiment_of, rehearse, with_settings

N = 40
X = torch.randn(N, 6, generator=torch.Generator().manual_seed(0))
Y = torch.arange(N) % 3
SAMPLES, TASK = InMemory(X, Y), Classification()
ON = {"noise_multiplier": 1.0, "secret": False}
OUTSIDE = []


def network(*layers):
    with seeded(1):
        return nn.Sequential(nn.Linear(6, 4), *(make() for make in layers), nn.Tanh(), nn.Linear(4, 3))


def steps_of(module, rate, *, device=0, round_=0, **settings):
    steps = PrivateSteps(module, Privacy(**ON | settings), rate, N, seed=1, device=device)
    steps.begin_round(round_)
    return steps


def test_value_of_opacus():
    """From its own tests of the Rényi accountant."""
    assert Accountant(Privacy(noise_multiplier=1.5), 0.04).epsilon(2250) == pytest.approx(7.32911117)


@pytest.mark.parametrize(("steps", "noise", "known"), [(100, 40, 0.926), (1, 1, 4.377), (100, 10, 4.377)])
def test_full_batches_against_the_closed_form(steps, noise, known):
    """They are one Gaussian mechanism; Rényi accounting is an upper bound, about 9 % above it."""
    mu = sqrt(steps) / noise
    exact = brentq(lambda e: norm.cdf(-e / mu + mu / 2) - exp(e) * norm.cdf(-e / mu - mu / 2) - 1e-5, 0, 20)
    assert exact == pytest.approx(known, abs=1e-3)
    assert exact < Accountant(Privacy(noise_multiplier=noise), 1.0).epsilon(steps) < 1.1 * exact


def test_sampling_rate():
    assert [sampling_rate(Training(batch_size=32), size) for size in (8, 128)] == [1, 1 / 4]
    assert sampling_rate(Training(batch_size=32, local_epochs=2), 65) == 1 / 3


def test_batches_are_poisson_samples():
    """Bounds are five standard deviations."""
    steps, numbered, draws = steps_of(network(), 0.05), InMemory(X, torch.arange(N)), 4000
    chosen = np.zeros((draws, N))
    for row in chosen:
        for part in steps.draw(TASK, numbered).parts:
            row[part.y] = 1
    assert np.abs(chosen.mean(0) - 0.05).max() < 5 * sqrt(0.05 * 0.95 / draws)
    sizes = np.bincount(chosen.sum(1).astype(int))[:5] / draws
    np.testing.assert_allclose(sizes, binom.pmf(range(5), N, 0.05), atol=5 * sqrt(0.2 / draws))


@pytest.mark.parametrize("secret", [False, True])
@pytest.mark.parametrize("parts", [[], [Samples(torch.zeros(1, 100), Y[:1])]], ids=["empty", "one sample"])
def test_noise(parts, secret):
    """Inputs of zero give the weights no gradient. A right noise fails once in a billion runs."""
    layer, batch = nn.Linear(100, 200, bias=False), PrivateBatch(parts)
    with seeded(0):
        steps_of(layer, 0.25, noise_multiplier=3.0, clip_norm=0.5, secret=secret).set_gradients(TASK, batch)
    assert kstest(layer.weight.grad.flatten(), norm(scale=3.0 * 0.5 / (0.25 * N)).cdf).pvalue > 1e-9


def test_noise_repeats_only_with_seed_device_and_round():
    def noise(**settings):
        layer = nn.Linear(2, 2)
        with seeded(0):
            steps_of(layer, 0.5, **settings).set_gradients(TASK, PrivateBatch([]))
        return tuple(layer.weight.grad.flatten().tolist())

    assert noise() == noise()
    assert len({noise(), noise(device=1), noise(round_=1), noise(secret=True), noise(secret=True)}) == 5


def test_plain_loop_of_opacus(monkeypatch):
    """It gets the same batches and the same noise; some are empty, and some gradients are not clipped."""
    module, batches, noises = network(lambda: nn.LayerNorm(4)), [], []
    twin, model = copy.deepcopy(module), flatten(module, Model())
    steps = steps_of(module, 0.05, noise_multiplier=0.5, clip_norm=2.0)
    draw = steps.draw
    monkeypatch.setattr(steps, "draw", lambda *args: batches.append(draw(*args)) or batches[-1])
    monkeypatch.setattr("torch.erfinv", lambda x: noises.append(ndtri((x.numpy() + 1) / 2)) or x.erfinv())
    training = Training(batch_size=2, learning_rate=0.05, momentum=0.5)
    trained = Trainer(model, share_of(X, Y, X, Y), training, seed=1, device=0, private=steps).local_sgd(20)
    assert PrivateBatch([]) in batches
    assert (trained.local_steps, trained.samples) == (20, 40)

    sizes = [p.numel() for p in twin.parameters()]
    pieces = (piece for noise in noises for piece in torch.from_numpy(noise).split(sizes))

    def same_noise(std, reference, **_):
        return std * next(pieces).float().view_as(reference)

    monkeypatch.setattr(opacus("optimizers.optimizer"), "_generate_noise", same_noise)
    wrapped, sgd = opacus("grad_sample").GradSampleModule(twin), torch.optim.SGD(twin.parameters(), 0.05, 0.5)
    optimiser = opacus("optimizers").DPOptimizer(
        sgd, noise_multiplier=0.5, max_grad_norm=2.0, expected_batch_size=2
    )
    for x, y in (batch.parts[0] if batch.parts else (X[:0], Y[:0]) for batch in batches):
        optimiser.zero_grad()
        cross_entropy(wrapped(x), y).backward()
        optimiser.step()
    torch.testing.assert_close(model.x, parameters_to_vector(twin.parameters()), atol=1e-5, rtol=0)


def test_one_sample_moves_the_sum_by_the_largest_norm():
    def noisy_sum(batch):
        module = network()
        steps_of(module, 1 / N, clip_norm=0.3).set_gradients(TASK, PrivateBatch([batch]))
        return parameters_to_vector(p.grad for p in module.parameters())

    difference = noisy_sum(Samples(X[:9], Y[:9])) - noisy_sum(Samples(X[:8], Y[:8]))
    assert difference.norm().item() == pytest.approx(0.3, rel=1e-4)


class Tied(nn.Module):
    """Uses the weight of its embedding in its head, too."""

    def __init__(self):
        super().__init__()
        self.embedding, self.head = nn.Embedding(3, 4), nn.Linear(4, 3)
        self.head.weight = self.embedding.weight

    def forward(self, x):
        return self.head(self.embedding(x.argsort(1) % 3).cumsum(1).mean(1))


def reused():
    layer = nn.Linear(4, 4)
    return network(lambda: layer, nn.Tanh, lambda: layer)


def with_shared_weight():
    module = network(lambda: nn.Linear(4, 4), nn.Tanh, lambda: nn.Linear(4, 4))
    module[3].weight = module[1].weight
    return module


def partly_frozen():
    module = network(lambda: nn.Linear(4, 4, bias=False))
    module[0].weight.requires_grad = module[-1].bias.requires_grad = False
    return module


def on_sequences():
    return network(lambda: nn.Unflatten(1, (2, 2)), lambda: nn.Linear(2, 2), nn.Flatten)


@pytest.mark.parametrize("clip_norm", [0.01, 1.5, 100])
@pytest.mark.parametrize("create", [network, reused, with_shared_weight, Tied, partly_frozen, on_sequences])
def test_clipped_sums_against_autograd(create, clip_norm):
    with seeded(0):
        module = create()
    trained = [p for p in module.parameters() if p.requires_grad]
    losses = cross_entropy(module(X), Y, reduction="none")
    each = [parameters_to_vector(torch.autograd.grad(loss, trained, retain_graph=True)) for loss in losses]
    expected = sum(one * min(1, clip_norm / one.norm()) for one in each)
    gradients = SampleGradients(module, clip_norm)
    for _ in range(2):
        sums = gradients.clipped_sums(TASK, Samples(X, Y))[1]
        torch.testing.assert_close(parameters_to_vector(sums), expected, rtol=1e-4, atol=1e-5 * clip_norm)
    whole = torch.cat([one.flatten(1) for one in gradients.compute(TASK, Samples(X, Y))[1]], 1)
    torch.testing.assert_close(whole, torch.stack(each))


@pytest.mark.parametrize("slope", [1e-30, 1e-23, 1, 1e30, float("inf")])
@pytest.mark.parametrize("value", [0, 1e-30, 1e-23, 1e19, 3e38, float("inf"), float("nan")])
def test_extreme_factors_stay_within_the_largest_norm(value, slope):
    """The gradient of the weights is the value of the inputs times the slope of the loss."""
    task = SimpleNamespace(loss=lambda model, batch: (model(batch.x) * batch.y[:, None]).sum(1).mean())
    x, y = X[:4].clone(), torch.ones(4)
    x[3], y[3] = value, slope
    gradients = SampleGradients(nn.Linear(6, 3, bias=False), 1e-5)
    [whole], [others] = (gradients.clipped_sums(task, Samples(x[:n], y[:n]))[1] for n in (4, 3))
    assert (whole - others).norm() <= 1.0001e-5


def test_layer_with_several_rows_of_a_sample():
    """The trial may have seen only samples of length 1."""
    module = nn.Sequential(nn.Flatten(0, 1), nn.Linear(6, 3), nn.Unflatten(0, (1, -1)), nn.Flatten())
    with pytest.raises(BadInput, match="a layer gets 40 rows for 1 samples"):
        steps_of(module, 0.1).set_gradients(TASK, PrivateBatch([Samples(X[None], Y[:1])]))


def ledger_in(folder, rate=0.1, **settings):
    return PrivacyLedger(Privacy(**ON | settings), steps_of(network(), rate), SharedRunFolder(folder), 3)


def epsilon_of_opacus(*history):
    """Return epsilon of phases, each (noise multiplier, sampling rate, steps)."""
    accountant = opacus("accountants").RDPAccountant()
    accountant.history = list(history)
    return accountant.get_epsilon(1e-5, [order for order in ORDERS if 2 <= order < 12])  # the others are slow


def test_each_step_has_its_own_rate_and_noise(tmp_path):
    history = [(1.0, 0.1, 20), (1.0, 1.0, 1), (2.0, 1.0, 2), (2.0, 1.0, 1)]
    for k, (noise, rate, steps) in enumerate(history):
        assert ledger_in(tmp_path, rate, noise_multiplier=noise).spend(k, steps) == steps
        spent = read_privacy_spent(tmp_path / privacy_file(3))
        assert spent.epsilon == pytest.approx(epsilon_of_opacus(*history[: k + 1]))
    assert [phase.steps for phase in spent.phases] == [20, 1, 3]
    granted = ledger_in(tmp_path, max_epsilon=9).spend(4, 1000)
    within, beyond = (epsilon_of_opacus(*history, (1.0, 0.1, n)) for n in (granted, granted + 1))
    assert within <= 9 < beyond


@pytest.mark.parametrize("earlier", [(1.0, 0.1, 20), (1.0, 0.02, 20), (0.8, 1.0, 2)])
def test_record_without_its_sampling_rate(tmp_path, earlier):
    """Release 0.3 stored only steps and epsilon."""
    file = tmp_path / privacy_file(3)
    file.write_text(
        PrivacySpent(steps=earlier[2], epsilon=epsilon_of_opacus(earlier)).model_dump_json(exclude={"phases"})
    )
    ledger_in(tmp_path).spend(4, 5)
    spent, true = read_privacy_spent(file), epsilon_of_opacus(earlier, (1.0, 0.1, 5))
    assert spent.steps == earlier[2] + 5
    assert true * (1 - 1e-9) <= spent.epsilon <= true * 1.001


def test_budget_holds_across_processes(tmp_path):
    """One may take the place of another that still lives."""
    accountant, (old, new) = (
        Accountant(Privacy(**ON), 0.1),
        (ledger_in(tmp_path, max_epsilon=4) for _ in "ab"),
    )
    granted = [ledger.spend(k, 5) for k, ledger in enumerate((old, new, old, new, old))]
    spent = read_privacy_spent(tmp_path / privacy_file(3))
    assert granted[0] == 5
    assert granted[-1] == 0
    assert spent.steps == sum(granted)
    [warning] = spent_budgets([spent, read_privacy_spent(tmp_path / "none")], experiment_of())
    assert f"1 of 2 devices, the first in round {1 + [n < 5 for n in granted].index(True)} of 6" in warning
    assert spent.epsilon == accountant.epsilon(spent.steps) <= 4 < accountant.epsilon(spent.steps + 1)


def test_no_step_without_a_record(tmp_path):
    with pytest.raises(RunError, match="cannot be written"):
        ledger_in(tmp_path / "deleted").spend(0, 1)
    (tmp_path / privacy_file(3)).write_text("{")
    with pytest.raises(BadInput, match="privacy that was spent is unknown"):
        ledger_in(tmp_path).spend(0, 1)


def test_rounds_within_a_budget():
    settings = {"training": {"batch_size": 4}, "privacy": ON | {"max_epsilon": 2.8, "secret": True}}
    experiment = experiment_of(**settings)
    assert experiment.correction == "none"
    run = rehearse(experiment)
    planned = describe(experiment).private_steps
    for device, reports in run.reports.items():
        assert 0 < sum(report.local_steps for report in reports) == planned[device] < 2 * len(reports)
        assert {report.loss for report in reports} == {None}
        for report in reports:  # the size of a batch does not show
            assert report.cost.compute_j == pytest.approx(
                report.local_steps * fleet(experiment)[device].local_step_j
            )


@pytest.mark.parametrize(
    ("training", "rate", "num_steps"),
    [
        ({"batch_size": 4, "local_steps": 3}, 0.1, 30),
        ({"batch_size": 512, "local_steps": 2}, 1.0, 20),
        ({"batch_size": 3, "local_epochs": 2}, 1 / 14, 280),
    ],
)
def test_the_noise_is_the_least_that_keeps_epsilon(training, rate, num_steps):
    experiment = parse({"rounds": 10, "training": training, "privacy": {"epsilon": 3}}, source="")
    steps = private_steps(experiment, network(), N, 0)
    noise = steps.privacy.noise_multiplier
    assert (
        epsilon_of_opacus((noise, rate, num_steps)) <= 3 < epsilon_of_opacus((0.99 * noise, rate, num_steps))
    )
    steps.begin_round(0)
    drawn = []
    for _ in range(50):
        steps.set_gradients(TASK, PrivateBatch([]))
        drawn += [p.grad.flatten() for p in steps._gradients.parameters]
    # 2,150 values estimate a standard deviation to 1.5 %.
    assert float(torch.cat(drawn).std()) == pytest.approx(noise / (rate * N), rel=0.06)


def test_a_run_spends_its_epsilon_as_planned():
    experiment = experiment_of(training={"batch_size": 4}, privacy={"epsilon": 2})
    described = describe(experiment)
    assert 1.98 < described.epsilon <= 2
    for device, reports in rehearse(experiment).reports.items():
        assert sum(one.local_steps for one in reports) == described.private_steps[device] == 2 * len(reports)
    assert prevents_extension(experiment) == "privacy.epsilon = 2"


RESTS = {
    "sampled": ("method=fedavg", "aggregation.participation=0.25"),
    "base station": ("method=fedavg", "aggregation.participation=0.34", "aggregation.server_trains=false"),
    "clusters": ("method=fedavg", "aggregation.participation=0.5", "aggregation.clusters=2"),
    "asleep": ("graph.sleep_share=0.7",),
}


def resting(rest, *settings):
    """Return the plan of four devices that rest in most rounds, and the rounds in which each has trained."""
    experiment = with_settings("devices=4", "rounds=8", "training.batch_size=4", *RESTS[rest], *settings)
    reports = rehearse(experiment).reports
    steps = [[one.local_steps for one in reports[device]] for device in range(4)]
    return make_plan(experiment, describer=describe), describe(experiment), steps


@pytest.mark.parametrize("rest", RESTS)
def test_the_plan_counts_the_rounds_of_training(rest):
    plan, described, steps = resting(rest, "privacy.epsilon=2")
    assert described.private_steps == tuple(map(sum, steps))
    assert 1.98 < plan.epsilon <= 2
    assert not any("ends the training" in line for line in plan.warnings)


def private_devices(*settings):
    """Return an experiment of four devices with an epsilon of 2, and the private steps of each."""
    experiment = with_settings(
        "devices=4", "rounds=8", "training.batch_size=4", "privacy.epsilon=2", *settings
    )
    return experiment, [private_steps(experiment, network(), N, device) for device in range(4)]


def epsilon_after(private, num_steps):
    return epsilon_of_opacus((private.privacy.noise_multiplier, private.rate, num_steps))


@pytest.mark.parametrize("rest", RESTS)
def test_a_device_spends_epsilon_in_its_own_rounds(rest):
    experiment, devices = private_devices(*RESTS[rest])
    reports = rehearse(experiment).reports
    taken = [sum(one.local_steps for one in reports[device]) for device in range(4)]
    assert 0 < max(taken) < 8 * experiment.training.local_steps
    for private, num_steps in zip(devices, taken, strict=True):
        if num_steps:
            assert 1.9 < epsilon_after(private, num_steps) <= 2


@pytest.mark.parametrize(
    "settings",
    [(*RESTS["sampled"], "privacy.noise_for=all_rounds"), ("method=fedbuff",)],
    ids=["asked for", "not fixed by the seed"],
)
def test_the_noise_can_be_that_for_all_rounds(settings):
    experiment, devices = private_devices(*settings)
    num_steps = 8 * experiment.training.local_steps
    for private in devices:
        assert 1.9 < epsilon_after(private, num_steps) <= 2


def test_rounds_beyond_its_own_never_exceed_epsilon(tmp_path):
    """A sampled client is asked to train in every round, and then again in a longer run."""
    for rounds in (8, 16):
        _, [private, *_] = private_devices(*RESTS["sampled"], f"rounds={rounds}")
        ledger = PrivacyLedger(private.privacy, private, SharedRunFolder(tmp_path), 0)
        assert [ledger.spend(round_, 2) for round_ in range(rounds)][-1] == 0
    spent = read_privacy_spent(tmp_path / privacy_file(0))
    history = [(one.noise_multiplier, one.sampling_rate, one.steps) for one in spent.phases]
    assert 1.96 < epsilon_of_opacus(*history) <= 2


def test_the_plan_knows_when_the_budget_of_a_sampled_client_ends():
    *_, unlimited = resting("sampled", "privacy.noise_multiplier=1")
    plan, _, steps = resting("sampled", "privacy.noise_multiplier=1", "privacy.max_epsilon=2.8")
    first = np.flatnonzero((np.array(steps) < unlimited).any(axis=0))[0]
    assert any(f"first device in round {first + 1} of 8" in line for line in plan.warnings)


def test_repeated_steps_never_exceed_epsilon(tmp_path):
    """A second process starts again from round 1, and a third one has more rounds and so more noise."""

    def spend(rounds, first, last):
        settings = {"rounds": rounds, "training": {"batch_size": 4}, "privacy": {"epsilon": 3}}
        steps = private_steps(parse(settings, source=""), network(), N, 3)
        ledger = PrivacyLedger(steps.privacy, steps, SharedRunFolder(tmp_path), 3)
        return [ledger.spend(round_, 5) for round_ in range(first, last)]

    *whole, last = spend(4, 0, 2) + spend(4, 1, 4)
    assert whole == [5] * 4
    assert last < 5
    assert spend(8, 4, 8) == [0] * 4
    spent = read_privacy_spent(tmp_path / privacy_file(3))
    history = [(one.noise_multiplier, one.sampling_rate, one.steps) for one in spent.phases]
    assert 2.97 < spent.epsilon == pytest.approx(epsilon_of_opacus(*history))
    assert spent.epsilon <= 3
    [warning] = spent_budgets([spent], experiment_of(privacy={"epsilon": 3}))
    assert warning.startswith("privacy.epsilon = 3 ended the training of 1 of 1 devices")


@pytest.mark.parametrize(
    ("settings", "named"),
    [
        ({"training": {"local_wall_s": 1.0}}, "training.local_wall_s"),
        ({"validation": {"fraction": 0.2, "verdict": True}}, "validation.fraction"),
        ({"aggregation": {"overlap_steps": 1}}, "aggregation.overlap_steps"),
        ({"privacy": {"epsilon": 3, "noise_multiplier": 1}}, "set one of them to 0"),
        ({"privacy": {"epsilon": 1e-4}}, "no noise reaches it"),
    ],
)
def test_what_an_epsilon_cannot_cover_is_refused(settings, named):
    with pytest.raises(BadInput, match=f"(?s)(?=.*privacy.epsilon = ).*{named}"):
        with_noise(parse({"privacy": {"epsilon": 3}} | settings, source=""), 0, 5)


def test_client_without_budget_sends_no_update():
    """Its zeros would shorten the step of the server."""
    privacy = ON | {"max_epsilon": 2.8}
    experiment = experiment_of(training={"batch_size": 4}, privacy=privacy, aggregation={"kind": "server"})
    run = rehearse(experiment)
    idle = [report.local_steps == 0 for report in run.reports[1]]
    assert 0 < sum(idle) < len(idle)
    assert [bool(h.flags & FLAG_VOID) for _, h, _ in run.said[1] if h.kind is Kind.PARAMETERS] == idle


class Centred(nn.Module):
    """Mixes samples, but only in training."""

    def forward(self, x):
        return x - x.mean(0) * self.training


class Peak(nn.Module):
    """Keeps the largest input."""

    def __init__(self):
        super().__init__()
        self.register_buffer("peak", torch.zeros(()))

    def forward(self, x):
        self.peak.copy_(x.detach().max())
        return x


class Hooked(nn.Module):
    """Passes its inputs and itself to a function."""

    def __init__(self, function, **attributes):
        super().__init__()
        self.function, self.linear = function, nn.Linear(4, 4)
        vars(self).update(attributes)

    def forward(self, x):
        changed = self.function(self, x)
        return self.linear(x if changed is None else changed)


def hooked(function, **attributes):
    return lambda: Hooked(function, **copy.deepcopy(attributes))


def initialise_once(layer, x):
    if not layer.is_ready:
        layer.is_ready, layer.linear.bias.data = True, -x.detach().mean(0)


def delayed(layer, x):
    """Keep a state where no attribute shows it."""
    before, OUTSIDE[:] = sum(OUTSIDE), [x.detach().mean()]
    return x + before


def constrain(layer, _):
    layer.linear.weight.data = layer.linear.weight.data.renorm(2, 0, 0.1)


def note_sizes(layer, x):
    layer.calls, layer.batch_size, layer.time = layer.calls + 1, len(x), perf_counter()


def scale_by_last_size(layer, x):
    if not layer.training:
        return x
    before, layer.size = layer.size, len(x)
    return x * before


def small_only(_, x):
    assert x.abs().max() < 50


class Gated(nn.Module):
    """Mixes samples behind a layer that begins at zero."""

    def __init__(self):
        super().__init__()
        self.gate = nn.Linear(4, 4, bias=False)
        nn.init.zeros_(self.gate.weight)

    def forward(self, x):
        return x + 5 * self.gate(x).detach().mean(0) * self.training


class Remembering(Classification):
    """Keeps its losses."""

    def __init__(self):
        self.losses = []

    def loss(self, model, batch):
        loss = super().loss(model, batch)
        self.losses.append(loss.item())
        return loss


class Summed(Classification):
    """A loss that grows with the batch."""

    def loss(self, model, batch):
        return cross_entropy(model(batch.x), batch.y, reduction="sum")


class Weighted(Classification):
    """A loss that is divided by the weights of the batch's classes."""

    def loss(self, model, batch):
        return cross_entropy(model(batch.x), batch.y, torch.tensor([1.0, 5.0, 25.0]))


class Penalised(Classification):
    """Uses a weight outside its layer."""

    def loss(self, model, batch):
        return super().loss(model, batch) + model[0].weight.square().sum()


class Sorted(Classification):
    """Sees all samples at once."""

    def prepare(self, data, generator):
        return data.rows(data.y.argsort())


def tried(module, task=TASK, labels="classes"):
    schema = SimpleNamespace(labels=SimpleNamespace(kind=labels), form=SampleForm())
    try_privacy(experiment_of(privacy=ON), task, module, SAMPLES, schema)


@pytest.mark.parametrize(
    ("layer", "task", "reason"),
    [
        (lambda: nn.BatchNorm1d(4), TASK, r"mixes the samples of a batch in 1 \(BatchNorm1d\).*GroupNorm"),
        (lambda: nn.LSTM(4, 4), TASK, r"has 1 \(LSTM\), which Opacus does not support"),
        (lambda: nn.ReLU(inplace=True), TASK, "set inplace=False"),
        (Centred, TASK, "depend on the other samples of its batch"),
        (Peak, TASK, "keeps statistics of the samples in 1.peak"),
        (Gated, TASK, "depend on the other samples of its batch"),
        (
            hooked(lambda _, x: x / x.abs().max().clamp(min=50)),
            TASK,
            "depend on the other samples of its batch",
        ),
        (
            hooked(lambda it, x: x + it.training * (x.cumsum(0) - x)),
            TASK,
            "depend on the other samples of its batch",
        ),
        (hooked(lambda it, x: setattr(it, "top", x.max().item())), TASK, "samples in 1.top"),
        (hooked(lambda it, x: it.log["x"].append(x.detach()), log={"x": []}), TASK, r"samples in 1\.log\.x"),
        (hooked(initialise_once, is_ready=False), TASK, "samples in 1.linear.bias"),
        (hooked(scale_by_last_size, size=8), TASK, "depend on earlier batches"),
        (lambda: nn.Embedding(4, 4, max_norm=100.0), TASK, "rows of 1 that samples look up.*max_norm=None"),
        (lambda: nn.Embedding(4, 4, scale_grad_by_freq=True), TASK, "scale_grad_by_freq=False"),
        (hooked(lambda it, x: delayed(it, x) if it.training else x), TASK, "a sample's gradient depend on"),
        (nn.Identity, Remembering(), "task.kind = .* samples in task.losses"),
        (nn.Identity, Summed(), "not the mean"),
        (nn.Identity, Weighted(), "not the mean"),
        (nn.Identity, Penalised(), "per-sample gradients for 0.weight"),
        (nn.Identity, Sorted(), "prepares all samples together"),
    ],
)
def test_refused_models_and_tasks(layer, task, reason):
    with pytest.raises(BadInput, match=reason):
        tried(network(layer), task)


def test_changes_that_samples_do_not_cause_pass():
    tried(network(hooked(constrain), hooked(note_sizes, calls=0), hooked(small_only)))


def test_dropout_and_frozen_statistics_pass_but_tokens_do_not():
    tried(network(nn.Dropout, lambda: nn.BatchNorm1d(4).requires_grad_(False).eval()))
    with pytest.raises(BadInput, match="mean over tokens"):
        tried(network(), labels="tokens")


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"training": {"sam_radius": 0.1}}, "without noise.* training.sam_radius = 0.1"),
        ({"training": {"calibration_rounds": 1}}, "without noise.* training.calibration_rounds = 1"),
        ({"training": {"local_steps": "adaptive"}, "budget": {"joules": 1}}, "without noise.* adaptive"),
        ({"training": {"optimiser": "torch.optim:LBFGS"}}, "each on a new batch"),
        ({"task": {"kind": "language"}}, "not over tokens"),
        ({"privacy": {"noise_multiplier": 0.01}}, "set at least 0.1"),
    ],
)
def test_refused_settings(settings, reason):
    with pytest.raises(BadInput, match=reason):
        parse({"privacy": ON} | settings, source="f")


def test_refused_before_the_start(monkeypatch):
    with pytest.raises(BadInput, match=r"max_epsilon = 0\.5: one step of device 0"):
        describe(experiment_of(privacy=ON | {"max_epsilon": 0.5}))
    monkeypatch.setitem(sys.modules, "opacus.validators", None)
    with pytest.raises(BadInput, match=r"needs opacus, which is not installed; run .*\[privacy\]"):
        describe(experiment_of(privacy=ON))


def test_a_plan_without_local_steps_spends_nothing():
    plan, _, _ = resting("sampled", "privacy.noise_multiplier=1", "training.local_steps=0")
    assert plan.epsilon == 0
