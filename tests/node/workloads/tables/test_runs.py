"""Tables as devices get them, and a run with one."""

import json

import numpy as np
import pytest

from protocol.errors import BadInput
from protocol.experiment.sections.learning import Data
from tests.support.data import load, opened
from tests.support.rehearsal import experiment_of
from tests.support.tables import column_of

ROWS = [(k, k / 4, "ab"[k % 2], k % 5, "train" if k % 3 else "Test") for k in range(15)]
CSV = "a,b,label,who,split\n" + "".join("{},{},{},{},{}\n".format(*row) for row in ROWS)
TRAIN, TEST = ([row for row in ROWS if row[4] == split] for split in ("train", "Test"))


def loaded(file, text, label_kind="classes", **settings):
    file.write_text(text)
    return load(Data(kind="table", file=str(file), **settings), label_kind=label_kind)


def test_standardised_by_training_rows(file):
    found = loaded(file, CSV, group="who", test="split")
    train, test = (np.array([row[:2] for row in rows]) for rows in (TRAIN, TEST))
    np.testing.assert_allclose(found.train_x, (train - train.mean(0)) / train.std(0), atol=1e-6)
    np.testing.assert_allclose(found.test_x, (test - train.mean(0)) / train.std(0), atol=1e-6)
    assert found.train_y.tolist() == ["ab".index(row[2]) for row in TRAIN]
    assert found.groups.tolist() == [row[3] for row in TRAIN]


@pytest.mark.parametrize(("kind", "dtype", "outputs"), [("classes", np.int64, 5), ("numbers", np.float32, 1)])
def test_labels_by_task(file, kind, dtype, outputs):
    found = loaded(file, CSV, kind, label="who", test="split")
    assert found.train_y.tolist() == [row[3] for row in TRAIN]
    assert (found.train_y.dtype, found.num_outputs) == (dtype, outputs)


def test_classes_that_look_alike(file):
    found = loaded(file, column_of(">50K", " >50k", ">50K.", "<=50K", "A+", "A-"), label="a")
    assert found.num_outputs == 5
    assert found.schema.warnings[-1].startswith("labels: '>50K' and '>50K.' are different classes")


def test_test_file_is_read_as_the_training_file_was(file):
    (test := file.with_name("test.csv")).write_text("LABEL;A\n0;2\n;1\n1;1\n")
    found = loaded(file, column_of(1, 2, "3+", "3+"), test_file=str(test))
    assert found.test_x.tolist() == [[0, 1, 0], [1, 0, 0]]


@pytest.mark.parametrize(
    ("text", "settings", "error"),
    [
        (CSV, {"label": "b"}, "needs classes, and the labels are numbers"),
        (column_of(*range(25)), {"label": "a"}, "label has 25 different numbers in 25"),
        (CSV.replace("Test", "train"), {"test": "split"}, "data.test marks none of the samples"),
    ],
    ids=["decimals", "amounts", "no test set"],
)
def test_unusable(file, text, settings, error):
    with pytest.raises(BadInput, match=error):
        loaded(file, text, **settings)


def test_images_in_npz(file):
    x, y = np.arange(20 * 5 * 4 * 3).reshape(20, 5, 4, 3).astype(np.uint8), np.array(["no", "yes"] * 10)
    np.savez(npz := file.with_suffix(".npz"), x_train=x, y_train=y, x_test=x[:6], y_test=y[:6], who=y)
    found = load(Data(kind="table", file=str(npz), group="who"))
    np.testing.assert_array_equal(found.test_x, x[:6].transpose(0, 3, 1, 2).astype(np.float32) / 255)
    assert found.train_y.tolist() == found.groups.tolist() == [0, 1] * 10


@pytest.mark.parametrize(
    ("data", "error"),
    [({}, "table: needs data.file"), ({"file": "t.csv", "partition": "groups"}, "groups: needs data.group")],
)
def test_incomplete_settings(data, error):
    with pytest.raises(ValueError, match=error):
        experiment_of(data={"kind": "table", **data})


@pytest.mark.processes
def test_run(shell, tmp_path):
    """The file lies beside the experiment; the run says what became of it, and keeps no copy."""
    (tmp_path / "people.csv").write_text(CSV.replace("0.25", "NA"))
    (tmp_path / "e.toml").write_text(
        'devices = 2\nrounds = 2\n[model]\nkind = "mlp"\n[data]\nkind = "table"\nfile = "people.csv"\n'
        'group = "who"\ntest = "split"\npartition = "groups"\nmin_samples_per_device = 2\n'
    )
    code, stdout, stderr = shell("run", tmp_path / "e.toml", "--no-figure", "--out", tmp_path / "run")
    assert code == 0, stderr
    assert "filled with the mean: b (1)" in stdout + stderr
    assert "column a only counts" in stdout + stderr
    assert json.loads((tmp_path / "run" / "summary.json").read_text())["valid"]
    assert not list((tmp_path / "run").glob("*.csv"))


@pytest.mark.parametrize(("num_rows", "fraction"), [(1, 0.2), (2, 0.9)])
def test_site_with_very_few_rows(file, num_rows, fraction):
    for site, text in enumerate([column_of(*range(100)), column_of(*range(num_rows))]):
        file.with_name(f"site-{site}.csv").write_text(text)
    data = Data(kind="table", file=str(file.with_name("site-{device}.csv")), test_fraction=fraction)
    mine, schema = opened(data, 1, 2)
    assert "site-1.csv) has fewer than 8 training samples" in str(schema.warnings)
    share = mine.share(schema)
    assert (len(share.train), len(share.test)) == (1, 1)
    is_same = share.train.whole().x.equal(share.test.whole().x)
    assert is_same == ("both trained and tested" in str(schema.warnings)) == (num_rows == 1)
