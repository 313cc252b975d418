"""Small runs with a server, and FedAvg, FedProx and SCAFFOLD as plain loops over quadratic losses."""

import numpy as np

from coordinator.network.network import lay_out
from coordinator.results.history.history import History
from coordinator.results.log.totals import DeviceTotals
from coordinator.schedule.pricing.cost_from_snr import CostInputs
from hearsay.planning.server import plan_server
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import chosen
from protocol.link.channel import frame_layout
from protocol.partition import partition
from tests.support.rehearsal import BY_HAND

NUM_VALUES = 8
CLEAR = {"kind": "digital", "snr": "given", "snr_db": 60.0, "fading": "none", "modulation": "qpsk"}


def quadratic(*, devices=4, rounds=6, **sections):
    """Return an experiment in which device i has loss i alone, unless `data` says otherwise."""
    usual = {
        "data": {
            "kind": "quadratic",
            "num_samples": devices,
            "num_features": NUM_VALUES,
            "min_samples_per_device": 1,
        },
        "model": {"kind": "vector"},
        "task": {"kind": "quadratic"},
        "training": {"local_steps": 3, "learning_rate": 0.1, "evaluate_every": 0},
        "aggregation": {"kind": "server"},
        "radio": BY_HAND["radio"] | {"kind": "ideal"},
        "device": BY_HAND["device"],
        "runtime": {"checkpoint_every": 0},
    }
    merged = {name: usual.get(name, {}) | sections.get(name, {}) for name in usual | sections}
    return Experiment.model_validate({"devices": devices, "rounds": rounds} | merged)


def losses(experiment):
    """Return curvatures and centres of each device's losses, shapes (its samples, num_values)."""
    data = experiment.data
    i, k = np.meshgrid(np.arange(data.num_samples), np.arange(data.num_features), indexing="ij")
    a, b = 0.5 + (3 * i + 5 * k) % 8 / 8, (5 * i + 3 * k) % 8 - 3.5
    labels = np.zeros(data.num_samples, np.int64)
    more = {"groups": i[:, 0], "num_empty": experiment.aggregation.num_base_stations}
    parts = partition(labels, experiment.devices, data, seed=experiment.seed, **more)
    return [(a[part], b[part]) for part in parts]


def plain_loop(experiment, *, mu=0.0, scaffold=False, rate=lambda step: 1.0, leaves=None):
    """Return the global model as the papers compute it, with full batches; SCAFFOLD sends changes of c_i.

    leaves: device -> the first round in which it does not train, and the first in which it is absent.
    """
    leaves = leaves or {}
    training, own = experiment.training, losses(experiment)
    eta, num_steps = training.learning_rate, training.local_epochs or training.local_steps
    n = np.array([len(a) if training.device_weights == "samples" else min(len(a), 1) for a, _ in own])
    x, c, c_of = np.zeros(NUM_VALUES), np.zeros(NUM_VALUES), np.zeros((len(own), NUM_VALUES))
    for round_ in range(experiment.rounds):
        clients = [i for i in chosen(experiment, round_) if i not in leaves or round_ < leaves[i][0]]
        dx, dc = 0.0, 0.0
        for i in clients:
            (a, b), y = own[i], x.copy()
            for step in range(num_steps):
                gradient = (a * (y - b)).mean(0) + mu * (y - x) + c - c_of[i]
                y -= eta * rate(round_ * num_steps + step) * gradient
            dx += n[i] / n[clients].sum() * (y - x)
            if scaffold:
                new = c_of[i] - c + (x - y) / (num_steps * eta)
                dc += n[i] / n.sum() * (new - c_of[i])
                c_of[i] = new
        x, c = x + experiment.aggregation.step * dx, c + dc
        present = [i for i in range(len(own)) if i not in leaves or round_ < leaves[i][1]]
        if len(present) < len(own):
            c = np.average(c_of[present], axis=0, weights=n[present])
    return x


def minimum(experiment, devices=None):
    """Return the minimum of the mean loss of some devices with one loss each; None: all."""
    own = losses(experiment)
    a, b = (np.concatenate([own[i][k] for i in devices or range(len(own))]) for k in (0, 1))
    return (a * b).sum(0) / a.sum(0)


def inputs_of(experiment):
    return CostInputs(experiment, frame_layout(experiment, NUM_VALUES), lay_out(experiment))


def plan_of(experiment):
    return plan_server(inputs_of(experiment))[0]


def history_of(run):
    """Return the totals of a rehearsal."""
    history = History(())
    history.devices = [DeviceTotals() for _ in run.reports]
    for device, reports in run.reports.items():
        for report in reports:
            history.devices[device].add(report)
    return history


def top_k(values, k):
    """Return the values with all but the k largest magnitudes set to zero."""
    return np.where(np.abs(values) >= np.sort(np.abs(values))[-k], values, 0)
