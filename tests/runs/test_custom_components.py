"""Custom components: found, called, checked, and run by real devices."""

import json
import shutil
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import torch
from safetensors.torch import save_file

from hearsay.sweeps.analysis.export import write_tables
from hearsay.sweeps.points.axes import parse_axes
from hearsay.sweeps.points.grid import lay_out_grid
from node.builtin.assembly import prepare_custom_components
from node.lifecycle.custom_components import with_custom_components_from_disk
from node.workloads.trained import build_model, load_trained
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import custom_components
from protocol.experiment.files.toml_file import by_content, dump, load
from protocol.host.storage.run_files import folder_id
from protocol.wire.messages.from_coordinator import Welcome
from tests.support.data import schema_of
from tests.support.quadratic import EXAMPLES, QUADRATIC
from tests.support.rehearsal import rehearse
from tests.support.runs import parameters

LAB = """
import numpy as np
import torch
from torch import nn
import hearsay

def data(seed, num_samples=160, labels="classes"):
    rng = np.random.default_rng(seed)
    x = rng.standard_normal((num_samples, 3))
    y = (x[:, 0] > 0) if labels == "classes" else x @ [1, 2, 3]
    return hearsay.Dataset(x, y, groups=np.arange(num_samples) % 4)

class Pairs(torch.utils.data.Dataset):
    def __len__(self): return 80
    def __getitem__(self, k): return torch.full((3,), k / 80), int(k % 2)

def pairs(): return hearsay.Dataset(Pairs(), test_x=Pairs())

def model(sample_shape, num_classes, width=8, drop=0.0):
    layers = nn.Linear(*sample_shape, width), nn.ReLU(), nn.Dropout(drop), nn.Linear(width, num_classes)
    return nn.Sequential(*layers)

class Masked(nn.Linear):
    def __init__(self, sample_shape, num_classes):
        super().__init__(*sample_shape, num_classes)
        self.register_buffer("mask", torch.rand(sample_shape))
    def forward(self, x):
        return super().forward(x * self.mask)

def broken(sample_shape): return nn.Linear("three", 2)
def no_module(): return 3
def narrow(sample_shape): return nn.Sequential(nn.Linear(99, 2))

class Absolute(hearsay.Task):
    score = "loss"
    def loss(self, model, batch): return (model(batch.x)[:, 0] - batch.y).abs().mean()
    def evaluate(self, model, data):
        assert not model.training
        return {"loss": self.loss(model, data), "num_samples": len(data.y)}

class Silent(Absolute):
    def sample(self, model, data, generator): return 1 / 0  # no sample

class Mute(hearsay.Task):
    def loss(self, model, batch): return model(batch.x).mean()

class Garbled(hearsay.NumberFormat):
    def encode(self, x, rng): return x / "two"
    def decode(self, codes): return codes

class Failing(Absolute):
    def evaluate(self, model, data): return {"loss": 1 / 0}

def halves(labels, num_devices): return np.array_split(np.arange(len(labels)), num_devices)
def masks(labels, num_devices): return [np.arange(len(labels)) % num_devices == k for k in range(num_devices)]
def twice(labels, num_devices): return [np.arange(20)] * num_devices

def slow_sgd(parameters, learning_rate, factor=0.5):
    return torch.optim.SGD(parameters, lr=factor * learning_rate)
"""
FILE = """
devices = 4
rounds = 3
[data]
kind = "lab:data"
[model]
kind = "lab:model"
width = 5
"""


@pytest.fixture
def study(tmp_path):
    """Return an experiment file with a file of the user's own beside it."""
    (tmp_path / "lab.py").write_text(LAB)
    (tmp_path / "e.toml").write_text(FILE)
    return tmp_path / "e.toml"


def test_options_stand_beside_the_name(study):
    experiment = load(study, ("model.drop=0.5",))
    assert dict(experiment.model.options) == {"width": 5, "drop": 0.5}
    assert custom_components(experiment) == {
        key: f"{study.parent}/lab.py:{key[:-5]}" for key in ("data.kind", "model.kind")
    }


@pytest.mark.parametrize(
    "overrides", [(), ("model.hidden=[3,4]",), ("data.partition=lab:halves", "data.names=['a','b']")]
)
def test_dumped_experiment_is_the_same(study, overrides):
    experiment = load(study, overrides)
    (study.parent / "again.toml").write_text(dump(experiment))
    assert load(study.parent / "again.toml") == experiment


def test_messages_name_no_code(study, tmp_path):
    """A device calls only what a file in the run folder names."""
    forged = load(study, ("data.kind=os:system", "data.command=true"))
    welcome = Welcome(
        run_id="r",
        correction_epoch=0,
        device=0,
        incarnation=0,
        experiment=forged,
        run_dir=str(tmp_path / "run"),
    )
    (tmp_path / "run").mkdir()
    (tmp_path / "run/experiment.toml").write_text(dump(load(study)))
    with pytest.raises(BadInput, match="does not see the folder of this run"):
        with_custom_components_from_disk(welcome)
    welcome = welcome.model_copy(update={"folder_id": folder_id(welcome.run_dir)})
    assert with_custom_components_from_disk(welcome).experiment == load(study)


def test_folder_with_a_colon(study, tmp_path):
    folder = shutil.copytree(study.parent, tmp_path / "12:30", ignore=shutil.ignore_patterns("12:30"))
    experiment = load(folder / study.name)
    assert Experiment.model_validate_json(experiment.model_dump_json()) == experiment


def test_sweep_over_options(study):
    """One of them is also a key of built-in models."""
    grid = lay_out_grid(study, (), parse_axes(["model.width=5,6", "model.drop=0.1,0.5"]))
    assert [point.settings for point in grid.points] == [
        {"model.width": width, "model.drop": drop} for width in (5, 6) for drop in (0.1, 0.5)
    ]


def test_another_kind_drops_options(study):
    assert load(study, ("model.kind=mlp",)).model.options == ()
    assert dict(load(study, ("model.kind=lab:no_module", "model.depth=2")).model.options) == {"depth": 2}


@pytest.mark.parametrize(
    ("override", "left"), [("rule=weighted_mean", {"momentum": 0.4}), ("correction=none", {"liars": 1})]
)
def test_another_kind_keeps_options_of_other_part(override, left):
    lab = load(EXAMPLES / "lab/learning.toml", (f"aggregation.{override}",))
    assert dict(lab.aggregation.options) == left


def test_part_relative_to_override(study, tmp_path, monkeypatch):
    (tmp_path / "here").mkdir()
    (tmp_path / "here/net.py").write_text(LAB)
    monkeypatch.chdir(tmp_path / "here")
    assert load(study, ("model.kind=net:model",)).model.kind == f"{tmp_path}/here/net.py:model"


@pytest.mark.parametrize(
    ("override", "error"),
    [
        (
            "model.kind=nets:model",
            "model.kind = nets:model: there is no file {}/nets.py, and no installed module nets",
        ),
        ("model.kind=lab:mode", "model.kind = lab:mode: there is no function 'mode'; did you mean 'model'?"),
        ("model.widht=3", "model.widht: lab:model has no parameter 'widht'; did you mean 'width'?"),
        ("model.kind=lab:no_module", "model.kind = lab:no_module: returns int; return a torch.nn.Module"),
        ("model.kind=lab:narrow", "model.kind = lab:narrow: does not fit samples of shape (3,) and "),
        ("data.partition=lab:masks", "data.partition = lab:masks: must return a list of 4 arrays of indices"),
        ("task.kind=lab:Mute", "task.kind = lab:Mute: lacks the method evaluate"),
        (
            "codec.kind=lab:no_module",
            "codec.kind = lab:no_module: returns int; return a hearsay.NumberFormat",
        ),
        ("data.partition=lab:twice", "data.partition = lab:twice: assigns a sample to two devices"),
        ("model.kind=lab:slow_sgd", "model.kind = lab:slow_sgd: needs the option parameters"),
        ("data.kind=lab:model", "data.kind = lab:model: needs the option sample_shape"),
    ],
)
def test_unusable_part(shell, study, override, error):
    code, _, stderr = shell("plan", study, "--set", override)
    assert code == 2
    assert error.format(study.parent) in stderr
    assert (
        len(
            stderr.removeprefix(
                f"hearsay: note: {override.replace('=', ' = ')} drops model.width\n"
            ).splitlines()
        )
        == 1
    )


def test_error_in_users_file(shell, study, tmp_path):
    """It is shown once, with the lines of the user's file only."""
    code, _, stderr = shell("run", study, "--set", "model.kind=lab:broken", "--out", tmp_path / "run")
    assert code == 2
    assert stderr.count("error in lab.py") == stderr.count("TypeError") == 1
    assert 'return nn.Linear("three", 2)' in stderr
    assert "node/learning" not in stderr
    assert "node/workloads" not in stderr
    assert not (tmp_path / "run").exists()


@pytest.mark.parametrize(
    ("override", "error"),
    [("codec.kind=lab:Garbled", TypeError), ("aggregation.correction=lab:no_module", BadInput)],
)
def test_parts_of_exchange_are_tried_before_the_start(study, monkeypatch, override, error):
    """By each device: the coordinator cannot try them for devices that are started elsewhere."""
    monkeypatch.chdir(study.parent)
    with pytest.raises(error):
        prepare_custom_components(load(study, (override,)))


def test_saved_model_with_constant_buffers(study, tmp_path):
    experiment = load(study, ("model.kind=lab:Masked",))
    trained = build_model(experiment, schema_of(experiment))
    trained.x.fill_(1)
    save_file(trained.state(), tmp_path / "device-0.safetensors")
    again, x = load_trained(experiment, tmp_path / "device-0.safetensors"), torch.ones(1, 3)
    assert torch.equal(again(x), trained.module(x))


@pytest.mark.processes
def test_run_with_custom_components(shell, study, tmp_path):
    settings = (
        "data.labels=numbers",
        "task.kind=lab:Absolute",
        "data.partition=groups",
        "training.optimiser=lab:slow_sgd",
    )
    overrides = [part for one in settings for part in ("--set", one)]
    code, stdout, stderr = shell("run", study, *overrides, "--json", "--no-figure", "--out", tmp_path / "run")
    assert code == 0, stderr
    summary = json.loads(stdout)
    assert summary["score"] == {"name": "test_loss", "higher_is_better": False}
    assert summary["score_worst"] >= summary["score_mean"] > 0
    clients = pd.read_csv(write_tables([tmp_path / "run"], "csv", None)[-1])
    assert clients["test_num_samples"].sum() == clients["num_test"].sum() == 32
    assert summary["accuracy_mean"] is None
    shutil.rmtree(tmp_path / "run" / "logs", ignore_errors=True)
    study.unlink()
    (study.parent / "lab.py").unlink()  # a run can be repeated from its folder alone
    again = tmp_path / "run" / "experiment.toml"
    code, _, stderr = shell("run", again, "--no-figure", "--out", tmp_path / "again")
    assert code == 0, stderr
    first, second = (parameters(tmp_path / name) for name in ("run", "again"))
    assert all(np.array_equal(first[name], second[name]) for name in first)


WATCHED = """
import weakref
import numpy as np
from torch import nn
import hearsay

opened = []

def data():
    x = np.random.default_rng(0).standard_normal((160, 3), dtype=np.float32)
    opened.append(weakref.ref(x))
    return hearsay.Dataset(x, x[:, 0] > 0)

class Model(nn.Linear):
    def __init__(self, log):
        super().__init__(3, 2)
        self.log = log
    def forward(self, x):
        with open(self.log, "a") as file:
            print([one() is not None for one in opened], file=file)
        return super().forward(x)

def named():
    alive = data()
    return hearsay.Dataset([{"x": x, "z": x, "label": int(x[0] > 0)} for x in opened[-1]()])

class Normed(Model):
    def __init__(self, log):
        super().__init__(log)
        self.norm = nn.BatchNorm1d(3)
    def forward(self, x, z):
        return super().forward(self.norm(x + z))
"""


@pytest.mark.processes
@pytest.mark.parametrize(
    ("data", "model", "transport", "held"),
    [
        ("data", "Model", "zmq", "[False]"),
        ("data", "Model", "memory", "[True]"),  # threads share one copy
        ("named", "Normed", "zmq", "[True]"),  # items are read on demand, also to find running statistics
    ],
)
def test_device_opens_data_once_and_keeps_its_share(shell, tmp_path, data, model, transport, held):
    (tmp_path / "watched.py").write_text(WATCHED)
    (tmp_path / "e.toml").write_text(
        f'devices = 2\nrounds = 2\ndata.kind = "watched:{data}"\nmodel.kind = "watched:{model}"\n'
        f'model.log = "{tmp_path}/held.txt"\ntransport.kind = "{transport}"\n'
    )
    code, _, stderr = shell("run", tmp_path / "e.toml", "--no-figure", "--out", tmp_path / "run")
    assert code == 0, stderr
    assert (tmp_path / "held.txt").read_text().splitlines()[-1] == held


@pytest.mark.processes
def test_all_devices_of_a_worker_see_what_the_data_function_has_set(shell, tmp_path):
    (tmp_path / "watched.py").write_text(WATCHED)
    (tmp_path / "e.toml").write_text(
        f'devices = 12\nrounds = 1\ndata.kind = "watched:data"\nmodel.kind = "watched:Model"\n'
        f'model.log = "{tmp_path}/held.txt"\nresources.devices_per_process = 4\n'
    )
    code, _, stderr = shell("run", tmp_path / "e.toml", "--no-figure", "--out", tmp_path / "run")
    assert code == 0, stderr
    assert "[]" not in (tmp_path / "held.txt").read_text()


@pytest.mark.processes
def test_error_in_a_round(shell, study, tmp_path):
    overrides = ("--set", "task.kind=lab:Failing", "--set", "data.labels=numbers")
    code, stdout, stderr = shell("run", study, *overrides, "--no-figure", "--out", tmp_path / "run")
    assert code == 1
    assert (stdout + stderr).count("ZeroDivisionError") == 1


@pytest.mark.processes
def test_error_in_a_sample(shell, study, tmp_path):
    """It costs the sample, and no other result."""
    overrides = ("--set", "task.kind=lab:Silent", "--set", "data.labels=numbers")
    code, stdout, stderr = shell("run", study, *overrides, "--no-figure", "--out", tmp_path / "run")
    assert code == 0, stderr
    line = 1 + LAB[: LAB.index("# no sample")].count("\n")
    assert f"no sample: lab.py, line {line}: ZeroDivisionError: division by zero\n" in stdout
    summary = json.loads((tmp_path / "run/summary.json").read_text())
    assert summary["devices_lost"] == []
    assert summary["consensus_distance"] > 0


def quadratic_losses():
    """Return curvatures and minima, shape (devices, parameters)."""
    i, k = np.meshgrid(np.arange(8), np.arange(8), indexing="ij")
    return 0.5 + (3 * i + 5 * k) % 8 / 8, (5 * i + 3 * k) % 8 - 3.5


def test_gossip_stops_where_algebra_says(simulated):
    """D-PSGD ends at x = W (x - eta a (x - b)), solved for each parameter."""
    eta = 0.25  # large, so that few rounds reach the fixed point
    settings = ("rounds=60", f"training.learning_rate={eta}", "aggregation.correction=none")
    run = simulated(*settings, file=QUADRATIC)
    found = np.array(list(run.parameters().values()))
    a, b = quadratic_losses()
    W = sum(np.roll(np.eye(8), shift, axis=0) for shift in (-1, 0, 1)) / 3
    right = eta * W @ (a * b)
    rest = [np.linalg.solve(np.eye(8) - W @ np.diag(1 - eta * a[:, k]), right[:, k]) for k in range(8)]
    np.testing.assert_allclose(found, np.transpose(rest), atol=1e-4)
    distance = np.abs(np.transpose(rest) - (a * b).sum(0) / a.sum(0)).max()
    assert run.summary["score_worst"] == pytest.approx(distance, abs=1e-3)


@pytest.mark.parametrize(
    "settings",
    [
        ("rounds=50", "training.local_steps=5"),
        ("rounds=85", "graph.kind=torus", "training.momentum=0.5"),
        ("rounds=100", "training.local_steps=5", "codec.parameters=turns", "codec.turns=2"),
        pytest.param(
            ("rounds=350", "radio.kind=digital", "radio.tx_power_dbm=-5", "codec.packet_bytes=16"),
            marks=pytest.mark.release,
        ),
    ],
)
def test_exact_diffusion_finds_minimum(settings):
    run = rehearse(load(QUADRATIC, (*settings, "runtime.checkpoint_every=0")))
    found = np.array(list(run.parameters.values()))
    a, b = quadratic_losses()
    assert found.shape == (8, 8)
    assert np.abs(found - (a * b).sum(0) / a.sum(0)).max() < 1e-4
    assert np.ptp(found, axis=0).max() < 1e-4
    links = [link for reports in run.reports.values() for one in reports for link in one.links.values()]
    assert sum(link.packets_lost for link in links) > 100 or "radio.kind=digital" not in settings


@pytest.mark.parametrize(("radio", "correction"), [("ideal", "none"), ("digital", "exact_diffusion")])
def test_exact_diffusion_needs_deadlines_for_both_ends(radio, correction):
    """Only with acknowledgements both ends of a link drop a late frame."""
    settings = {"aggregation": {"round_deadline_air_s": 0.2}, "radio": {"kind": radio}}
    assert Experiment.model_validate(settings).correction == correction


def test_exact_diffusion_needs_regular_exchanges(study):
    assert load(study, ("codec.parameters=turns",)).correction == "exact_diffusion"
    assert load(study, ("codec.parameters=lab:rare",)).correction == "none"


def test_content_of_own_files_counts(study):
    before = by_content(load(study))
    (study.parent / "lab.py").write_text(LAB + "\n")
    assert by_content(load(study)) != before


@pytest.mark.processes
def test_files_of_one_name(shell, study, tmp_path):
    (tmp_path / "other").mkdir()
    (tmp_path / "other/lab.py").write_text(LAB.replace("width=8", "width=9"))
    model = ("--set", "model.kind=other.lab:model", "--set", "rounds=1")
    code, _, stderr = shell("run", study, *model, "--no-figure", "--out", tmp_path / "run")
    assert code == 0, stderr
    assert (
        "width=9"
        in Path(custom_components(load(tmp_path / "run/experiment.toml"))["model.kind"][:-6]).read_text()
    )
