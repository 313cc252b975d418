"""Predictions pass image files and PIL images through the transform of the test set."""

import numpy as np
import pandas as pd
import pytest
import torch
from PIL import Image
from torch.utils.data import Subset, default_collate

from hearsay import BadInput, Dataset
from node.workloads import prediction
from node.workloads.data.transformed_images import ImageTransform
from protocol.experiment.experiment import Experiment
from tests.support.data import opened

PIXELS = np.random.default_rng(1).integers(0, 256, (8, 6, 6, 3), np.uint8)
IMAGES = [Image.fromarray(one) for one in PIXELS]
with torch.random.fork_rng():
    torch.manual_seed(1)
    MODEL = torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(48, 2))


def scaled(image):
    return torch.tensor(np.array(image.resize((4, 4)))).permute(2, 0, 1) / 255


def normalised(image):
    return (scaled(image) - 0.5) / 0.2


class Pictures(torch.utils.data.Dataset):
    """Has the form of a data set of torchvision."""

    def __init__(self, transform):
        self.transform = transform

    def __len__(self):
        return len(IMAGES)

    def __getitem__(self, k):
        return self.transform(IMAGES[k]), k % 2


class NormalisesItself(Pictures):
    """Does more than its transform."""

    def __getitem__(self, k):
        return (self.transform(IMAGES[k]) - 0.5) / 0.2, k % 2


@pytest.fixture
def predictor(own, monkeypatch, tmp_path):
    """Return a function that gives the `predict` of a run on a data set."""

    def of(dataset):
        data = own(dataset)
        schema = opened(data, label_kind="classes")[1]
        monkeypatch.setattr(prediction, "load_of_run", lambda *_: MODEL)
        monkeypatch.setattr(prediction, "schema_of_run", lambda *_: schema)
        experiment = Experiment().model_copy(update={"data": data})
        return lambda rows: prediction.predict(experiment, tmp_path, rows, common=True)

    return of


@pytest.fixture
def files(tmp_path):
    (tmp_path / "new").mkdir()
    files = [tmp_path / f"new/{k}.png" for k in range(len(IMAGES))]
    for image, file in zip(IMAGES, files, strict=True):
        image.convert("RGBA").save(file)
    return files


def assert_plain(found, transform, images=IMAGES):
    expected = MODEL(torch.stack(list(map(transform, images)))).softmax(1).detach()
    np.testing.assert_allclose(found.probabilities, expected, atol=1e-6)


@pytest.mark.parametrize(
    ("dataset", "transform"),
    [
        (Dataset(Pictures(lambda image: -normalised(image)), test_x=Pictures(normalised)), normalised),
        (Dataset(Subset(Pictures(normalised), range(8))), normalised),
        (Dataset(Pictures(scaled)), scaled),
        (Dataset(Pictures(lambda image: image.resize((4, 4)))), scaled),
        (Dataset(Pictures(normalised), collate=default_collate), normalised),
    ],
    ids=["test set", "subset", "not normalised", "to PIL", "collate"],
)
def test_files_and_pil_images_pass_the_transform(predictor, files, dataset, transform):
    predict = predictor(dataset)
    for rows in (IMAGES, [(image, 1) for image in IMAGES], list(map(str, files)), files[0].parent):
        assert_plain(found := predict(rows), transform)
        assert found.warnings == ()
    assert found.files == tuple(map(str, files))
    for row in (IMAGES[0], files[0]):
        assert_plain(predict(row), transform, IMAGES[:1])


def test_arrays_and_tensors_never_pass_it(predictor):
    predict = predictor(Dataset(Pictures(normalised)))
    x = torch.stack(list(map(normalised, IMAGES)))
    for rows in (x, x.numpy(), list(x), Pictures(normalised)):
        assert_plain(predict(rows), normalised)
    with pytest.raises(BadInput, match="are uint8 pixels"):
        predict(PIXELS[:, :4, :4])


@pytest.mark.parametrize(
    ("dataset", "reason"),
    [
        (Dataset([(normalised(one), k % 2) for k, one in enumerate(IMAGES)]), "has no `transform`"),
        (Dataset(NormalisesItself(scaled)), "fails without its transform"),
    ],
)
def test_images_that_cannot_be_normalised_are_refused(predictor, files, dataset, reason):
    predict = predictor(dataset)
    for rows in (IMAGES, files[0]):
        with pytest.raises(BadInput, match=f"cannot be transformed .*{reason}"):
            predict(rows)


def test_host_without_the_data_takes_images_only_if_they_were_not_normalised(predictor, monkeypatch):
    small = [image.resize((4, 4)) for image in IMAGES]

    def without_data(transform):
        predict = predictor(Dataset(Pictures(transform)))
        monkeypatch.setattr(prediction, "call_custom", lambda *_: Image.open("gone.png"))
        return predict(small)

    assert_plain(found := without_data(scaled), scaled)
    assert "no transform of the test set was applied (FileNotFoundError" in found.warnings[0]
    with pytest.raises(BadInput, match=r"cannot be transformed .*gone\.png"):
        without_data(normalised)


def test_damaged_file_is_named(predictor, files):
    files[3].write_text("no image")
    with pytest.raises(BadInput, match=r"3\.png: cannot be read and transformed"):
        predictor(Dataset(Pictures(normalised)))(files)


def test_loader_opens_files_and_a_pretrained_model_gets_the_size_of_the_test_images():
    pictures = Pictures(np.asarray)
    pictures.loader = lambda _: Image.new("L", (20, 10), 7)
    assert ImageTransform.of(Dataset(pictures), fits=False)("any.png").shape == (10, 20, 3)
    assert ImageTransform.of(Dataset(pictures), fits=True)("any.png").shape == (6, 6, 3)


def test_method_of_pandas_is_no_transform():
    assert ImageTransform.of(Dataset(pd.Series(["a.png", "b.png"]), [0, 1]), fits=False) is None
