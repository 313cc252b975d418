"""The parts of `peer.epochs`: what it can restore, what it refuses, and which epoch the devices choose."""

import random
from types import SimpleNamespace

import networkx as nx
import numpy as np
import pytest
import torch
from torch import nn
from torch.optim import lr_scheduler

import hearsay
from coordinator.control.start.script_start import ScriptStart
from node.host.checkpoint import read_checkpoint, write_checkpoint
from node.host.processor import CPU
from node.script.epochs.process_state import ProcessState
from node.script.joining import JoinArguments
from node.script.optimisers import describe
from protocol.errors import BadInput
from protocol.host.notes import take_warnings
from protocol.wire.messages.from_device import Score, StoredRounds
from tests.support.rehearsal import rehearse, scripted
from tests.support.scripts import all_warnings

SCHEDULERS = {
    "cosine": lambda it: lr_scheduler.CosineAnnealingLR(it, 40),
    "one cycle": lambda it: lr_scheduler.OneCycleLR(it, 0.1, total_steps=40),
    "lambda": lambda it: lr_scheduler.LambdaLR(it, lambda step: 1 / (1 + step)),
    "sequential": lambda it: lr_scheduler.SequentialLR(
        it, [lr_scheduler.LinearLR(it), lr_scheduler.MultiStepLR(it, [4, 4, 9])], [10]
    ),
}


def process(scheduler=None):
    model = nn.Sequential(nn.Linear(2, 2), nn.Dropout())
    optimiser = torch.optim.AdamW(model.parameters(), 0.1)
    model(torch.ones(2)).sum().backward()
    scheduler = scheduler and SCHEDULERS[scheduler](optimiser)
    arguments = JoinArguments(model, optimiser, Score(), (), None)
    return SimpleNamespace(model=model, optimiser=optimiser, scheduler=scheduler, arguments=arguments)


def through_a_file(state, folder):
    write_checkpoint(folder / "state", state.read())
    return read_checkpoint(folder / "state", CPU)


def train_epoch(it, state):
    for _ in range(4):
        it.optimiser.step()
        it.scheduler.step()
    state.count_epoch()


@pytest.mark.parametrize("name", SCHEDULERS)
@pytest.mark.parametrize("own_epochs", [0, 2])
def test_a_scheduler_catches_up_on_missed_epochs(name, own_epochs, tmp_path):
    whole, resumed = process(name), process(name)
    states = [ProcessState(it.arguments, [it.scheduler]) for it in (whole, resumed)]
    for epoch in range(7):
        if epoch == own_epochs:
            states[1].restore(through_a_file(states[0], tmp_path))
        train_epoch(whole, states[0])
    states[1].advance_to(6)
    train_epoch(resumed, states[1])
    states[1].advance_to(7)  # without an epoch of its own, it has only now seen how many steps one has
    assert resumed.optimiser.param_groups[0]["lr"] == whole.optimiser.param_groups[0]["lr"]


def test_generators_values_and_flags_are_restored_in_place(tmp_path):
    def objects(seed):
        kinds = (np.random.default_rng, np.random.RandomState, random.Random)
        return [torch.Generator().manual_seed(seed), *(kind(seed) for kind in kinds), {}, [], torch.zeros(2)]

    def draws(own):
        return [
            torch.rand(1, generator=own[0]).item(),
            *(one.random() for one in (*own[1:4], random, np.random)),
        ]

    first, second = process(), process()
    own, other = objects(1), objects(2)
    own[4].update(best=np.float32(0.5), weights=first.model.state_dict())
    own[5].append((1, float("inf")))
    own[6] += 3
    first.model[1].eval()
    first.model[0].bias.requires_grad_(False)
    saved = through_a_file(ProcessState(first.arguments, own), tmp_path)
    expected = draws(own), torch.rand(1)
    state = ProcessState(second.arguments, other)
    state.restore(saved)
    state.restore_generators(saved)
    assert (draws(other), torch.rand(1)) == expected
    torch.testing.assert_close(other[4:], own[4:])
    assert [layer.training for layer in second.model] == [True, False]
    assert [one.requires_grad for one in second.model.parameters()] == [True, False]


@pytest.mark.parametrize(
    ("one", "line"),
    [
        (0.0, "type float; pass .* a dict"),
        (torch.utils.data.DataLoader([1]), "type DataLoader; leave it out"),
        ({"best": nn.Linear(1, 1)}, "cannot store the dict .*Linear"),
    ],
)
def test_what_cannot_be_restored_is_named(one, line):
    with pytest.raises(BadInput, match=line):
        ProcessState(process().arguments, [one])


def test_a_forgotten_scheduler_is_named_and_joined_objects_are_stored_once():
    it = process("cosine")
    take_warnings()
    state = ProcessState(it.arguments, [it.model, it.model[0], it.optimiser, it.scheduler])
    assert (state.read()["types"], take_warnings()) == (["AdamW", "CosineAnnealingLR"], ())
    ProcessState(it.arguments, [])
    assert "has a scheduler" in take_warnings()[0]


def loop(before=0, num_loops=1, joins_optimiser=True, **sections):
    rounds = {}

    def script(device):
        it = process()
        with hearsay.join(it.model, it.optimiser if joins_optimiser else None) as peer:
            for _ in range(before):
                peer.step()
            for _ in range(num_loops):
                for _ in peer.epochs(3):
                    it.optimiser.step()
                    peer.step()
            rounds[device] = peer.round

    return rehearse(scripted(devices=2, **sections), script=script), rounds[0]


def test_each_epoch_ends_a_round_unless_nothing_is_stored():
    assert loop()[1] == 3
    assert loop(runtime={"checkpoint_every": 0})[1] == 1
    with hearsay.join(nn.Linear(1, 1)) as peer:
        assert list(peer.epochs(3, object())) == [0, 1, 2]
        with pytest.raises(BadInput, match="pass the number of epochs"):
            peer.epochs(range(3))


@pytest.mark.parametrize("options", [{"before": 1}, {"num_loops": 2}], ids=str)
def test_steps_outside_the_loop_are_refused(options):
    with pytest.raises(BadInput, match="take all steps in one loop"):
        loop(**options)


def test_an_optimiser_that_is_not_stored_is_named():
    assert "would lose the state of AdamW" in str(all_warnings(loop(joins_optimiser=False)[0]))


@pytest.mark.parametrize(
    ("stored", "expected"),
    [
        ([[4, 5], [3, 4], [4, 5]], [4, 4, 5]),
        ([[1], None, None], [0, 0, None]),
        ([[4, 5], [2, 3], [1]], [None, None, 1]),
        ([[4, 5], None, None], [None] * 3),
        ([[4, 5], [], None], [None] * 3),
    ],
)
def test_connected_devices_continue_from_their_newest_common_epoch(stored, expected):
    def ready(epochs):
        rounds = {epoch: (10 * epoch, 0) for epoch in epochs or ()}
        found = StoredRounds(rounds=7, air_s=0.0, has_own_checkpoints=False, epochs=rounds)
        return SimpleNamespace(
            optimiser=describe([]), frozen_hash="", stored=None if epochs is None else found
        )

    start = ScriptStart(nx.Graph({0: [1], 2: []}), dict(enumerate(map(ready, stored))))
    assert [start.first_model(device).epoch for device in range(3)] == expected
    assert (start.resume(0) is None) == (expected[0] is not None)
