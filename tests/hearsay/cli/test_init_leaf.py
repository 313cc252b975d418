"""`hearsay init --data` for the data sets of the field: LEAF's folders, and formats that need a function."""

import re
from pathlib import Path

import numpy as np
import pytest

from hearsay.scaffold import leaf, table
from node.commands.describe import describe
from node.workloads.data.datasets import open_all
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load
from tests.support.leaf import SIZES, write_leaf

GUIDE = Path(__file__).parents[3] / "docs" / "data.md"


@pytest.fixture(autouse=True)
def in_this_process(monkeypatch):
    monkeypatch.setattr(table.questions, "describe", describe)


def initialised(data, folder, *overrides):
    text, found = table.table_experiment(data, "", overrides, folder)
    (folder / "experiment.toml").write_text(text)
    return folder / "experiment.toml", found


@pytest.mark.parametrize("given", ["femnist", "femnist/data"])
def test_each_user_is_a_client_of_every_variant(tmp_path, given):
    write_leaf(tmp_path / "femnist" / "data")
    file, found = initialised(tmp_path / given, tmp_path)
    assert found.endswith("202 training and 202 test samples; clients: 12; devices: 10")
    fedavg, fedper, local = (load(file, [f"variant={name}"]) for name in ("FedAvg", "FedPer", "Local"))
    assert (fedavg.devices, fedavg.aggregation.kind, local.aggregation.kind) == (10, "server", "none")
    assert round(fedper.aggregation.participation * fedper.devices) == 10
    whole, personal, alone = map(describe, (fedavg, fedper, local))
    assert whole.num_parameters - personal.num_parameters == (fedavg.model.hidden[-1] + 1) * 2
    for described in (whole, personal, alone):
        assert list(map(sum, described.samples_per_class)) == SIZES
        assert not described.data_warnings


@pytest.mark.parametrize("holdout", [0, 0.4])
def test_drawn_test_rows_leave_each_client_a_row_and_are_the_same_in_all_variants(tmp_path, holdout):
    write_leaf(tmp_path / "data", ["train"])
    file, _ = initialised(tmp_path / "data", tmp_path, "data.test_fraction=0.7")
    for seed in range(4):
        settings = [f"seed={seed}", f"data.holdout={holdout}"]
        ([ours], schema), ([theirs], _) = (
            open_all(load(file, [f"variant={name}", *settings]), "classes") for name in ("FedAvg", "Local")
        )
        assert len(ours.parts(schema)) == len(SIZES)
        assert ours.rows.test.tolist() == theirs.rows.test.tolist()
        assert not ours.rows.warnings


def test_the_users_of_a_table_are_the_clients_of_every_variant(tmp_path):
    rows = [f"u{user},{row / 7},{row * user / 3}" for user in range(1, 4) for row in range(30 * user)]
    (tmp_path / "users.csv").write_text("\n".join(["user,x,y", *rows]))
    settings = ["method=fedavg", "data.clients=all", "data.group=user"]
    text, _ = table.table_experiment(tmp_path / "users.csv", "y", settings, tmp_path)
    (file := tmp_path / "experiment.toml").write_text(text)
    fedavg, fedper = (load(file, [f"variant={name}"]) for name in ("FedAvg", "FedPer"))
    assert fedavg.data.partition == fedper.data.partition == "groups"
    assert describe(fedavg).num_parameters - describe(fedper).num_parameters == fedavg.model.hidden[-1] + 1


def test_texts_get_a_warning_about_the_model(tmp_path):
    write_leaf(tmp_path / "data", sample=lambda rng: str(rng.integers(1000, 9999)))
    assert "warning: this model learns little from texts" in initialised(tmp_path / "data", tmp_path)[1]


def test_other_json_files_do_not_make_a_folder_one_of_leaf(tmp_path):
    (tmp_path / "labels.json").write_text('{"images": [], "users": []}')
    assert leaf.find(tmp_path) is None


def write_pfllib(folder):
    for split in ("train", "test"):
        (folder / split).mkdir(parents=True)
        for client, size in enumerate(SIZES):
            rows = {"x": np.full((size, 1, 28, 28), client / 12, np.float32), "y": np.arange(size) % 2}
            np.savez_compressed(folder / split / f"{client}.npz", data=rows)


@pytest.mark.parametrize("given", ["MNIST", "MNIST/train/0.npz", "emnist.h5"])
def test_other_formats_are_referred_to_the_guide(tmp_path, given):
    write_pfllib(tmp_path / "MNIST")
    (tmp_path / "emnist.h5").write_bytes(b"\x89HDF\r\n\x1a\n" + bytes(100))
    with pytest.raises(BadInput, match="`hearsay docs data` has short functions"):
        initialised(tmp_path / given, tmp_path)


def test_the_function_of_the_guide_reads_the_files_of_pfllib(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_pfllib(tmp_path / "MNIST")
    blocks = re.findall(r"```\w+\n(.*?)```", GUIDE.read_text(), re.DOTALL)
    for name, word in (("clients.py", "allow_pickle"), ("experiment.toml", "clients:data")):
        (tmp_path / name).write_text(next(one for one in blocks if word in one))
    described = describe(load(tmp_path / "experiment.toml", [f"data.clients={len(SIZES)}"]))
    assert list(map(sum, described.samples_per_class)) == SIZES
