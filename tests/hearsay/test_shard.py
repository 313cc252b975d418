"""`hearsay.shard` and `hearsay.device_seed`."""

import copy
import os
import pickle
from contextvars import Context
from unittest.mock import patch

import numpy as np
import pandas as pd
import pytest
import torch
from torch.utils.data import ConcatDataset, DataLoader, IterableDataset, Subset, TensorDataset

from coordinator.launch.scripts.launcher import variables_of
from hearsay import BadInput, device_seed, join, shard
from hearsay.fleet.issuing_peers import invite_peers
from protocol.experiment.files.toml_file import dump
from protocol.host.notes import note
from protocol.partition import partition
from tests.support.rehearsal import rehearse, scripted

ROWS = np.arange(100)
LABELS = ROWS % 3
SKEWED = scripted(seed=7, data={"partition": "dirichlet", "dirichlet_alpha": 0.3})


def on_each(call, experiment=SKEWED, variables=None):
    """Return the result of a call on each device, by default as under `hearsay launch`."""
    results = []
    for device in range(3):
        with patch.dict(os.environ, variables(device) if variables else variables_of(experiment, device, [])):
            results.append(Context().run(call))
    return results


def built_in(experiment=SKEWED):
    parts = partition(LABELS, 3, experiment.data, seed=experiment.seed, groups=ROWS % 7)
    return [part.tolist() for part in parts]


class Stream(IterableDataset):
    """The rows, without a length."""

    def __iter__(self):
        return iter(range(100))


class Pictures(torch.utils.data.Dataset):
    """Has the attributes of a data set of torchvision, and as many classes as samples."""

    def __init__(self):
        self.data = ROWS
        self.targets = LABELS.tolist()
        self.classes = list(map(str, ROWS))
        self.transform = int

    @property
    def class_to_idx(self):
        return {}

    def __len__(self):
        return len(self.data)

    def __getitem__(self, index):
        return self.transform(self.data[index]), self.targets[index]


def test_a_part_has_the_attributes_of_its_data_set():
    for part, rows in zip(on_each(lambda: shard(Pictures(), LABELS)), built_in(), strict=True):
        assert isinstance(part, Subset)
        assert not hasattr(part, "labels")
        assert (part.data.tolist(), part.targets) == (rows, LABELS[rows].tolist())
        assert part.classes == Pictures().classes
        part.transform = np.negative
        other = copy.copy(part)
        other.transform = np.square
        in_worker = pickle.loads(pickle.dumps(part))  # noqa: S301
        assert next(iter(DataLoader(in_worker, 100)))[0].tolist() == [-row for row in rows]
        assert other[1][0] == rows[1] ** 2


def test_a_transform_reaches_the_samples_of_a_split_as_it_does_alone():
    def samples():
        whole = Pictures()
        split = Subset(whole, range(99, 9, -1))
        split.weights = [*split.indices]
        train = shard(split)
        train.dataset = copy.copy(train.dataset)
        train.dataset.transform = np.negative
        train.transform = np.square  # a Subset ignores it
        in_worker = pickle.loads(pickle.dumps(train))  # noqa: S301
        found = next(iter(DataLoader(in_worker, 100)))[0].tolist()
        assert found == [-row for row in train.weights]
        assert [train.dataset.targets[index] for index in train.indices] == LABELS[train.weights].tolist()
        assert whole[5][0] == 5
        return found

    assert sorted(np.concatenate(on_each(samples))) == sorted(Context().run(samples)) == [*range(-99, -9)]


@pytest.mark.parametrize("changed", ["split", "part"])
def test_a_split_keeps_its_rows_when_its_data_set_is_replaced(changed):
    def samples():
        split = Subset(Pictures(), range(99, 9, -1))
        part = shard(split)
        other = Pictures()
        other.transform = np.negative
        {"split": split, "part": part}[changed].dataset = other
        return [sample for sample, _ in part]

    assert sorted(np.concatenate(on_each(samples))) == sorted(Context().run(samples)) == [*range(-99, -9)]


def test_a_part_of_a_split_can_be_extended_and_flattened_like_a_subset():
    whole = Pictures()
    part = on_each(lambda: shard(Subset(whole, range(99, 9, -1))))[0]
    samples = list(part)
    longer = copy.copy(part)
    longer.dataset = ConcatDataset([part.dataset, whole])
    part.indices = [part.dataset.indices[index] for index in part.indices]
    part.dataset = part.dataset.dataset
    assert list(part) == list(longer) == samples


def test_labels_that_are_set_on_a_part_stay_there():
    part = on_each(lambda: shard(Pictures(), LABELS))[0]
    part.targets = [7] * len(part)
    part.class_to_idx = {"cat": 7}
    assert (part.targets, part.class_to_idx) == ([7] * len(part), {"cat": 7})
    assert part.dataset.targets == LABELS.tolist()


def test_the_tensors_of_a_part_have_its_rows():
    parts = on_each(lambda: shard(TensorDataset(torch.tensor(ROWS)), LABELS))
    assert [part.tensors[0].tolist() for part in parts] == built_in()


def test_rows_that_are_set_on_a_part_never_replace_those_of_the_data_set():
    part = on_each(lambda: shard(TensorDataset(torch.tensor(ROWS)), LABELS))[0]
    part.tensors = tuple(one.double() for one in part.tensors)
    part.weights = [1.0] * len(part)
    assert part.dataset.tensors[0].tolist() == list(ROWS)
    assert not hasattr(part.dataset, "weights")


def test_alone_nothing_changes():
    assert Context().run(shard, ROWS, LABELS) is ROWS
    assert Context().run(device_seed, 1337) == 1337


@pytest.mark.parametrize("kind", ["iid", "dirichlet", "shards", "quantity", "groups"])
def test_indices_are_those_of_the_built_in_trainer(kind):
    experiment = scripted(seed=3, data={"partition": kind})
    assert on_each(lambda: shard(range(100), LABELS, groups=ROWS % 7), experiment) == built_in(experiment)


@pytest.mark.parametrize(
    "call",
    [
        lambda: shard(ROWS, [*np.array([*"abc"])[LABELS]]).tolist(),
        lambda: shard(torch.arange(100), torch.eye(3)[LABELS]).tolist(),
        lambda: shard((LABELS, ROWS.tolist()), LABELS[:, None] * 1.0)[1],
        lambda: shard({"x": ROWS, "y": LABELS}, "y")["x"].tolist(),
        lambda: shard(pd.DataFrame({"x": ROWS, "y": LABELS}, index=-ROWS), "y").x.tolist(),
        lambda: [int(x) for (x,) in DataLoader(shard(TensorDataset(torch.arange(100)), LABELS))],
    ],
)
def test_kinds_of_data_and_labels(call):
    assert on_each(call) == built_in()


@pytest.mark.long
def test_hugging_face_data_sets_keep_their_type():
    datasets = pytest.importorskip("datasets")
    data = datasets.Dataset.from_dict({"x": ROWS, "y": LABELS})
    splits = datasets.DatasetDict(train=data.with_format("torch"))
    assert on_each(lambda: shard(splits, "y").with_format(None)["train"]["x"][:]) == built_in()
    assert on_each(lambda: shard(data, data["y"])["x"][:]) == built_in()
    streamed = on_each(lambda: [row["x"] for row in shard(data.to_iterable_dataset(2)).take(99)])
    assert streamed == on_each(lambda: list(shard(Stream())))


def test_streams_are_dealt_evenly_whatever_their_period():
    parts = on_each(lambda: [*map(int, DataLoader(pickle.loads(pickle.dumps(shard(Stream())))))])  # noqa: S301
    assert sorted(np.concatenate(parts)) == [*ROWS]
    assert all(len(part) in (33, 34) and {*LABELS[part]} == {0, 1, 2} for part in parts)
    assert on_each(lambda: next(shard(iter(ROWS)))) == [part[0] for part in parts]


def test_tokens_stay_in_order_and_a_few_files_are_enough(capsys):
    note.cache_clear()
    on_each(lambda: shard(ROWS))
    assert "contiguous=True" in capsys.readouterr().err
    assert np.concatenate(on_each(lambda: shard(ROWS, contiguous=True))).tolist() == [*ROWS]
    assert sorted(on_each(lambda: shard(["a", "b", "c"]))) == [["a"], ["b"], ["c"]]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ((DataLoader(ROWS),), "cannot split a DataLoader"),
        (("train.csv",), "cannot split a str"),
        ((ROWS, LABELS[1:]), "each of 100 samples"),
        ((ROWS, ROWS / 7), "one integer or name"),
        ((ROWS, "y"), "no such column"),
        ((Stream(), LABELS), "only IID"),
        (([1, 2],), "cannot give 3 devices"),
    ],
)
def test_refusals(arguments, message):
    with pytest.raises(BadInput, match=message):
        on_each(lambda: shard(*arguments))


def test_ranks_and_sites_get_the_shards_and_seeds_of_launched_scripts(tmp_path):
    def call(file=None):
        return shard(range(100), LABELS, file=file), device_seed(5, file=file)

    def rank(device):
        return {"RANK": str(device), "WORLD_SIZE": "3", "MASTER_ADDR": "127.0.0.1", "MASTER_PORT": "1"}

    expected, file = on_each(call), tmp_path / "net.toml"
    assert len({seed for _, seed in expected + on_each(call, scripted())}) == 6
    file.write_text(dump(SKEWED))
    assert on_each(lambda: call(file), variables=rank) == expected
    assert on_each(call, variables=rank) == on_each(call, scripted())
    invite_peers(tmp_path / "sites", SKEWED, [f"{d}=127.0.0.1:{7000 + 10 * d}" for d in range(3)], "")
    assert [Context().run(call, tmp_path / f"sites/device-{d}.invitation") for d in range(3)] == expected


def test_join_refuses_a_shard_that_did_not_know_the_run():
    with pytest.raises(BadInput, match=r"hearsay.shard: .* file="):
        rehearse(SKEWED, script=lambda _: (shard(ROWS), join(torch.nn.Linear(1, 1))))


def test_a_partition_that_is_never_applied_gets_a_warning():
    parts = {}

    def script(device):
        with join(torch.nn.Linear(1, 1)) as peer:
            parts[device] = shard(range(100), LABELS if device else None)
            peer.step()
            peer.step()

    reports = rehearse(SKEWED, script=script).reports
    assert ["had no effect" in str(reports[d][-1].warnings) for d in range(3)] == [True, False, False]
    assert [parts[0], parts[1]] == [built_in(scripted(seed=7))[0], built_in()[1]]


def test_equal_parts_keep_all_samples():
    parts = on_each(lambda: shard(ROWS, LABELS, equal=True).tolist())
    assert {len(part) for part in parts} == {max(map(len, built_in()))}
    assert [list(dict.fromkeys(part)) for part in parts] == built_in()
    assert on_each(lambda: len(shard(ROWS, contiguous=True, equal=True))) == [33] * 3
