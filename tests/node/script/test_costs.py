"""Operations of a script's real steps."""

import copy
from contextlib import nullcontext

import pytest
import torch
from torch import nn

from hearsay import join
from node.learning.model.flops import count_flops, create_counter
from node.script.costs import StepCosts, _observers
from tests.support.rehearsal import rehearse, scripted

AUTO = {"cycles_per_sample": "auto"}


@pytest.fixture(autouse=True)
def without_earlier_observers():
    """Scripts that the fault simulation has killed in this process never stop counting."""
    while _observers:
        _observers.pop()._library._destroy()


def is_observed():
    return torch._C._dispatch_has_kernel_for_dispatch_key("aten::mm", "BackendSelect")


def cycles_of(model, step, num_steps=1, device=AUTO):
    costs = StepCosts(scripted(device=device), model)
    try:
        costs.listen()
        for number in range(num_steps):
            step(number)
            costs.step(8)
        return costs.end_round()
    finally:
        costs.stop()


def backward(model, x):
    y = model(x)
    # Under a dispatch mode, the gradient of `prod` has other bits.
    (y[0] if isinstance(y, tuple) else y).prod(-1).sum().backward()


@pytest.mark.parametrize(
    ("build", "compiles"),
    [
        (lambda: nn.TransformerEncoderLayer(8, 2, 16, dropout=0, batch_first=True), False),
        (lambda: nn.LSTM(8, 5, 2), False),
        (lambda: nn.GRU(8, 5), False),
        (lambda: nn.Sequential(nn.Conv1d(6, 4, 3, groups=2), nn.ConvTranspose1d(4, 2, 3)), False),
        pytest.param(lambda: nn.Sequential(nn.Linear(8, 5), nn.Linear(5, 3)), True, marks=pytest.mark.long),
    ],
)
def test_steps_cost_what_the_built_in_trainer_counts_and_keep_their_bits(build, compiles):
    model, x = build(), torch.randn(4, 6, 8)
    plain, other = copy.deepcopy(model), copy.deepcopy(model)
    called = torch.compile(model, backend="aot_eager", fullgraph=True) if compiles else model
    assert cycles_of(model, lambda _: backward(called, x)) == count_flops(lambda: backward(other, x)) > 0
    assert not is_observed()
    backward(plain, x)
    assert all(a.grad.equal(b.grad) for a, b in zip(model.parameters(), plain.parameters(), strict=True))


@pytest.mark.parametrize(
    ("mode", "calls_eval", "num_steps"),
    [(torch.no_grad, False, 1), (torch.inference_mode, True, 3), (nullcontext, False, 3)],
)
def test_accumulated_batches_of_any_size_count_and_evaluations_do_not(mode, calls_eval, num_steps):
    model = nn.Linear(4, 2)

    def step(number):
        if calls_eval or number == 0:
            with mode():
                model.train(not calls_eval)(torch.ones(1000, 4))
        for _ in range(2):
            backward(model.train(), torch.ones(number + 1, 4))

    assert cycles_of(model, step, num_steps) == 2 * sum(range(num_steps + 1)) * 32


def test_the_formula_for_cudnn_agrees_with_the_count_on_the_cpu():
    model, x = nn.GRU(8, 5, 2, bidirectional=True), torch.ones(4, 6, 8)
    formula = create_counter().flop_registry[torch.ops.aten._cudnn_rnn]
    assert formula(x, [*model.parameters()]) == count_flops(lambda: model(x))


def test_a_backbone_without_gradients_counts():
    backbone, head = torch.no_grad()(nn.Linear(100, 4).forward), nn.Linear(4, 2)
    assert cycles_of(head, lambda _: backward(head, backbone(torch.ones(1, 100))), 2) == 2 * (800 + 32)


def test_steps_without_counted_operations_cost_six_for_each_parameter():
    model = nn.LayerNorm(400)
    assert cycles_of(model, lambda _: backward(model, torch.ones(8, 400)), 15) == 15 * 8 * 6 * 800


def test_a_given_number_is_not_counted():
    def step(_):
        assert not is_observed()

    assert cycles_of(nn.Linear(4, 2), step, 2, {"cycles_per_sample": 1e9}) is None


def test_few_steps_of_a_long_run_are_counted_and_the_others_cost_as_much_per_sample():
    model, sizes = nn.Linear(4, 2), [1 + number % 7 for number in range(10_000)]
    costs, num_observed = StepCosts(scripted(device=AUTO), model), 0
    costs.listen()
    for size in sizes:
        if is_observed():
            num_observed += 1
            backward(model, torch.ones(size, 4))
        costs.step(size)
    assert costs.end_round() == 32 * sum(sizes)
    assert num_observed == 90
    costs.stop()


def test_unfreezing_in_a_gap_is_charged_within_ten_steps():
    model = nn.Sequential(nn.Linear(4, 4).requires_grad_(False), nn.Linear(4, 2))

    def step(number):
        model[0].requires_grad_(number >= 32)
        backward(model, torch.ones(8, 4))

    frozen, unfrozen = 32 + 2 * 16, 2 * 32 + 3 * 16
    assert cycles_of(model, step, 60) == 8 * (40 * frozen + 20 * unfrozen)


@pytest.mark.parametrize("checkpoint", [4, 5, 14, 15])
def test_resumed_script_repeats_its_costs_although_the_work_of_its_steps_varies(checkpoint):
    states = {}

    def run(first):
        def script(device):
            model = nn.Linear(4, 2)
            with join(model) as peer:
                if first:
                    peer.load_state_dict(states[device])
                for step in range(first, 36):
                    if step == checkpoint:
                        states[device] = peer.state_dict()
                    backward(model, torch.ones(1 + step, 4))
                    peer.step(num_samples=8)

        return [report.cost for report in rehearse(scripted(device=AUTO), script=script).reports[1]]

    whole, resumed = run(0), run(checkpoint)
    assert resumed == whole[-len(resumed) :]


def test_the_ledger_equals_that_of_the_right_number_also_after_a_checkpoint_within_a_round():
    states = {}

    def run(first, **settings):
        def script(device):
            model = nn.Linear(4, 2)
            with join(model) as peer:
                if first:
                    peer.load_state_dict(states[device])
                for step in range(first, 7):
                    if step == 3:
                        states[device] = peer.state_dict()
                    backward(model, torch.ones(8, 4))
                    peer.step(num_samples=8)

        return [report.cost for report in rehearse(scripted(device=settings), script=script).reports[1]]

    expected = run(0, cycles_per_sample=16)
    assert run(0, **AUTO, flops_per_cycle=2) == expected
    assert run(3, **AUTO, flops_per_cycle=2) == expected[1:]
    assert not is_observed()
