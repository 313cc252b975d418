"""No device gets the personalised tensors or the training state of another, from coordinator or folder."""

import json
from pathlib import Path

import numpy as np
import pytest
import torch
from safetensors import safe_open
from safetensors.torch import load_file, save_file

from coordinator.control.file_server import FileServer
from coordinator.control.roster import Roster
from coordinator.network.network import lay_out
from coordinator.results.folder.resume_point import ResumePoint
from node.host.checkpoint import read_checkpoint, write_checkpoint
from node.learning.model.flat_model import flatten
from node.learning.model.model_file import save_model
from node.workloads.export import export_model
from node.workloads.trained import build_model, load_teacher
from protocol.data.labels import LabelCode
from protocol.data.schema import SampleForm, Schema
from protocol.data.stored import StoredData
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import dump
from protocol.host.notes import take_warnings
from protocol.stored.earlier_run import start_files
from protocol.wire.file_transfer import ReadPiece
from protocol.wire.messages.base import pack
from protocol.wire.messages.from_coordinator import Resume
from protocol.wire.messages.from_device import Hello
from tests.support.builders import make_ready

SECRET = 1234.5
MARK = np.float32(SECRET).tobytes()
LOCAL = ("*.bias",)
SCHEMA = Schema(
    form=SampleForm(shape=(4,)), labels=LabelCode(kind="numbers", num_outputs=3, is_float=True), num_train=1
)
SITE_DATA = {"kind": "table", "file": "site-{device}.csv", "label": "y"}
STORED = Path(__file__).parents[2] / "releases/stored"
CHECKPOINT = "checkpoints/device-0-2.safetensors"
CPU = torch.device("cpu")


@pytest.fixture(autouse=True)
def _small_pieces(monkeypatch):
    monkeypatch.setattr("coordinator.control.file_server.PIECE_BYTES", 101)
    yield
    take_warnings()


def experiment_of(start_from="", local=LOCAL, devices=3, **settings):
    model = {"kind": "mlp", "hidden": [5], "local": local, "start_from": str(start_from)}
    return Experiment(devices=devices, model=model, **settings)


def write_run(folder, **settings):
    """Write a run of two devices, whose weights are 1 and whose personalised biases are SECRET."""
    experiment = experiment_of(devices=2, **settings)
    (folder / "experiment.toml").write_text(dump(experiment))
    data = StoredData(is_local=False, fingerprints=(), encoding=SCHEMA)
    (folder / "data.json").write_text(data.model_dump_json())
    model = build_model(experiment, SCHEMA)
    for name, tensor in model.module.state_dict().items():
        tensor.fill_(SECRET if name.endswith("bias") else 1)
    for device in range(2):
        save_model(model, folder / f"device-{device}.safetensors", {"device": str(device)})
    return experiment


def rewrite_as_release_0_5(folder):
    for file in folder.glob("device-*"):
        with safe_open(file, "pt") as opened:
            metadata = {name: opened.metadata()[name] for name in ("device", "not_shared")}
        save_file({name: one.clone() for name, one in load_file(file).items()}, file, metadata)


def download(folder, experiment, device, name):
    """Return a file with the bytes that the coordinator sends to a device."""
    point = ResumePoint(2, {device: Resume(rounds=2, checkpoint="", parameters=CHECKPOINT)})
    roster = Roster(experiment, "a-run", str(folder), lay_out(experiment), resumes_at=point)
    peer = b"a device"
    roster.receive(peer, Hello(pid=1, host="h", rank=device), 0.0)
    roster.receive(peer, make_ready(device), 0.0)
    server = FileServer(folder, roster)
    content = b""
    while True:
        answer, piece = server.answer(peer, [pack(ReadPiece(file=name, offset=len(content))), b""], 0.0)
        if error := json.loads(answer).get("error"):
            raise OSError(error)
        if not piece:
            break
        content += piece
    copy = folder / f"site-{device}" / name
    copy.parent.mkdir(parents=True, exist_ok=True)
    copy.write_bytes(content)
    return copy


def starts_with_secret(experiment, device, files):
    """Build the first model of a device, check its shared tensors, and say whether it has any SECRET."""
    tensors = build_model(experiment, SCHEMA, device, files).module.state_dict()
    assert all((one == 1).all() for name, one in tensors.items() if name.endswith("weight"))
    return any((one == SECRET).any() for one in tensors.values())


@pytest.mark.parametrize("is_old", [False, True])
@pytest.mark.parametrize(
    ("source", "settings"),
    [("run", {}), ("run", {"local": ()}), ("run", {"rounds": 0}), ("renamed file", {}), ("export", {})],
)
def test_only_the_owner_starts_from_personalised_tensors(tmp_path, is_old, source, settings):
    earlier = write_run(tmp_path)
    if is_old:
        rewrite_as_release_0_5(tmp_path)
    place = tmp_path if source == "run" else tmp_path / "copy"
    if source == "export":
        export_model(earlier, tmp_path, 0, place)
    elif source == "renamed file":
        place.mkdir()
        place = (tmp_path / "device-0.safetensors").rename(place / "device-2.safetensors")
    later = experiment_of(place, **settings)
    for device, is_owner in ((0, True), (2, False)):
        copy = download(tmp_path, later, device, "start_from/0")
        assert (MARK in copy.read_bytes()) == is_owner
        for files in ({copy: 1}, start_files(str(place), device)):
            assert starts_with_secret(later, device, files) == is_owner
            assert ("belong to another device" in str(take_warnings())) != is_owner


def test_a_client_gets_only_the_shared_tensors_of_its_server(tmp_path):
    write_run(tmp_path, aggregation={"kind": "server"}, graph={"kind": "star"})
    later = experiment_of(tmp_path)
    own, of_server = (download(tmp_path, later, 1, f"start_from/{index}") for index in range(2))
    assert MARK not in of_server.read_bytes()
    assert starts_with_secret(later, 1, {own: 0, of_server: 1})


@pytest.mark.parametrize(
    ("settings", "is_kept"), [({}, False), ({"rounds": 0}, True), ({"aggregation": {"kind": "none"}}, True)]
)
def test_a_site_does_not_average_what_it_had_personalised(tmp_path, settings, is_kept):
    write_run(tmp_path)
    later = experiment_of(tmp_path, local=(), data=SITE_DATA, **settings)
    assert starts_with_secret(later, 0, start_files(str(tmp_path), 0)) == is_kept
    assert ("list them in model.local again" in str(take_warnings())) != is_kept
    file = tmp_path / "second.safetensors"
    save_model(build_model(later, SCHEMA), file, {"device": "0"})
    assert MARK not in download(tmp_path, experiment_of(file), 2, "start_from/0").read_bytes()


@pytest.mark.parametrize(("local", "is_old"), [(LOCAL, False), ((), True)])
def test_frozen_weights_reach_a_new_device(tmp_path, local, is_old):
    earlier = write_run(tmp_path, local=local)
    module = torch.nn.Sequential(torch.nn.Linear(2, 2).requires_grad_(False), torch.nn.Linear(2, 2))
    model = flatten(module, earlier.model, saves_frozen=True)
    for device in range(2):
        save_model(model, tmp_path / f"device-{device}.safetensors", {"device": str(device)})
    if is_old:
        rewrite_as_release_0_5(tmp_path)
    received = load_file(download(tmp_path, experiment_of(tmp_path), 2, "start_from/0"))
    assert module.state_dict().keys() - received.keys() == ({"1.bias"} if local else set())


def test_the_personalised_teacher_of_another_device_is_refused(tmp_path):
    write_run(tmp_path)
    task = {"kind": "distillation", "teacher": str(tmp_path)}
    later = Experiment(devices=3, task=task, data={"kind": "sums"}, model={"kind": "deepseek"})
    assert MARK not in download(tmp_path, later, 2, "teacher/0").read_bytes()
    load_teacher(str(tmp_path), 0)
    with pytest.raises(BadInput, match="has no model of device 2"):
        load_teacher(str(tmp_path), 2)


@pytest.fixture
def checkpoint(tmp_path):
    file = tmp_path / CHECKPOINT
    file.parent.mkdir()
    secret = torch.full((3,), SECRET)
    model = {"local": {"bias": secret}, "x": torch.arange(99.0), "frozen_hash": "abc"}
    write_checkpoint(file, {"model": model, "trainer": {"optimiser": secret, "task": "a patient"}})
    return file


def test_a_lost_device_gets_only_the_shared_parameters_of_a_checkpoint(tmp_path, checkpoint):
    copy = download(tmp_path, experiment_of(), 1, CHECKPOINT)
    assert MARK not in copy.read_bytes()
    assert b"a patient" not in copy.read_bytes()
    model = read_checkpoint(copy, CPU)["model"]
    assert (model["x"].tolist(), model["frozen_hash"]) == (list(range(99)), "abc")
    checkpoint.write_bytes(checkpoint.read_bytes()[:-1] + b"?")
    with pytest.raises(OSError, match="damaged"):
        download(tmp_path, experiment_of(), 1, CHECKPOINT)


@pytest.mark.parametrize("run", ["format2/frozen", "format3/privacy", "format4/objects"])
def test_checkpoints_of_older_releases_are_reduced_too(tmp_path, checkpoint, run):
    checkpoint.write_bytes((STORED / run / "interrupted" / CHECKPOINT).read_bytes())
    copy = download(tmp_path, experiment_of(), 1, CHECKPOINT)
    assert len(load_file(copy)) == 1
    assert read_checkpoint(copy, CPU)["model"]["x"].equal(read_checkpoint(checkpoint, CPU)["model"]["x"])


@pytest.mark.parametrize("is_truncated", [False, True])
def test_a_file_that_is_no_model_is_not_sent(tmp_path, checkpoint, is_truncated):
    if is_truncated:
        checkpoint.write_bytes(checkpoint.read_bytes()[:-1])
    later = experiment_of(checkpoint)
    copy = download(tmp_path, later, 1, "start_from/0")
    assert MARK not in copy.read_bytes()
    assert b"a patient" not in copy.read_bytes()
    with pytest.raises(BadInput):
        build_model(later, SCHEMA, 1, {copy: 1})
