"""Datasets: contents, a separate test set, and shares that partition the training set."""

import numpy as np
import pytest
import torch
from sklearn.datasets import load_digits

from coordinator.control.interrupt import Interrupt
from coordinator.run import run
from hearsay.planning.calibration import NullView
from node.learning.training import Trainer
from node.workloads.data.datasets import forget_data
from node.workloads.data.kinds import built_in
from node.workloads.models.build import build
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.learning import Data, Model, Training
from tests.support.data import load, opened, parts, share
from tests.support.image_files import small_cifar

DIGITS, SYNTHETIC = Data(), Data(kind="synthetic")
CIFAR, CIFAR_CONTENTS = small_cifar()


@pytest.fixture
def images(tmp_path, monkeypatch):
    """Install a small CIFAR-10 of 30 training and 6 test images; yield its settings."""
    monkeypatch.setenv("HEARSAY_DATA", str(tmp_path))
    monkeypatch.setenv("HEARSAY_CACHE", str(tmp_path / "cache"))
    monkeypatch.setattr(built_in, "IMAGE_SETS", {"cifar10": CIFAR})
    for name, data in CIFAR_CONTENTS.items():
        (tmp_path / name).write_bytes(data)
    forget_data()
    yield Data(kind="cifar10", min_samples_per_device=1)
    forget_data()


def rows(x):
    """Return samples as sorted bytes, for comparison in any order."""
    return sorted(sample.tobytes() for sample in np.ascontiguousarray(x))


def test_digits_match_scikit_learn():
    dataset = load(DIGITS, 1)
    assert (dataset.sample_shape, dataset.num_outputs) == ((1, 8, 8), 10)
    assert dataset.train_x.dtype == dataset.test_x.dtype == np.float32
    x, y = (
        np.concatenate((dataset.train_x, dataset.test_x)),
        np.concatenate((dataset.train_y, dataset.test_y)),
    )
    assert (x.min(), x.max()) == (0, 1)
    pixels, labels = load_digits(return_X_y=True)
    assert rows((16 * x).reshape(-1, 64).astype(np.float64)) == rows(pixels)
    images = {pixel.tobytes(): label for pixel, label in zip(pixels, labels, strict=True)}
    assert [images[(16 * sample.astype(np.float64)).tobytes()] for sample in x] == y.tolist()


def test_size_and_labels_of_synthetic():
    data = Data(kind="synthetic", num_samples=300, num_features=7, num_classes=6, test_fraction=0.25)
    dataset = load(data, 1)
    assert dataset.train_x.shape == (225, 7)
    assert dataset.test_x.shape == (75, 7)
    assert dataset.sample_shape == (7,)
    assert dataset.train_x.dtype == np.float32
    labels = np.concatenate((dataset.train_y, dataset.test_y))
    assert np.bincount(labels).tolist() == [50] * 6


def test_distribution_of_synthetic():
    """Unit noise around class means at a mean distance of 3."""
    data = Data(kind="synthetic", num_samples=20_000, num_classes=4)
    dataset = load(data, 5)
    means = np.array([dataset.train_x[dataset.train_y == label].mean(axis=0) for label in range(4)])
    noise = dataset.train_x - means[dataset.train_y]
    assert noise.std() == pytest.approx(1, abs=0.01)
    distances = np.linalg.norm(means[:, np.newaxis] - means, axis=2)[np.triu_indices(4, 1)]
    assert distances.mean() == pytest.approx(3, abs=0.4)


@pytest.mark.parametrize("data", [DIGITS, SYNTHETIC], ids=["digits", "synthetic"])
@pytest.mark.parametrize("test_fraction", [0.2, 0.5])
def test_test_set_is_disjoint(data, test_fraction):
    dataset = load(data.model_copy(update={"test_fraction": test_fraction}), 1)
    num_test, num_train = len(dataset.test_y), len(dataset.train_y)
    assert num_test == round(test_fraction * (num_test + num_train))
    train, test = set(rows(dataset.train_x)), set(rows(dataset.test_x))
    assert len(train) == num_train  # all samples differ, so disjoint samples have disjoint indices
    assert not train & test


@pytest.mark.parametrize("data", [DIGITS, SYNTHETIC], ids=["digits", "synthetic"])
def test_split_depends_on_seed(data):
    first, other = load(data, 1), load(data, 2)
    forget_data()
    again = load(data, 1)
    assert again is not first
    assert np.array_equal(again.train_x, first.train_x)
    assert np.array_equal(again.test_y, first.test_y)
    assert rows(other.test_x) != rows(first.test_x)


def test_dataset_is_loaded_once():
    """Devices that are threads share the copy."""
    assert opened(DIGITS, 0, 2)[0].found is opened(Data(), 1, 2)[0].found


@pytest.mark.parametrize("kind", ["iid", "dirichlet", "shards", "quantity"])
def test_shares_partition_training_set(kind):
    data, num_devices = Data(partition=kind), 6
    dataset = load(data, 3)
    shares = [share(data, device, num_devices, seed=3) for device in range(num_devices)]
    assert rows(np.concatenate([mine.train.x for mine in shares])) == rows(dataset.train_x)
    assert np.array_equal(
        np.sort(np.concatenate([mine.train.y for mine in shares])),
        np.sort(dataset.train_y),
    )
    labels = {sample.tobytes(): label for sample, label in zip(dataset.train_x, dataset.train_y, strict=True)}
    for mine, part in zip(shares, parts(data, num_devices, seed=3), strict=True):
        assert len(mine.train.y) == len(part) >= data.min_samples_per_device
        assert [labels[sample.tobytes()] for sample in mine.train.x.numpy()] == mine.train.y.tolist()
        assert np.array_equal(mine.test.x, dataset.test_x)
        assert np.array_equal(mine.test.y, dataset.test_y)


def test_shares_depend_on_seed():
    first, again, other = (share(DIGITS, 0, 4, seed=seed).train.x for seed in (1, 1, 2))
    assert torch.equal(first, again)
    assert first.shape != other.shape or not torch.equal(first, other)


def test_more_devices_than_samples():
    with pytest.raises(BadInput, match="devices"):
        share(DIGITS, 0, 1000, seed=1)


def test_synthetic_is_learnable():
    data = Data(kind="synthetic", num_classes=4)
    model = build(Model(kind="mlp"), (data.num_features,), data.num_classes, seed=1)
    trainer = Trainer(model, share(data, 0, 1, seed=1), Training(), seed=1, device=0)
    assert trainer.evaluate()["accuracy"] < 0.45
    trainer.local_sgd(60)
    assert trainer.evaluate()["accuracy"] > 0.75


def test_images_have_their_own_test_set(images):
    dataset = load(images, 1)
    assert (dataset.train_x.shape, dataset.train_x.dtype) == ((30, 3, 32, 32), np.float32)
    assert (dataset.test_x.shape, dataset.test_x.dtype) == ((6, 3, 32, 32), np.float32)
    assert (dataset.sample_shape, dataset.num_outputs, dataset.found) == ((3, 32, 32), 10, "complete")
    assert dataset.test_y.tolist() == list(CIFAR_CONTENTS["test_batch.bin"][::3073])
    other = load(images.model_copy(update={"test_fraction": 0.9}), 2)
    assert np.array_equal(other.train_x, dataset.train_x)
    assert np.array_equal(other.test_x, dataset.test_x)


@pytest.mark.parametrize("kind", ["iid", "dirichlet", "quantity"])
def test_shares_partition_images(images, kind):
    data = images.model_copy(update={"partition": kind})
    dataset = load(data, 3)
    shares = [share(data, device, 4, seed=3) for device in range(4)]
    assert rows(np.concatenate([mine.train.x for mine in shares])) == rows(
        CIFAR.normalise(built_in.open_images(CIFAR).train_x)
    )
    for mine, part in zip(shares, parts(data, 4, seed=3), strict=True):
        assert np.array_equal(mine.train.y, dataset.train_y[part])
        assert mine.train.x.dtype == mine.test.x.dtype == torch.float32
        assert mine.test.x.data_ptr() == shares[0].test.x.data_ptr(), "mapped, not copied"


def test_whole_image_sets_are_not_copied(images, monkeypatch):
    mapped = built_in.open_images(CIFAR)
    monkeypatch.setattr(built_in, "open_images", lambda _: mapped)
    assert np.shares_memory(share(images).test.x.numpy(), mapped.test_x)
    mapped.train_x[:] = 0
    assert share(images).train.x[:, 0].std() < 1e-6, "training pixels are read from the mapping"


@pytest.mark.parametrize("dataset", ["digits", "synthetic", "cifar10"])
def test_max_samples(images, dataset):
    data = images.model_copy(update={"kind": dataset})
    whole = load(data, 1)
    some = load(data.model_copy(update={"max_samples": 20, "max_test_samples": 4}), 1)
    assert (len(some.train_x), len(some.train_y), len(some.test_x), len(some.test_y)) == (20, 20, 4, 4)
    for part in ("train", "test"):
        x, y = getattr(whole, f"{part}_x"), getattr(whole, f"{part}_y")
        label = {sample.tobytes(): of for sample, of in zip(x, y, strict=True)}
        chosen = getattr(some, f"{part}_x")
        assert len(set(rows(chosen))) == len(chosen)
        assert [label[sample.tobytes()] for sample in chosen] == getattr(some, f"{part}_y").tolist()
    wanted = data.model_copy(update={"max_samples": 20})
    first, other = load(wanted, 1), load(wanted, 2)
    forget_data()
    assert np.array_equal(load(wanted, 1).train_x, first.train_x)
    assert rows(other.train_x) != rows(first.train_x)
    more = load(data.model_copy(update={"max_samples": 10**6, "max_test_samples": 10**6}), 1)
    assert np.array_equal(more.train_x, whole.train_x)
    assert np.array_equal(more.test_y, whole.test_y)


@pytest.mark.parametrize(
    "data",
    [
        DIGITS,
        SYNTHETIC,
        Data(test_fraction=0.33, max_samples=1300),
        Data(max_samples=99),
        Data(test_fraction=1e-6),
    ],
)
def test_num_train(data):
    assert data.num_train == len(load(data, 1).train_y)


class Unused:
    """A launcher that must not be used."""

    bind = ""

    def prepare(self, experiment, interrupt):
        pytest.fail("devices are about to be started")


@pytest.mark.parametrize(
    ("devices", "data", "reason"),
    [
        (200, Data(), "1438 training samples cannot give 200 devices 8 each .*; at most 179 devices fit"),
        (100, Data(partition="shards", shards_per_device=20), "too few for 2000 shards"),
    ],
)
def test_too_few_samples_are_refused(tmp_path, devices, data, reason):
    with Interrupt.caught() as interrupt, pytest.raises(BadInput, match=reason):
        run(Experiment(devices=devices, data=data), tmp_path / "run", NullView.opened, interrupt, Unused())
    assert not (tmp_path / "run").exists()
