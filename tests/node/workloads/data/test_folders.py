"""Folders of images by class, and the JSON files of LEAF."""

import json

import numpy as np
import pytest
from PIL import Image

from node.workloads.data.raw_rows import read_rows
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Data
from tests.support.data import load, share


def save(file, colour, mode="RGB", size=(12, 9)):
    file.parent.mkdir(parents=True, exist_ok=True)
    Image.new(mode, size, colour).save(file)
    return file


def test_images_by_class(tmp_path):
    for k in range(5):
        save(tmp_path / "train" / "blue" / f"{k}.PNG", "blue", size=(9 + k, 20))
        save(tmp_path / "train" / "red" / "more" / f"{k}.bmp", "red")
    save(tmp_path / "val" / "red" / "0.png", "red")
    for junk in ("._0.png", "Thumbs.db"):
        (tmp_path / "train" / "red" / junk).write_text("junk")
    data = Data(kind="image_folder", file=str(tmp_path), image_size=6)
    found = load(data)
    assert (found.sample_shape, found.schema.labels.classes) == ((3, 6, 6), ("blue", "red"))
    assert found.train_x[:, 0, 0, 0].tolist() == found.train_y.tolist() == [0] * 5 + [1] * 5
    assert found.test_y.tolist() == [1]
    np.testing.assert_array_equal(*read_rows(tmp_path / "train", data, found.schema).batches, found.train_x)
    assert len(load(Data(kind="image_folder", file=str(tmp_path / "train"), test_fraction=0.4)).test_y) == 4
    file = save(tmp_path / "train" / "blue" / "3.PNG", "navy")
    assert load(data).fingerprint != found.fingerprint
    file.write_text("junk")
    with pytest.raises(BadInput, match=r"sample 3 cannot be read: .*3\.PNG"):
        load(data)


@pytest.mark.parametrize(
    ("sample", "labels", "shape"),
    [
        ([0.5] * 784, [0, 1], (1, 28, 28)),
        ("To be", ["A", "a"], (5,)),
        (["1", "Mon", "NO_QUERY", "u", "hi"], [0, 1], (160,)),
    ],
    ids=["FEMNIST", "Shakespeare", "Sent140"],
)
def test_leaf(tmp_path, sample, labels, shape):
    for part in ("train", "test"):
        (tmp_path / part).mkdir()
        for k, label in enumerate(labels):
            users = {f"u{k}": {"x": [sample] * 10, "y": [label] * 10}}
            (tmp_path / part / f"{k}.json").write_text(json.dumps({"users": list(users), "user_data": users}))
    data = Data(kind="leaf", file=str(tmp_path), partition="groups")
    found = load(data)
    assert (found.sample_shape, len(found.test_y)) == (shape, 20)
    assert [share(data, device, 2).train.y.tolist() for device in range(2)] == [[0] * 10, [1] * 10]
    np.testing.assert_array_equal(*read_rows([sample], data, found.schema).batches, found.train_x[:1])
    assert len(load(Data(kind="leaf", file=str(tmp_path / "train"), test_fraction=0.4)).test_y) == 8


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("{", "cannot be read as JSON"),
        ("[]", "not a LEAF file"),
        ('{"user_data": {"u": {"x": [1], "y": []}}}', "user u: needs"),
        ('{"user_data": {"u": {"x": ["1.jpg"], "y": [1]}}}', "names of images"),
    ],
)
def test_unusable_leaf(tmp_path, text, error):
    (tmp_path / "a.json").write_text(text)
    with pytest.raises(BadInput, match=error):
        load(Data(kind="leaf", file=str(tmp_path / "a.json")))


def test_classes_one_folder_further_down_get_a_warning(tmp_path):
    for folder in ("seg_train/red", "seg_train/blue", "seg_test/red", "seg_test/blue"):
        save(tmp_path / folder / "0.png", "red")
    assert "seg_test/blue" in str(load(Data(kind="image_folder", file=str(tmp_path))).schema.warnings)
    assert "images are in" not in str(
        load(Data(kind="image_folder", file=str(tmp_path / "seg_train"))).schema.warnings
    )
