"""The parts of `peer.epochs`: what it can restore, what it refuses, and which epoch the devices choose."""

import copy
import random
from collections import defaultdict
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
from node.script.epochs.stored import EpochFiles, StoredEpochs
from node.script.joining import JoinArguments
from node.script.optimisers import describe
from node.script.restart_watch import RestartWatch
from protocol.errors import BadInput
from protocol.host.notes import take_warnings
from protocol.wire.messages.from_device import Score, StoredEpoch, StoredRounds
from tests.support.rehearsal import rehearse, scripted
from tests.support.scripts import all_warnings

SCHEDULERS = {
    "cosine": lambda it: lr_scheduler.CosineAnnealingLR(it, 40),
    "one cycle": lambda it: lr_scheduler.OneCycleLR(it, 0.1, total_steps=40),
    "chained": lambda it: lr_scheduler.ChainedScheduler(
        [lr_scheduler.LinearLR(it), lr_scheduler.ExponentialLR(it, 0.9)]
    ),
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
    arguments = JoinArguments(model, optimiser, Score(), (), None, pytest.fail)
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
    before = ProcessState(first.arguments, own)
    own[4].update(best=np.float32(0.5), weights=first.model.state_dict())
    own[5].append((1, float("inf")))
    own[6] += 3
    first.model[1].eval()
    first.model[0].bias.requires_grad_(False)
    saved = through_a_file(before, tmp_path)
    expected = draws(own), torch.rand(1)
    state = ProcessState(second.arguments, other)
    state.restore(saved)
    state.restore_generators(saved)
    assert (draws(other), torch.rand(1)) == expected
    torch.testing.assert_close(other[4:], own[4:])
    assert [layer.training for layer in second.model] == [True, False]
    assert [one.requires_grad for one in second.model.parameters()] == [True, False]


def test_first_entries_keep_their_identity_and_later_ones_are_new(tmp_path):
    def begin():
        it = process()
        it.history, it.alpha, it.ema = defaultdict(list), nn.Parameter(torch.zeros(1)), nn.Linear(1, 1)
        it.best = {
            "weights": it.model.state_dict(),
            "history": it.history,
            "own": [it.alpha, it.ema, it.model],
        }
        it.state = ProcessState(it.arguments, [it.best])
        return it

    first, second = begin(), begin()
    first.history["loss"].append(0.5)
    first.alpha.data += 2
    first.best["weights"] = copy.deepcopy(first.model.state_dict())
    before = copy.deepcopy(second.model.state_dict())
    second.state.restore(through_a_file(first.state, tmp_path))
    assert (second.history, second.alpha.item()) == ({"loss": [0.5]}, 2)
    assert second.best["history"] is second.history
    assert second.best["own"][2] is second.model
    torch.testing.assert_close(second.ema.state_dict(), first.ema.state_dict())
    torch.testing.assert_close(second.best["weights"], first.model.state_dict())
    torch.testing.assert_close(second.model.state_dict(), before)


@pytest.mark.parametrize(
    ("one", "line"),
    [
        (0.0, "type float; pass .* a dict"),
        (torch.utils.data.DataLoader([1]), "type DataLoader; leave it out"),
        ({"best": object()}, "cannot store the dict .*object"),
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


def test_steps_before_the_loop_are_refused():
    with pytest.raises(BadInput, match="take them in its first epoch"):
        loop(before=1)


def test_a_second_loop_only_counts():
    rehearsal, num_rounds = loop(num_loops=2, training={"local_steps": 3})
    assert num_rounds == 3 + 1
    assert "a second loop is not stored" in str(all_warnings(rehearsal))


@pytest.mark.parametrize("method", ["parameters", "named_parameters"])
@pytest.mark.parametrize("is_joined", [True, False])
def test_an_added_parameter_group_is_restored(method, is_joined, tmp_path):
    def begin():
        model = nn.Sequential(nn.Linear(2, 2), nn.Linear(2, 2))
        optimiser = torch.optim.AdamW(getattr(model[1], method)())
        arguments = JoinArguments(model, optimiser if is_joined else None, Score(), (), None, pytest.fail)
        return SimpleNamespace(model=model, optimiser=optimiser, state=ProcessState(arguments, [optimiser]))

    first, second = begin(), begin()
    first.optimiser.add_param_group({"params": getattr(first.model[0], method)(), "lr": 0.5})
    first.model(torch.ones(2)).sum().backward()
    first.optimiser.step()
    second.model.load_state_dict(first.model.state_dict())
    second.state.restore(through_a_file(first.state, tmp_path))
    for it in (first, second):
        it.optimiser.zero_grad()
        it.model(torch.ones(2)).sum().backward()
        it.optimiser.step()
    torch.testing.assert_close(second.model.state_dict(), first.model.state_dict(), rtol=0, atol=0)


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
        rounds = {epoch: StoredEpoch(rounds=10 * epoch, first_report=0) for epoch in epochs or ()}
        found = StoredRounds(rounds=7, air_s=0.0, has_own_checkpoints=False, epochs=rounds)
        return SimpleNamespace(
            optimiser=describe([]), frozen_hash="", stored=None if epochs is None else found
        )

    start = ScriptStart(nx.Graph({0: [1], 2: []}), dict(enumerate(map(ready, stored))))
    assert [start.first_model(device).epoch for device in range(3)] == expected
    assert (start.resume(0) is None) == (expected[0] is not None)


def test_a_lost_device_keeps_its_epochs_alive_until_it_returns(tmp_path):
    epochs = StoredEpochs(EpochFiles(tmp_path, 0))
    (tmp_path / "checkpoints").mkdir()

    def store(epoch, cut):
        epochs.note_cut(int(cut))
        epochs.files.keep_only(epochs.make_room(epoch), rank=0)
        for rank in (0, None):
            epochs.files.of(epoch, rank).touch()
        epochs.numbers.append(epoch)
        return list(epochs.files.existing())

    assert [store(epoch, cut=epoch > 4) for epoch in range(1, 9)][3::4] == [[3, 4], [3, 4, 7, 8]]
    epochs.finish()
    assert epochs.files.finished.exists()
    assert store(9, cut=0) == [8, 9]
    epochs.files.of(10, rank=1).touch()  # a faster rank is ahead
    epochs.files.keep_only(epochs.make_room(10), rank=0)
    assert list(epochs.files.existing()) == [9, 10]
    epochs.finish()
    assert not list(tmp_path.glob("checkpoints/*"))


@pytest.mark.parametrize("kind", [torch.optim.SGD, torch.optim.Adagrad])
@pytest.mark.parametrize(("rates", "warns"), [([3, 2, 1], True), ([3, 3], False), ([3, 1, 3, 1], False)])
def test_only_a_schedule_that_never_returns_to_its_first_rate_has_restarted(kind, rates, warns):
    optimiser = kind(nn.Linear(1, 1).parameters(), lr=3)
    watch = RestartWatch([optimiser])
    watch.before_first_step()
    for rate in rates:
        optimiser.param_groups[0]["lr"] = rate
        watch.add_round()
    resumed = RestartWatch([kind(nn.Linear(1, 1).parameters(), lr=3)])
    resumed.load_state_dict(watch.state_dict())
    take_warnings()
    resumed.before_first_step()
    assert bool(take_warnings()) == warns
