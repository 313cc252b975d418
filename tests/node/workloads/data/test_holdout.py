"""`data.holdout`: training rows replace the test set, of which a run then sees nothing."""

import numpy as np
import pandas as pd
import pytest

import hearsay
from node.workloads.data.datasets import forget_data, open_all
from protocol.errors import BadInput

LAZY = """\
import hearsay
import torch


class Rows(torch.utils.data.Dataset):
    def __init__(self, is_readable):
        self.is_readable = is_readable

    def __len__(self):
        return 100

    def __getitem__(self, row):
        assert self.is_readable
        return torch.tensor([float(row), 1.0]), row % 2


def data():
    return hearsay.Dataset(Rows(True), test_x=Rows(False))
"""


@pytest.fixture
def table(tmp_path, monkeypatch):
    """Write 200 rows of 20 persons in shuffled time order, also as the files of two sites."""
    monkeypatch.chdir(tmp_path)
    rng = np.random.default_rng(0)
    rows = pd.DataFrame({"a": rng.normal(size=200), "label": rng.integers(2, size=200)})
    rows["person"] = np.arange(200) % 20
    rows["time"] = rng.permutation(200)
    rows["part"] = np.where(np.arange(200) < 40, "test", "train")
    for name in ("rows", "test", "site0", "site1"):
        rows.to_csv(f"{name}.csv", index=False)
    return rows


def opened(data, holdout=0.15, **settings):
    forget_data()
    data = {"holdout": holdout, **data}
    experiment = {"devices": 2, "graph.kind": "complete", "model.kind": "mlp", "data": data, **settings}
    return open_all(hearsay.load_experiment(experiment), "classes")


def of_table(**data):
    return {"kind": "table", "file": "rows.csv", **data}


@pytest.mark.parametrize(
    ("data", "apart"),
    [
        ({"kind": "digits"}, ""),
        ({"kind": "synthetic"}, ""),
        (of_table(), ""),
        (of_table(test="part"), ""),
        (of_table(file="site{device}.csv"), ""),
        (of_table(group="person"), "person"),
        (of_table(group="person", test_by="groups", partition="groups"), "person"),
        (of_table(group="person", test_by="groups", min_groups=17), "person"),
        (of_table(group="person", test_file="test.csv"), "person"),
        (of_table(group="person", test_by="groups", file="site{device}.csv"), "person"),
        (of_table(time="time", test_by="time"), "time"),
        (of_table(time="time", test_by="time", group="person"), "time"),
        (of_table(time="time", test_file="test.csv", file="site{device}.csv"), "time"),
    ],
    ids=str,
)
def test_held_out_rows_are_training_rows(table, data, apart):
    for whole, tuning in zip(opened(data, 0)[0], opened(data)[0], strict=True):
        train, test = tuning.rows.train, tuning.rows.test
        assert tuning.found.test is None
        assert sorted([*train, *test]) == list(whole.rows.train)
        assert len(test) == pytest.approx(0.15 * len(whole.rows.train), rel=0.2)
        assert list(tuning.rows.not_held_out) == list(train)
        assert tuning.experiment.data.num_train in (None, len(train))
        if apart == "person":
            assert not set(table["person"][train]) & set(table["person"][test])
        if apart == "time":
            assert table["time"][train].max() < table["time"][test].min()


def test_limits_apply_to_the_rest(table):
    [tuning], _ = opened(of_table(max_samples=50, max_test_samples=10))
    assert (len(tuning.rows.train), len(tuning.rows.test)) == (50, 10)


def test_test_file_is_not_read(table, tmp_path):
    (tmp_path / "test.csv").write_bytes(b"\0")
    sites, schema = opened(of_table(file="site{device}.csv", test_file="test.csv"))
    assert [(len(one.share(schema).test), one.summary.common_test) for one in sites] == [(30, "")] * 2
    assert sites[0].experiment.data.has_own_test_files


def test_lazy_test_set_is_not_read(tmp_path):
    (tmp_path / "lazy.py").write_text(LAZY)
    [tuning], schema = opened({"kind": f"{tmp_path / 'lazy.py'}:data"})
    assert tuning.is_lazy
    assert tuning.share(schema).test.whole().x[:, 0].tolist() == tuning.rows.test.tolist()
    assert (len(tuning.rows.train), len(tuning.rows.test)) == (85, 15)


def test_every_device_keeps_its_only_group(table):
    data = of_table(group="person", partition="groups", min_samples_per_device=1, test_file="test.csv")
    [tuning], schema = opened(data, devices=20)
    assert all(map(len, tuning.parts(schema)))
    assert not any("groups" in line for line in tuning.summary.warnings)


@pytest.mark.parametrize(
    ("data", "settings", "message"),
    [
        (of_table(group="part", test_by="groups"), {}, "leaves none of 1 groups for training"),
        (
            of_table(file="site{device}.csv", test_file="test.csv"),
            {"training.evaluate": "mean"},
            r"one test set for all devices.*data\.holdout",
        ),
        (of_table(), {"rounds": 0, "model.start_from": "."}, "an evaluation .* scores the test set"),
    ],
)
def test_refusal(table, data, settings, message):
    with pytest.raises(BadInput, match=message):
        opened(data, **settings)
