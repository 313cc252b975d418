"""Lazy batches that other processes read for a GPU: they are those that the device itself would read."""

import multiprocessing
import os
import random
import socket
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from math import inf
from unittest.mock import Mock

import numpy as np
import pytest
import torch

from node.learning import read_ahead
from node.learning.global_state.seeded import seeded
from node.learning.source import OnDemand, Share
from node.learning.task import Samples
from node.learning.training import Trainer
from node.workloads.data.items import ItemReader
from node.workloads.models.build import build
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Model, Training
from tests.support.gpu import GPU, StandIn, install

NUM_SAMPLES = 22
HIDDEN = {}
"""A state that no data set refers to."""


class Items:
    """A data set that counts the reads of each process."""

    def __init__(self, sample):
        self.sample = sample

    def __len__(self):
        return NUM_SAMPLES

    def __getitem__(self, k):
        HIDDEN["reads"] += 1
        return self.sample(k), k % 2


def noise(k):
    return [k + random.random(), np.random.rand(), torch.rand(1).item()]  # noqa: NPY002, S311


@pytest.fixture
def train(monkeypatch):
    """Return a function that gives the result of some rounds, and the items that the device itself read."""
    install(monkeypatch)

    def take_rounds(sample, *, is_ahead, timer=None, resumes=False):
        monkeypatch.setattr(read_ahead, "MIN_READ_WALL_S", 0 if is_ahead else inf)
        reader = ItemReader(Items(sample), "data")
        HIDDEN.update(reads=0, generator=np.random.default_rng(0))

        def read(rows, seed):
            x, y = reader.read(rows, seed)
            return Samples(x, torch.from_numpy(y))

        def create_trainer():
            source = OnDemand(read, None, np.arange(NUM_SAMPLES)).on(GPU)
            return Trainer(model, Share(source, source), Training(batch_size=4), seed=1, device=0)

        with StandIn(), seeded(0):
            model = build(Model(kind="mlp"), (3,), 2, seed=1).on(GPU)
            first = create_trainer()
            first.local_sgd(7, timer=timer)
            second = create_trainer() if resumes else first
            second.load_state_dict(first.state_dict())
            second.local_sgd(7, timer=timer)
            assert not multiprocessing.active_children()
            return (model.x.tolist(), torch.rand(1).item()), HIDDEN["reads"]

    return take_rounds


class AfterTwoSteps:
    """A timer that ends each round early."""

    def begin_round(self):
        self.is_last_step_due = False

    def end_step(self):
        self.is_last_step_due = True


@pytest.mark.parametrize("timer", [None, AfterTwoSteps()], ids=["all steps", "ended early"])
def test_same_bits_also_after_a_resume(train, timer):
    result, num_reads = train(noise, is_ahead=True, timer=timer, resumes=True)
    assert result == train(noise, is_ahead=False, timer=timer)[0]
    assert num_reads == 2 * 4  # the first batch of each round


def test_readers_do_not_share_the_position_in_a_file(train, tmp_path):
    np.arange(3 * NUM_SAMPLES, dtype="f4").tofile(tmp_path / "rows")
    with (tmp_path / "rows").open("rb", buffering=0) as file:

        def sample(k):
            file.seek(12 * k)
            HIDDEN["position"] = 12 * k + 12
            return np.frombuffer(file.read(12), "f4") / 100

        result, num_reads = train(sample, is_ahead=True)
        assert (num_reads, file.tell()) == (2 * 4, HIDDEN["position"])
        assert result == train(sample, is_ahead=False)[0]


def with_counter():
    counter = count()
    return lambda k: [next(counter) / 100, 0.0, 0.0]


def with_cache():
    cache = {}
    return lambda k: cache.setdefault(k, noise(k))


def with_own_generator():
    return lambda _: HIDDEN["generator"].random(3)


def only_in_the_device():
    device = os.getpid()
    return lambda k: noise(k) if os.getpid() == device or k != 5 else 1 / 0


@pytest.mark.parametrize("create", [with_counter, with_cache, with_own_generator, only_in_the_device])
def test_what_readers_cannot_repeat_is_read_by_the_device(train, create):
    assert train(create(), is_ahead=True)[0] == train(create(), is_ahead=False)[0]


def test_readers_use_no_connection_of_the_device(train):
    one, other = socket.socketpair()
    with one, other:
        _, num_reads = train(lambda k: noise(k * one.send(b"?")), is_ahead=True)
        assert len(other.recv(1000)) == num_reads == 2 * 7 * 4


def test_readers_that_wait_for_a_thread_of_the_device_are_given_up(train, monkeypatch):
    monkeypatch.setattr(read_ahead, "PATIENCE", 0.1)
    monkeypatch.setattr("torch.utils.data._utils.MP_STATUS_CHECK_INTERVAL", 0.1)
    loaders = Mock(wraps=read_ahead.DataLoader)
    monkeypatch.setattr(read_ahead, "DataLoader", loaders)
    with ThreadPoolExecutor(1) as HIDDEN["pool"]:
        ahead, alone = (
            train(lambda k: HIDDEN["pool"].submit(noise, k).result(), is_ahead=one) for one in (True, False)
        )
    assert ahead == alone
    assert loaders.call_count == 1  # not again in the second round


def test_unreadable_sample_is_named(train):
    for broken in 3, 5:
        with pytest.raises(BadInput, match=f"data: sample {broken} cannot be read"):
            train(lambda k, broken=broken: [1 / (k - broken), 0.0, 0.0], is_ahead=True)
