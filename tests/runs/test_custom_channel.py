"""Graph, path loss, fading and sinks of the user's own, called by the coordinator and by real devices."""

import csv
import json
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Barrier

import numpy as np
import pytest
from tensorboard.backend.event_processing.event_file_loader import EventFileLoader

from coordinator.network.network import lay_out
from coordinator.results import sinks
from coordinator.results.folder.run_folder import RunFolder
from protocol.components.loader import call, called_by_coordinator
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load
from protocol.theory.fading_distributions import (
    Fading,
    equally_likely_gains,
    gains_of,
    laplace_transform,
    survival_probability,
)
from tests.support import ROOT
from tests.support.runs import SHELL

LAB = """
import threading
from pathlib import Path
import networkx as nx
import numpy as np
from scipy.special import chndtrix, gammaincinv

def pairs(): return [(0, 1), (2, 3)]
def far(num_devices): return nx.path_graph(num_devices + 1)
def text(): return "0 1"
def broken(): return 1 / 0
def read(): return np.loadtxt("edges.txt", dtype=int)

def nothing(distance_m): pass

def rayleigh(u): return -np.log1p(-u)
def nakagami(u, m=2.0): return gammaincinv(m, u) / m
def double(u): return 2 * rayleigh(u)
def falling(u): return -np.log(u)
def rician(u): return chndtrix(u, 2, 2 * 6) / (2 * 7)  # falls by 0.3% where u is almost 1
def one(u): return 1.0

def failing(rounds):
    for metrics in rounds: metrics["missing"]
def stuck(events): threading.Event().wait()
"""


@pytest.fixture
def study(tmp_path):
    """Return an experiment file with a file of the user's own beside it."""
    (tmp_path / "lab.py").write_text(LAB)
    (tmp_path / "with_torch.py").write_text("import torch\ndef graph(): return [(0, 1)]")
    (tmp_path / "with_method.py").write_text("from hearsay import Method\ndef graph(): return [(0, 1)]")
    (tmp_path / "e.toml").write_text("devices = 4\nrounds = 2")
    return tmp_path / "e.toml"


@pytest.mark.parametrize(
    ("own", "options", "same"),
    [
        ("rayleigh", "{}", Fading("rayleigh")),
        ("nakagami", '{"m": 0.5}', Fading("nakagami", 0.5)),
        ("nakagami", '{"m": 7.0}', Fading("nakagami", 7.0)),
    ],
)
def test_own_fading_matches_closed_form(study, own, options, same):
    """Tolerance: linear interpolation, and powers below 1e-12, which the table lacks."""
    fading = Fading(f"{study.parent}/lab.py:{own}", options=options)
    waves = np.random.default_rng(1).standard_normal((10_000, 2)) @ [1, 1j] / np.sqrt(2)
    np.testing.assert_allclose(gains_of(fading, waves), gains_of(same, waves), rtol=1e-6)
    np.testing.assert_allclose(equally_likely_gains(fading), equally_likely_gains(same), rtol=1e-5)
    s = 10.0 ** np.arange(-3, 7)
    np.testing.assert_allclose(
        laplace_transform(fading, s), laplace_transform(same, s), rtol=1e-5, atol=1e-12
    )
    for gain in (0.01, 0.5, 2.0):
        assert survival_probability(fading, gain) == pytest.approx(survival_probability(same, gain), abs=5e-5)


def test_inexact_quantile_function(study):
    own = equally_likely_gains(Fading(f"{study.parent}/lab.py:rician", options="{}"))
    np.testing.assert_allclose(own, equally_likely_gains(Fading("rician", 6.0)), rtol=1e-5)


@pytest.mark.parametrize(
    ("override", "error"),
    [
        ("graph.kind=lab:pairs", "graph.kind = lab:pairs: the graph has 2 components; cut off from the"),
        ("graph.kind=lab:far", "graph.kind = lab:far: there is no device 4; 4 devices are numbered 0 to 3"),
        ("graph.kind=lab:text", "graph.kind = lab:text: must return a networkx graph or a list of edges"),
        ("graph.kind=lab:broken", "ZeroDivisionError"),
        ("radio.path_loss=lab:nothing", "radio.path_loss = lab:nothing: returns None at "),
        ("radio.fading=lab:double", "radio.fading = lab:double: the gains have mean 2 instead of 1"),
        ("radio.fading=lab:falling", "radio.fading = lab:falling: is not a quantile function"),
        ("radio.fading=lab:one", "radio.fading = lab:one: must return an array of power gains"),
    ],
)
def test_unusable_function(study, override, error):
    with pytest.raises(BadInput) as raised:
        lay_out(load(study, (override,)))
    assert error in str(raised.value)


def test_options_of_two_functions(study):
    both = ("radio.path_loss=lab:nothing", "radio.fading=lab:nakagami")
    assert dict(load(study, (*both, "radio.m=3")).radio.options) == {"m": 3}
    with pytest.raises(BadInput, match=r"radio.k: lab:nothing and lab:nakagami have no parameter 'k'"):
        lay_out(load(study, (*both, "radio.k=3")))


def test_options_of_the_function_that_stays(study):
    study.write_text('[radio]\npath_loss = "lab:nothing"\nfading = "lab:nakagami"\nm = 3')
    for override in ("radio.path_loss=free_space", f"radio.fading={study.parent}/lab.py:nakagami"):
        assert dict(load(study, (override,)).radio.options) == {"m": 3}


def test_changed_file(study):
    """The coordinator has imported the old version, and devices would get the new one."""
    experiment = load(study, ("graph.kind=lab:read",))
    (study.parent / "edges.txt").write_text("0 1\n1 2\n2 3")
    lay_out(experiment)
    (study.parent / "lab.py").write_text(LAB + "\n")
    with pytest.raises(BadInput, match=r"graph.kind = lab:read: lab.py was changed after it was loaded"):
        lay_out(experiment)


def test_import_in_one_thread(study):
    """Only a file that is being imported must start no run, not the other threads of a script."""
    (study.parent / "asks.py").write_text(
        "from concurrent.futures import ThreadPoolExecutor\n"
        "from protocol.components.loader import is_importing\n"
        "with ThreadPoolExecutor() as pool: found = is_importing(), pool.submit(is_importing).result()\n"
        "def graph(): return found"
    )
    assert call("graph.kind", f"{study.parent}/asks.py:graph", {}, {}) == (True, False)


def test_threshold_above_all_own_gains(study):
    settings = ("radio.kind=analog", "radio.fading=lab:rayleigh", "radio.analog.gain_threshold=100")
    with pytest.raises(BadInput, match="gain_threshold = 100 silences every link; lower it"):
        lay_out(load(study, settings))


@pytest.mark.parametrize("module", ["with_torch", "with_method"])
def test_coordinator_loads_no_torch(study, module):
    """In a new Python, since `shell` has torch loaded. The second time shows that the file was not kept."""
    command = json.dumps([["plan", str(study), "--set", f"graph.kind={module}:graph"], True])
    done = subprocess.run(
        [sys.executable, "-c", SHELL], input=f"{command}\n" * 2, capture_output=True, text=True
    )
    refusal = (
        f"hearsay: graph.kind = {module}:graph: its file imports torch, which the coordinator does not "
        "load; move the function to a separate file, without torch and classes such as hearsay.Method\n"
    )
    assert [json.loads(line) for line in done.stdout.splitlines()] == [[2, "", refusal]] * 2


def test_own_folder_in_each_thread(study, tmp_path):
    """Runs of a sweep are threads: each call finds its own files, and the current folder is as before."""
    together, before = Barrier(4), Path.cwd()
    for number in range(4):
        (tmp_path / f"{number}").mkdir()
        (tmp_path / f"{number}/edges.txt").write_text(f"{number} 0")

    def read(number):
        with called_by_coordinator(str(tmp_path / f"{number}")):
            together.wait()
            return {call("graph.kind", f"{tmp_path}/lab.py:read", {}, {})[0] for _ in range(100)}

    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(read, range(4))) == [{0}, {1}, {2}, {3}]
    assert Path.cwd() == before


def test_stuck_sink_is_killed(study, tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(sinks, "END_WALL_S", 0.1)
    experiment = load(study, ("log.sinks=['lab:stuck']",))
    with RunFolder.create(experiment, tmp_path / "run") as folder, sinks.open_sinks(folder):
        pass
    assert capsys.readouterr().err == (
        "hearsay: log.sinks = lab:stuck: did not end within 0.1 s of the run; the run is not affected\n"
    )


W_AND_B = """
import json, os
calls = open(os.environ["WANDB_DIR"] + "/calls.jsonl", "w")
def init(*, project, name, config): print(json.dumps([project, config["radio"]["shape"]]), file=calls)
def log(metrics, *, step): print(json.dumps([step, metrics["accuracy"]]), file=calls)
def finish(): calls.close()
"""


@pytest.mark.processes
@pytest.mark.long
def test_examples_with_all_sinks(study, tmp_path):
    """Graph, path loss, fading and sink of examples/lab; W&B is a module with its interface."""
    (tmp_path / "packages").mkdir()
    (tmp_path / "packages/wandb.py").write_text(W_AND_B)
    names = ["tensorboard", "wandb", "sink:write_csv", "lab:failing"]
    command = ["run", f"{ROOT}/examples/lab/channel.toml", "--set", f"log.sinks={names}"]
    done = subprocess.run(
        [sys.executable, "-m", "coordinator", *command, "--json", "--no-figure", "--out", "run"],
        env=os.environ | {"PYTHONPATH": f"{ROOT}:{tmp_path}/packages"},
        cwd=tmp_path,
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stderr
    accuracy = json.loads(done.stdout)["accuracy_mean"]
    assert accuracy > 0.8
    assert done.stderr.count("log.sinks = lab:failing: error in lab.py") == 1
    assert "KeyError: 'missing'; the run is not affected" in done.stderr

    lines = list(csv.DictReader((tmp_path / "run/metrics.csv").read_text().splitlines()))
    assert [line["round"] for line in lines] == [str(k) for k in range(20)]
    assert float(lines[-1]["accuracy"]) == pytest.approx(accuracy)

    [file] = (tmp_path / "run/tensorboard").iterdir()
    entries = [
        (event.step, value) for event in EventFileLoader(str(file)).Load() for value in event.summary.value
    ]
    accuracies = {step: value.tensor.float_val[0] for step, value in entries if value.tag == "accuracy"}
    assert list(accuracies) == list(range(20))
    assert accuracies[19] == pytest.approx(accuracy)

    first, *rest = map(json.loads, (tmp_path / "run/calls.jsonl").read_text().splitlines())
    assert first == ["own-channel", 1.5]
    assert rest[-1] == [19, pytest.approx(accuracy)]
