"""Small training scripts for rehearsals, and their comparison with the built-in trainer."""

import copy

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy

from hearsay import join
from node.learning.supervised import Classification
from node.workloads.trained import build_model
from tests.support.rehearsal import experiment_of, rehearse, scripted


def batch_of(device, step, dtype=torch.float32):
    generator = torch.Generator().manual_seed(1000 * device + step)
    return torch.randn(8, 4, generator=generator).to(dtype) + device, torch.full((8,), device % 3)


def train(peer, model, optimiser, device, steps):
    for step in steps:
        x, y = batch_of(device, step, next(model.parameters()).dtype)
        optimiser.zero_grad()
        processor = next(model.parameters()).device
        loss = cross_entropy(model(x.to(processor)), y.to(processor))
        loss.backward()
        optimiser.step()
        peer.step(loss, num_samples=len(y))


def seeded_mlp(seed):
    torch.manual_seed(seed)
    return nn.Sequential(nn.Linear(4, 6), nn.BatchNorm1d(6), nn.ReLU(), nn.Linear(6, 3))


def with_batch_norm():
    return nn.Sequential(nn.Linear(8, 4), nn.BatchNorm1d(4), nn.Linear(4, 3))


def flat(model):
    return torch.cat([one.detach().float().flatten() for one in model.state_dict().values()])


def all_warnings(run):
    return [
        line
        for device, done in run.done.items()
        for one in (*run.reports[device], done)
        for line in one.warnings
    ]


def _record_built_in_run(experiment):
    """Return a run of the built-in trainer, and the first model and the batches of each device."""
    devices = {}
    batches = {}
    loss_of = Classification.loss

    def build(experiment, schema, device, *more):
        model = build_model(experiment, schema, device, *more)
        devices[device] = copy.deepcopy(model.module), batches.setdefault(model.module, [])
        return model

    def loss(task, module, batch):
        batches.get(module, []).append(batch)
        return loss_of(task, module, batch)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("node.builtin.assembly.build_model", build)
        patch.setattr(Classification, "loss", loss)
        return rehearse(experiment), devices


def assert_equals_built_in_trainer(changes):
    """Repeat a run with scripts that take the same batches, and return it.

    While they rest, even devices train on noise, and odd ones skip the computing.
    """
    built_in = experiment_of(**changes)
    training = built_in.training
    expected, devices = _record_built_in_run(built_in)
    noise = torch.randn(5, 8, generator=torch.Generator().manual_seed(0)), torch.arange(5) % 3

    def script(device):
        model, batches = devices[device]
        optimiser = torch.optim.SGD(model.parameters(), training.learning_rate, training.momentum)
        sizes = expected.starts[0].num_samples
        with join(model, optimiser, num_samples=sizes[device] if sizes else None) as peer:
            for _ in range(built_in.rounds * training.local_steps):
                if device % 2 and not peer.trains:
                    peer.step()
                    continue
                x, y = batches.pop(0) if peer.trains else noise
                optimiser.zero_grad()
                loss = cross_entropy(model(x), y)
                loss.backward()
                optimiser.step()
                peer.step(loss, num_samples=len(y))

    sections = {name: one for name, one in changes.items() if name not in ("data", "model")}
    kept = {"device_weights": training.device_weights, "local_steps": training.local_steps}
    sections |= {"devices": built_in.devices, "training": kept}
    found = rehearse(scripted(**sections), script=script)
    assert found.parameters.keys() == expected.parameters.keys()
    for name, x in expected.parameters.items():
        np.testing.assert_array_equal(found.parameters[name], x, name)
    for device, reports in expected.reports.items():
        for one, wanted in zip(found.reports[device], reports, strict=True):
            assert (one.loss, one.local_steps, one.cost) == (wanted.loss, wanted.local_steps, wanted.cost)
        assert found.joules(device) == expected.joules(device)
    return found
