"""Exchanges that overlap the steps of a script."""

import copy
from threading import Event

import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy
from torch.nn.utils import parameters_to_vector, vector_to_parameters

from hearsay import join
from node.rounds.averager import Averager
from tests.node.test_overlap import DILOCO, IDEAL, METHODS, assert_same_bits, overlapped
from tests.support.ether import PATIENCE_S
from tests.support.rehearsal import rehearse, scripted
from tests.support.scripts import (
    all_warnings,
    assert_equals_built_in_trainer,
    batch_of,
    flat,
    seeded_mlp,
    train,
)

RATE = 0.05


def experiment(aggregation, steps=2, **sections):
    return scripted(
        local_steps=4, aggregation=aggregation | {"overlap_steps": steps}, radio=IDEAL, **sections
    )


def linear():
    model = nn.Linear(4, 3)
    vector_to_parameters(torch.linspace(-1, 1, 15), model.parameters())
    return copy.deepcopy(model)


def by_the_rule(delay, num_rounds, momentum, rate):
    """Return the model after DiLoCo on three devices, written from the rule alone."""

    def step(x, device, number):
        x = x.clone().requires_grad_()
        inputs, labels = batch_of(device, number)
        loss = cross_entropy(inputs @ x[:12].view(3, 4).T + x[12:], labels)
        return (x - RATE * torch.autograd.grad(loss, x)[0]).detach()

    result = parameters_to_vector(linear().parameters()).detach()
    velocity = torch.zeros(15)
    guesses = [result] * 3
    for round_ in range(num_rounds):
        trained = []
        for device, x in enumerate(guesses):
            for number in range(4):
                x = step(x, device, 4 * round_ + number)
                if number + 1 == delay:
                    x = result + (x - guesses[device])
            trained.append(x)
        guesses = [y + rate * momentum**2 * velocity for y in trained]
        update = sum(trained) / 3 - result
        velocity = momentum * velocity + update
        result = result + rate * (update + momentum * velocity)
    return result


@pytest.mark.parametrize("delay", [1, 3, 4])
def test_diloco_follows_the_rule(delay):
    models = [linear() for _ in range(3)]

    def script(device):
        optimiser = torch.optim.SGD(models[device].parameters(), RATE)
        with join(models[device], optimiser) as peer:
            train(peer, models[device], optimiser, device, range(20))

    outer = DILOCO | {"outer_momentum": 0.8, "outer_rate": 0.7, "outer_nesterov": True}
    run = rehearse(experiment(outer, delay), script=script)
    for model in models:
        torch.testing.assert_close(flat(model), by_the_rule(delay, 5, 0.8, 0.7))
        assert torch.equal(flat(model), flat(models[0]))
    assert not all_warnings(run)


@pytest.mark.parametrize("method", METHODS)
def test_script_equals_the_built_in_trainer(method):
    assert_equals_built_in_trainer(overlapped(METHODS[method]))


def test_script_trains_while_the_exchange_waits(monkeypatch):
    usual = Averager.end_round
    has_trained = [Event() for _ in range(3)]

    def end_round(averager, round_, learned):
        assert has_trained[averager.peers.device].wait(PATIENCE_S)
        return usual(averager, round_, learned)

    def script(device):
        model = linear()
        optimiser = torch.optim.SGD(model.parameters(), RATE)
        with join(model, optimiser) as peer:
            train(peer, model, optimiser, device, range(6))
            assert peer.round == 1
            has_trained[device].set()

    monkeypatch.setattr(Averager, "end_round", end_round)
    assert len(rehearse(experiment({}, 3), script=script).reports[0]) == 2


@pytest.mark.parametrize("aggregation", [{}, DILOCO, {"kind": "server"}])
@pytest.mark.parametrize("saved_at", [8, 9, 10])
def test_means_and_checkpoints_change_no_bits_and_a_resume_gives_the_same(aggregation, saved_at):
    models = [seeded_mlp(0) for _ in range(3)]
    saved = {}

    def script(device, *, calls=False, resumes=False):
        model = copy.deepcopy(models[device])
        optimiser = torch.optim.SGD(model.parameters(), RATE, momentum=0.5)
        with join(model, optimiser) as peer:
            parts = model, optimiser, peer
            for part, state in zip(parts, saved[device], strict=True) if resumes else ():
                part.load_state_dict(state)
            for step in range(saved_at if resumes else 0, 19):
                train(peer, model, optimiser, device, [step])
                if calls and step % 4 == 0:
                    assert peer.mean(device) == 1
                if calls and step + 1 == saved_at:
                    saved[device] = copy.deepcopy([part.state_dict() for part in parts])
        assert model[1].running_var.min() > 0

    plain = rehearse(experiment(aggregation), script=script)
    called = rehearse(experiment(aggregation), script=lambda device: script(device, calls=True), seed=1)
    resumed = rehearse(experiment(aggregation), script=lambda device: script(device, resumes=True))
    assert_same_bits(called, plain)
    assert_same_bits(resumed, plain)
    assert resumed.air_s(0) == pytest.approx(called.air_s(0), rel=0.01)
    assert not all_warnings(plain) + all_warnings(called) + all_warnings(resumed)


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_average_gives_all_the_common_model_also_with_unequal_loops(dtype):
    models = [linear().to(dtype) for _ in range(3)]
    seen = [[], [], []]

    def script(device):
        optimiser = torch.optim.AdamW(models[device].parameters(), RATE)
        with join(models[device], optimiser) as peer:
            for num_steps in (8, 9, 4 + 4 * device):
                train(peer, models[device], optimiser, device, range(num_steps))
                peer.average()
                seen[device].append(flat(models[device]))

    run = rehearse(experiment(DILOCO), script=script)
    for one in seen:
        torch.testing.assert_close(one, seen[0], atol=0, rtol=0)
    assert not all_warnings(run)


def test_best_model_that_is_loaded_at_the_end_stays():
    models = [linear() for _ in range(3)]
    best = {}

    def script(device):
        model = models[device]
        optimiser = torch.optim.SGD(model.parameters(), RATE)
        with join(model, optimiser) as peer:
            train(peer, model, optimiser, device, range(8))
            peer.average()
            peer.log(accuracy=0.9)
            best[device] = copy.deepcopy(model)
            train(peer, model, optimiser, device, range(8))
            model.load_state_dict(best[device].state_dict())

    run = rehearse(experiment(DILOCO), script=script)
    assert all(torch.equal(flat(models[device]), flat(best[device])) for device in range(3))
    assert not all_warnings(run)


def test_averaged_moments_of_a_row_that_is_first_seen_during_an_exchange_stay_together():
    torch.manual_seed(0)
    first = nn.Sequential(nn.Embedding(200, 8), nn.Linear(8, 3))
    models = [copy.deepcopy(first) for _ in range(3)]

    def script(device):
        optimiser = torch.optim.Adam(models[device].parameters(), 1e-3)
        generator = torch.Generator().manual_seed(device)
        with join(models[device], optimiser, optimiser_state=["exp_avg", "exp_avg_sq"]) as peer:
            for _ in range(24):
                tokens = torch.randint(200, (4,), generator=generator)
                optimiser.zero_grad()
                cross_entropy(models[device](tokens), tokens % 3).backward()
                optimiser.step()
                peer.step()

    rehearse(experiment({}), script=script)
    assert (flat(models[0]) - flat(first)).abs().max() < 24 * 1e-3


def test_trainer_that_returns_ahead_of_the_run_skips_overlapped_steps():
    def script(device):
        model = linear()
        optimiser = torch.optim.SGD(model.parameters(), RATE)
        with join(model, optimiser) as peer:
            ahead = 0 if device else 5
            while peer.round < 3:
                ahead -= peer._skip(ahead)
                train(peer, model, optimiser, device, [0])

    run = rehearse(experiment(DILOCO, 3), script=script)
    assert [report.local_steps for report in run.reports[0]] == [1, 2, 4]
