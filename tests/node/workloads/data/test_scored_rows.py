"""Which rows of a common test set each device scores, and how often lazy ones are read."""

import numpy as np
import pytest
import torch

from hearsay import Dataset
from node.learning.task import Samples
from node.workloads.data.datasets import open_all, open_data
from node.workloads.data.kept_batches import KeptBatches
from node.workloads.data.scored_rows import stratified_parts
from protocol.experiment.experiment import Experiment
from tests.node.workloads.data.test_lazy import Items, trainer_of


def shares(data, devices, **sections):
    settings = {"devices": devices, "data": data, "model": {"kind": "mlp"}}
    experiment = Experiment.model_validate(settings | sections)
    kind = "classes" if experiment.classifies else "numbers"
    schema = open_all(experiment, kind)[1]
    return [open_data(experiment, kind, device).share(schema) for device in range(devices)]


@pytest.mark.parametrize(
    ("sizes", "max_parts", "expected"),
    [
        ([5000, 5000], 8, 8),
        ([1000, 999], 8, 3),
        ([9961, 39], 8, 3),
        ([9981, 19], 8, 0),
        ([500, 499], 8, 0),
        ([5000, 5000], 1, 0),
    ],
)
def test_parts_have_enough_rows_of_each_class(sizes, max_parts, expected):
    classes = np.random.default_rng(0).permutation(np.repeat([0, 1], sizes))
    parts = stratified_parts(classes, max_parts, seed=1)
    assert len(parts) == expected
    if parts:
        assert sorted(np.concatenate(parts)) == list(range(len(classes)))
        counts = np.array([np.bincount(classes[part]) for part in parts])
        assert counts.min() >= 10
        assert counts.sum(1).min() >= 500
        assert np.ptp(counts, axis=0).max() <= 1


@pytest.mark.parametrize(
    ("sections", "num_parts"),
    [
        ({}, 3),
        ({"training": {"evaluate": "all"}}, 0),
        ({"training": {"evaluate": 2}}, 0),
        ({"aggregation": {"kind": "server"}}, 0),
        ({"task": {"kind": "regression"}}, 0),
    ],
)
def test_devices_share_too_few_parts(own, sections, num_parts):
    x, y = np.random.default_rng(0).normal(size=(1600, 3)), np.arange(1600) % 2
    data = own(Dataset(x[:100], y[:100], test_x=x[100:], test_y=y[100:]))
    parts = [one.test_part for one in shares(data, 5, **sections)]
    assert len({part.tobytes() for part in parts if part is not None}) == num_parts


def test_lazy_test_samples_are_read_once(own):
    test = Items(100)
    trainer, _ = trainer_of(own(Dataset(Items(10), test_x=test)))
    test.given.clear()
    assert trainer.evaluate() == trainer.evaluate()
    assert len(test.given) == 100


def test_batches_beyond_the_memory_are_read_again_and_kept_ones_do_not_change():
    seeds = []

    def read(rows, seed):
        seeds.append(seed)
        return Samples(torch.ones(len(rows), 2), torch.zeros(len(rows)))

    kept = KeptBatches(read, max_bytes=2 * 4 * 3 * 4)
    for seed in [0, 1, 2] * 2:
        assert kept(np.arange(4), seed).x.mul_(2).max() == 2
    assert seeds == [0, 1, 2, 2]
