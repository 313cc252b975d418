"""Splits and partitions that an unlucky seed would make impossible."""

import numpy as np
import pytest

from node.workloads.data.datasets import forget_data, open_all
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load
from protocol.experiment.sections.learning import Data
from protocol.partition import partition
from protocol.random_streams import Purpose, stream

GROUPS_OF_EIGHT = ("data.partition=groups", "data.min_samples_per_device=8")
SEEDS = range(12)
LAB = """
import numpy as np

def uneven(labels, num_devices, seed):
    owner = np.random.RandomState(seed).randint(num_devices, size=len(labels))
    return [np.flatnonzero(owner == device) for device in range(num_devices)]
"""


@pytest.fixture
def grouped(tmp_path):
    """Return a function that writes rows in groups of some sizes, and loads an experiment on them."""

    def experiment(sizes, *settings, file="rows.npz"):
        groups = np.repeat(np.arange(len(sizes)), sizes)
        x = np.random.default_rng(0).normal(size=(len(groups), 3))
        np.savez(tmp_path / file.format(device=0), x=x, y=np.arange(len(groups)) % 2, person=groups)
        toml = tmp_path / "experiment.toml"
        toml.write_text(f'[data]\nkind = "table"\nfile = "{file}"\ngroup = "person"\n')
        forget_data()
        return load(toml, settings)

    return experiment


def shares(experiment, seed):
    """Return the data of device 0, their schema, and the warnings of opening them and taking its share."""
    [first, *_], schema = open_all(experiment.model_copy(update={"seed": seed}), "classes")
    warnings = (*schema.warnings, *first.share(schema).warnings)
    return first, schema, [line for line in warnings if "drawn again" in line]


def test_groups_are_dealt_again():
    # Only some orders give each device a small group and a large one.
    groups = np.repeat(np.arange(4), [5, 5, 20, 20])
    data = Data(partition="groups", min_samples_per_device=25)
    redrawn = []
    for seed in SEEDS:
        lines = []
        parts = partition(np.zeros(50, np.int64), 2, data, seed=seed, groups=groups, tell=lines.append)
        assert list(map(len, parts)) == [25, 25]
        assert sorted(np.concatenate(parts)) == list(range(50))
        redrawn.append(len(lines))
    assert set(redrawn) == {0, 1}


@pytest.mark.parametrize(("kind", "alpha"), [("dirichlet", 0.2), ("quantity", 0.3)])
def test_dirichlet_shares_are_drawn_again(monkeypatch, kind, alpha):
    monkeypatch.setattr("protocol.partition._MAX_DRAWS", 3)
    monkeypatch.setattr("protocol.partition._QUICK_DRAWS", 1)
    data = Data(partition=kind, dirichlet_alpha=alpha)
    redrawn = set()
    for seed in SEEDS:
        lines = []
        assert min(map(len, partition(np.arange(200) % 2, 4, data, seed=seed, tell=lines.append))) >= 8
        redrawn.add(sum("drawn again" in line for line in lines))
    assert redrawn == {0, 1}


def test_hopeless_dirichlet_shares_are_repaired_without_trials(monkeypatch):
    monkeypatch.delattr("protocol.partition.usable_seed")
    parts = partition(np.arange(1000) % 2, 50, Data(partition="dirichlet", dirichlet_alpha=0.01), seed=1)
    assert min(map(len, parts)) == 8


@pytest.mark.parametrize("is_repaired", [False, True])
def test_only_the_first_process_searches_for_shares(grouped, monkeypatch, is_repaired):
    alpha = 0.01 if is_repaired else 1.5
    experiment = grouped([50] * 8, "devices=20", "data.partition=dirichlet", f"data.dirichlet_alpha={alpha}")

    def open_parts():
        forget_data()
        [data], schema = open_all(experiment, "classes")
        lines = []
        return [part.tolist() for part in data.parts(schema, lines.append)], lines

    monkeypatch.setattr("protocol.partition._QUICK_DRAWS", 1)
    first = open_parts()
    assert any("largest parts" in line for line in first[1]) == is_repaired
    monkeypatch.delattr("protocol.partition._usable_draw")
    assert open_parts() == first


def test_custom_partition_is_called_with_another_seed(tmp_path):
    (tmp_path / "lab.py").write_text(LAB)
    data = Data(partition=f"{tmp_path}/lab.py:uneven")
    redrawn = set()
    for seed in SEEDS:
        lines = []
        parts = partition(np.zeros(40, np.int64), 4, data, seed=seed, tell=lines.append)
        owner = np.random.RandomState(seed).randint(4, size=40)
        is_usable = np.bincount(owner).min() >= 8
        assert min(map(len, parts)) >= 8
        assert np.array_equal(parts[0], np.flatnonzero(owner == 0)) == is_usable
        assert len(lines) == (not is_usable)
        redrawn.add(not is_usable)
    assert redrawn == {False, True}
    with pytest.raises(BadInput, match=r"below data\.min_samples_per_device = 8"):
        partition(np.zeros(64, np.int64), 8, data, seed=1)


def test_test_set_is_drawn_again_only_if_a_group_gets_too_small(grouped):
    experiment = grouped([10, 45, 45], "devices=3", *GROUPS_OF_EIGHT)
    redrawn = set()
    for seed in SEEDS:
        opened, schema, lines = shares(experiment, seed)
        drawn = np.sort(stream(seed, Purpose.TEST_SPLIT).permutation(100)[:20])
        is_usable = np.count_nonzero(drawn < 10) <= 2
        assert min(map(len, opened.parts(schema))) >= 8
        assert np.array_equal(opened.rows.test, drawn) == is_usable
        assert len(lines) == (not is_usable)
        redrawn.add(not is_usable)
    assert redrawn == {False, True}


@pytest.mark.parametrize(
    ("sizes", "test_by"),
    [([5, 5, 45, 45], "samples"), ([3, 3, 40, 40, 40], "groups")],
    ids=["rows", "groups"],
)
def test_test_set_is_drawn_again_if_no_partition_of_its_groups_works(grouped, sizes, test_by):
    experiment = grouped(sizes, "devices=3", *GROUPS_OF_EIGHT, f"data.test_by={test_by}")
    results = [shares(experiment, seed) for seed in SEEDS]
    assert all(min(map(len, opened.parts(schema))) >= 8 for opened, schema, _ in results)
    assert any("may be tested on other rows" in line for _, _, lines in results for line in lines)


def test_test_groups_of_a_site_are_drawn_again(grouped):
    experiment = grouped([3, 3, 30], "devices=1", "data.test_by=groups", file="site-{device}.npz")
    results = [shares(experiment, seed) for seed in SEEDS]
    assert {len(opened.rows.train) for opened, _, _ in results} == {33}
    assert {len(lines) for _, _, lines in results} == {0, 1}


def test_small_group_is_refused_only_if_a_minimum_is_set(grouped):
    opened, schema, lines = shares(grouped([1, 45, 45], "devices=3", "data.partition=groups"), 1)
    assert (len(opened.parts(schema)[0]), lines) == (1, [])
    with pytest.raises(BadInput, match="by groups, a device has only"):
        shares(grouped([7, 45, 45], "devices=3", *GROUPS_OF_EIGHT), 1)


def test_validation_groups_are_drawn_again(grouped):
    # Some devices have only rows of the large group.
    settings = ("devices=10", "data.min_samples_per_device=1", "validation.fraction=0.3")
    experiment = grouped([60, 3, 3], *settings, "data.test_by=samples")
    assert {len(shares(experiment, seed)[2]) for seed in SEEDS} == {0, 1}
