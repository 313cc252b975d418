"""A device's survey of its data, and of the sizes of data and model."""

import sys

import pytest
import torch

import node.commands.survey
from node.__main__ import main
from node.commands.survey import activation_bytes, survey
from node.workloads import images
from node.workloads.data.datasets import forget_data
from node.workloads.images.store import open_images
from node.workloads.models.build import build
from protocol.errors import EXIT_FAILED, BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import load as load_experiment
from protocol.experiment.sections.learning import Model
from protocol.wire.node_calls import Survey
from tests.support.image_files import archive, small_cifar, small_fashion

FASHION, FASHION_CONTENTS = small_fashion()
CIFAR, CIFAR_CONTENTS = small_cifar()


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """Return an empty data folder; the image sets are replaced by small ones."""
    monkeypatch.setenv("HEARSAY_DATA", str(tmp_path / "data"))
    monkeypatch.setenv("HEARSAY_CACHE", str(tmp_path / "cache"))
    small = {"fashion_mnist": FASHION, "cifar10": CIFAR}
    monkeypatch.setattr(node.commands.survey, "IMAGE_SETS", small)
    monkeypatch.setattr("node.workloads.data.kinds.built_in.IMAGE_SETS", small)
    (tmp_path / "data").mkdir()
    forget_data()
    yield tmp_path / "data"
    forget_data()


def survey_of(dataset, devices=3, **data):
    model = {"kind": "mlp", "hidden": [4]}
    settings = {"kind": dataset, "min_samples_per_device": 1} | data
    return survey(Experiment.model_validate({"devices": devices, "data": settings, "model": model}))


def put(folder, contents):
    for name, data in contents.items():
        (folder / name).write_bytes(data)


def files_in(folder):
    return sorted(path for path in folder.rglob("*"))


def test_missing_files_and_their_urls(folder):
    found = survey_of("fashion_mnist")
    assert found.data_folder == str(folder)
    assert found.data_missing == tuple(FASHION.url + name for name in FASHION.downloads)
    assert found.data_bytes == sum(map(len, FASHION_CONTENTS.values()))
    assert (found.data_found, found.data_fault) == ("", "")
    put(folder, {name: data for name, data in FASHION_CONTENTS.items() if "labels" not in name})
    assert [url.rpartition("/")[2] for url in survey_of("fashion_mnist").data_missing] == [
        "train-labels-idx1-ubyte.gz",
        "t10k-labels-idx1-ubyte.gz",
    ]


def test_survey_checks_files_and_writes_none(folder, tmp_path):
    put(folder, FASHION_CONTENTS)
    before = files_in(tmp_path)
    found = survey_of("fashion_mnist")
    assert found.data_found.split(", ") == sorted(FASHION_CONTENTS)
    assert (found.data_missing, found.data_fault) == ((), "")
    assert files_in(tmp_path) == before
    # 30 samples and 10 for testing, of 25 pixels; headers and labels are counted as pixels, too.
    assert (found.num_samples, found.num_test) == ((11, 11, 11), 11)
    assert survey_of("fashion_mnist", max_samples=6, max_test_samples=2).num_samples == (2, 2, 2)


def test_unpacked_archive(folder):
    put(folder, {CIFAR.archive: archive(CIFAR_CONTENTS)})
    open_images(CIFAR)
    found = survey_of("cifar10", devices=4)
    assert found.num_samples == (8, 8, 7, 7)
    assert found.num_test == 6
    assert found.data_found == images.store.cached_parts(CIFAR, images.files.find(CIFAR, folder))


def test_missing_batches_do_not_count(folder):
    names = (CIFAR.train[0].name, CIFAR.test[0].name)
    put(folder, {name: CIFAR_CONTENTS[name] for name in names})
    found = survey_of("cifar10")
    assert found.data_missing == ()
    assert sum(found.num_samples) == 6


def test_broken_file_is_named(folder):
    put(folder, FASHION_CONTENTS)
    broken = folder / "train-labels-idx1-ubyte"
    broken.write_bytes(broken.read_bytes()[:-1])
    found = survey_of("fashion_mnist")
    assert found.data_fault.startswith(f"{broken}: ")
    assert found.data_found == ""


def test_synthetic_data_needs_no_files():
    found = survey_of("synthetic", num_samples=100, num_features=7, num_classes=3)
    assert sum(found.num_samples) == 80
    assert found.num_test == 20
    assert found.sample_bytes == 4 * 7
    assert found.num_parameters == 7 * 4 + 4 + 2 * 4 + 4 * 3 + 3
    assert (found.data_folder, found.data_found, found.data_missing, found.data_bytes) == ("", "", (), 0)


def test_invalid_partition_is_refused():
    with pytest.raises(BadInput, match="at most"):
        survey_of("synthetic", devices=90, num_samples=100, num_classes=3)


def test_activation_bytes():
    """Autograd keeps the sample and the output of the ReLU."""
    model = build(Model(kind="mlp", hidden=(5,), norm="none"), (7,), 3, seed=1)
    assert activation_bytes(model, torch.zeros(1, 7)) == 4 * (7 + 5)


def test_missing_torch_is_reported(small, monkeypatch, capsys):
    monkeypatch.setitem(sys.modules, "node.commands.survey", None)
    assert main(["--survey", str(small)]) == EXIT_FAILED
    out, err = capsys.readouterr()
    assert out == ""
    assert len(err.splitlines()) == 1
    assert err.startswith("node: torch or one of its libraries cannot be loaded (")


def test_survey_is_one_json_object(small, capsys):
    assert main(["--survey", str(small)]) == 0
    found = Survey.model_validate_json(capsys.readouterr().out)
    assert found == survey(load_experiment(small))
