"""The custom components of experiments.py. Each keeps state in attributes, and none has a `state_dict`."""

import logging
import os
import signal
from collections import defaultdict, deque
from contextlib import suppress
from pathlib import Path
from time import sleep

import numpy as np
import torch
from torch import nn
from torch.nn.functional import cross_entropy

import hearsay
from protocol.host.progress import report_progress

NUM_CLIENTS = 6
STOP = Path("stop")
"""Has the number of a local step in which a device stops the run, and the process that gets the signal."""


def rows(client):
    """Return a client's training and test rows; each client has a boundary of its own."""
    num_train, num_test = 24 + 8 * client, 20 - 2 * client
    x = np.random.default_rng(client).normal(size=(num_train + num_test, 3)).astype("float32")
    y = (x[:, 0] + (client - 2) * x[:, 1] / 2 > 0).astype("int64")
    return x[:num_train], y[:num_train], x[num_train:], y[num_train:]


def own(device):
    return hearsay.Dataset(*rows(device))


def common():
    return hearsay.Dataset(*map(np.concatenate, zip(*map(rows, range(NUM_CLIENTS)), strict=True)))


def grouped():
    sizes = [(len(y), len(test_y)) for _, y, _, test_y in map(rows, range(NUM_CLIENTS))]
    groups = (np.repeat(range(NUM_CLIENTS), part) for part in zip(*sizes, strict=True))
    return hearsay.Dataset(*map(np.concatenate, zip(*map(rows, range(NUM_CLIENTS)), strict=True)), *groups)


def stops_run(step):
    """Press Ctrl-C if this is the chosen step, and no other device has been faster."""
    with suppress(FileNotFoundError):
        chosen, pid = map(int, STOP.read_text().split())
        if step == chosen:
            STOP.unlink()
            os.kill(pid, signal.SIGINT)
            return True
    return False


class Plain(nn.Module):
    """The network without any state besides its parameters."""

    def __init__(self):
        super().__init__()
        self.body, self.head = nn.Linear(3, 8), nn.Linear(8, 2)

    def forward(self, x):
        return self.head(self.body(x).tanh())


class Net(Plain):
    """Anneals a temperature by a counter of steps."""

    def __init__(self):
        super().__init__()
        self.num_steps = 0

    def forward(self, x):
        if not self.training:
            return super().forward(x)
        self.num_steps += 1
        is_stopped = stops_run(self.num_steps)
        while is_stopped:  # amid the local steps, until the stop arrives
            report_progress()
            sleep(0.01)
        return super().forward(x) / (1 + 1 / self.num_steps)


class Cache(hearsay.Method):
    """Averages with the last two models of every device that it has met."""

    def __init__(self):
        self.models = defaultdict(lambda: deque(maxlen=2))
        self.log, self.num_rounds = logging.getLogger("cache"), 0

    def begin_round(self, x):
        self.num_rounds += 1

    def update_(self, x, answers, step):
        for one in answers.neighbours():
            self.models[one.device].append(one.values.clone())
        mean = torch.stack([x, *(one for kept in self.models.values() for one in kept)]).mean(0)
        x.lerp_(mean, 1 - 0.5 / self.num_rounds)


class Hoarding(hearsay.Method):
    """Keeps objects that no checkpoint can contain."""

    def update_(self, x, answers, step):
        self.heard = list(answers.neighbours())


class Drift(hearsay.Correction):
    """Adds a moving average of what the mixing has changed."""

    mean = None

    def after(self, x, y, u, scale):
        self.mean = u - y if self.mean is None else 0.5 * self.mean + 0.5 * (u - y)
        return u + 0.2 * self.mean


class Replay(hearsay.Task):
    """Also learns the previous batch, with a weight from a generator of its own."""

    def __init__(self):
        self.previous, self.rng = None, np.random.default_rng(0)
        self.scale = 0.5 + torch.rand(())

    def loss(self, model, batch):
        earlier, self.previous = self.previous or batch, batch
        logits = model(torch.cat([batch.x, earlier.x]))
        new, old = cross_entropy(logits, torch.cat([batch.y, earlier.y]), reduction="none").split(
            [len(batch.y), len(earlier.y)]
        )
        return new.mean() + self.scale * self.rng.random() * old.mean()

    def evaluate(self, model, data):
        return {"loss": cross_entropy(model(data.x), data.y).item()}


class Wrapping(torch.optim.Optimizer):
    """Lets another optimiser take its steps, as SAM does."""

    def __init__(self, parameters, learning_rate):
        super().__init__(parameters, {"lr": learning_rate})
        self.base = torch.optim.SGD(self.param_groups, momentum=0.5)
        self.param_groups = self.base.param_groups

    def step(self):
        self.base.step()


class Dithered(hearsay.NumberFormat):
    """Rounds with an offset that alternates."""

    def __init__(self):
        self.offsets = np.array([0.25, 0.75])

    def encode(self, values, rng):
        self.offsets[:] = self.offsets[::-1].copy()
        return np.clip(np.floor(values * 64 + 128 + self.offsets[0]), 0, 255).astype(np.uint8)

    def decode(self, codes):
        return (codes.astype(np.float32) - 128) / 64


class Calming:
    """A mixing rule that trusts the neighbours less with each call."""

    trust = 1.0

    def __call__(self, own, neighbours):
        self.trust *= 0.9
        return own + self.trust * (neighbours.mean(0) - own) / 2


calming = Calming()
