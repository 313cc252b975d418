"""Ordinary mistakes of users who know PyTorch, torchrun and Flower get one line with the right remedy."""

import re
import shlex
from pathlib import Path
from types import SimpleNamespace

import pytest
import torch

import hearsay
from protocol.components.imports import import_file
from protocol.components.loader import explain_custom_error
from protocol.errors import BadInput
from protocol.experiment.files import suggestions
from protocol.experiment.files.fields import all_fields, choices_of
from protocol.experiment.files.profiles.catalogue import built_in
from protocol.experiment.files.toml_file import load
from tests.support.cli import invoke

LAUNCH = "hearsay launch experiment.toml -- python train.py"
COMMAND_LINES = {
    "run experiment.toml --rounds 5": "use --set rounds=5",
    "run experiment.toml --lr=0.01": "use --set training.learning_rate=0.01",
    "run experiment.toml --model cnn": "use --set model.kind=cnn",
    "plan experiment.toml --num-clients 4": "use --set devices=4",
    "render slurm experiment.toml --epochs 3": "--set rounds=3 or --set training.local_epochs=3",
    "run experiment.toml rounds=5": "--set rounds=5",
    "run experiment.toml --set rounds 5": "write --set rounds=5",
    "run experiment.toml --set model.hidden=[8, 8]": "quote a value",
    "run experiment.toml -- python train.py": "hearsay launch FILE -- python train.py",
    "run train.py": LAUNCH,
    "run experiment": "did you mean experiment.toml?",
    "run empty": "hearsay init empty",
    "run table.csv": "hearsay init --data table.csv",
    "run config.yaml": "`hearsay init` writes an example",
    "run pyproject.toml": "describes a Python project",
    "launch train.py": LAUNCH,
    "launch python train.py": LAUNCH,
    "launch experiment.toml train.py": LAUNCH,
    "launch experiment.toml python train.py --epochs 3": f"{LAUNCH} --epochs 3",
    "launch experiment.toml torchrun train.py --lr 3": "experiment.toml -- torchrun train.py --lr 3",
    "launch experiment.toml python -u train.py": "experiment.toml -- python -u train.py",
    "launch experiment.toml --set model.kind=a.py --nodes 3": "use --set devices=3",
    "launch experiment.toml --lr 3 -- python train.py": "-- python train.py --lr",
    "run rounds=3": "a setting needs --set",
    "resume runs/first --set seed=1": "a run keeps its settings",
    "link --fading awgn": "expected none, rayleigh",
    "bench latency --quick python train.py": "hearsay bench latency --quick -- python train.py",
    "bench latency --processor cuda": "did you mean 'gpu'?",
    "launch --nproc_per_node=4 train.py": "use --set devices=4",
}
OVERRIDES = {
    "device=cuda": "resources.gpus",
    "aggregation=tree": "did you mean aggregation.kind?",
    "radio=wifi": 'radio.profile = "wifi"',
    "privacy=true": "such as privacy.epsilon",
    "resources.gpus=0,1": "[0, 1]",
    "strategy=fedavg": "did you mean 'method'?",
    "fraction-fit=0.5": "did you mean 'aggregation.participation'?",
    "dataset=cifar10": "did you mean 'data.kind'?",
    "training.epochs=2": "did you mean 'local_epochs'?",
    "banana=1": "expected one of: ",
    "aggregation.kind=FedAvg": 'method = "fedavg"',
    "data.kind=table.csv": "data.file = 'table.csv'",
    "model.kind=resnet18": "FILE:FUNCTION",
    "training.precision=bf16": "did you mean 'bfloat16'?",
    "workers=4": "resources.devices_per_process",
    "graph.path=edges.txt": "did you mean 'file'?",
    "codec.alpha=1": "expected one of: ",
    "aggregation.kind=fedsgd": 'such as method = "fedavg"',
    "radio.snr=10": "radio.snr_db",
    "model.hidden=64,64": "as in [64, 64]",
    "radio.bandwidth_hz=20MHz": "as a number [Hz]",
}
FILES = {
    "[radio]\nmethod = 'fedavg'": "'method', outside of any section",
    "[train]\nlocal_steps = 2": "did you mean 'training'?",
    "[[graph]]\nkind = 'ring'": "write [graph]",
    "[fault]\nkind = 'kill'": "write [[fault]]",
    "[devices]\ncount = 4": "write devices = VALUE",
}


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("experiment.toml").write_text("devices = 3\n")
    Path("train.py").write_text("import torch\n")
    Path("table.csv").write_text("a,b\n1,2\n")
    Path("config.yaml").write_text("devices: 4\n")
    Path("pyproject.toml").write_text("[project]\nname = 'app'\n")
    Path("empty").mkdir()


def refusal(*arguments):
    done = invoke(*arguments)
    assert (done.exit_code, done.stdout) == (2, "")
    [line] = done.stderr.splitlines()
    return line


@pytest.mark.parametrize("line", COMMAND_LINES)
def test_command_lines(line):
    assert COMMAND_LINES[line] in refusal(*shlex.split(line))


@pytest.mark.parametrize("override", OVERRIDES)
def test_overrides(override):
    assert OVERRIDES[override] in refusal("plan", "experiment.toml", "--set", override)


@pytest.mark.parametrize("text", FILES)
def test_files(text):
    Path("experiment.toml").write_text(f"{text}\n", encoding="utf-8")
    assert FILES[text] in refusal("plan", "experiment.toml")


@pytest.mark.parametrize(
    "line",
    [
        "devices: 4",
        "rounds = 5;",
        "// comment",
        "training.clip_norm = None  # off",
        "training.learning_rate = .01",
        "training.momentum = 0,9",
        "model.hidden = (64, 64)",
        "model.kind = net:build",
        "radio.symmetric = True",
        "radio.bandwidth_hz = 20 MHz",
        'data.file = "C:\\Users\\table.csv"',
        "name = \u201cfirst\u201d",
        "seed = 4",
    ],
)
def test_syntax_error_names_its_place(line):
    Path("experiment.toml").write_text(f"seed = 3\n{line}\n", encoding="utf-8")
    message = refusal("plan", "experiment.toml")
    assert re.fullmatch(r"hearsay: experiment.toml: not TOML: .+ \(at line 2, column \d+\)", message)


@pytest.mark.parametrize(
    ("line", "shown"),
    [
        ("run", "Missing argument 'FILE'. Example: hearsay run"),
        ("run experiment.toml --outt x", "Possible options: --out"),
        ("run x --out", "'--out' requires an argument"),
        ("run experiment.toml -o first", "run --help"),
        ("serve --port x", "Invalid value for '--port'"),
        ("rnu experiment.toml", "Did you mean 'run'?"),
        ("train experiment.toml", "No such command 'train'"),
        ("--set rounds=3 run experiment.toml", "No such option: --set"),
        ("render compse", "Did you mean 'compose'?"),
        ("bench --quick", "bench --help"),
    ],
)
def test_errors_of_the_parser_take_one_line(line, shown):
    assert shown in refusal(*line.split())


@pytest.mark.parametrize("words", [[], ["bench"]])
def test_group_without_arguments_prints_its_help(words):
    done = invoke(*words)
    assert ("Usage:" in done.stdout, done.stderr) == (True, "")


def test_folder_stands_for_its_experiment():
    assert "experiment.toml with --set: rounds = -1" in refusal("run", ".", "--set", "rounds=-1")
    assert hearsay.load_experiment(".").devices == 3
    with pytest.raises(BadInput, match=r"is a folder; name experiment\.toml"):
        load(Path())


def test_init_says_that_it_takes_a_folder():
    assert refusal("init", "study.toml").endswith("name a folder")
    assert refusal("init", "study.ipynb", "--example", "notebook").endswith("name a folder")
    assert not list(Path().glob("study*"))
    assert invoke("init", "study").stderr == ""


def test_suggestions_exist():
    words = {word for field in all_fields().values() for word in choices_of(field.annotation)}
    assert suggestions._COMMON_NAMES.keys() <= {*all_fields(), *suggestions.PRESETS}
    assert set(suggestions._COMMON_VALUES.values()) <= words
    assert set(suggestions._RADIOS.values()) <= built_in().keys()


def test_settings_as_keywords():
    with pytest.raises(TypeError, match=r'pass settings=\{"training.learning_rate": ...\}'):
        hearsay.run("experiment.toml", lr=0.1)
    with pytest.raises(BadInput, match='compare="isolated"'):
        hearsay.run("experiment.toml", compare=True)
    with pytest.raises(BadInput, match="expected a dict"):
        hearsay.run_all(["experiment.toml"], out="runs")


def test_values_of_torch():
    assert hearsay.load_experiment({"training.precision": torch.bfloat16}).training.precision == "bfloat16"
    with pytest.raises(BadInput, match=r"resources\.gpus"):
        hearsay.load_experiment({"device": torch.device("cpu")})


def test_arguments_of_a_script(monkeypatch, capsys):
    monkeypatch.setattr("sys.excepthook", None)  # which a refusal replaces
    model = torch.nn.Linear(1, 1)
    with pytest.raises(BadInput, match="the third argument is a dict"):
        hearsay.join(model, None, {"devices": 4})
    optimiser = torch.optim.SGD(model.parameters())
    hearsay.join(model, optimiser)
    assert capsys.readouterr().err == ""
    grouped = torch.nn.Linear(1, 1)
    grouped.param_groups = lambda: [{"params": grouped.parameters()}]
    hearsay.join(grouped, torch.optim.SGD(grouped.param_groups()))
    assert capsys.readouterr().err == ""
    hearsay.join(optimiser, model)
    assert "write hearsay.join(model, optimiser)" in capsys.readouterr().err
    peer = hearsay.join(model, "experiment.toml")
    assert "write file='experiment.toml'" in capsys.readouterr().err
    with pytest.raises(BadInput, match="needs a name"):
        peer.log(0.9)
    logged = []
    peer._rounds = SimpleNamespace(log=logged.append)
    peer.log({"val/loss": 1}, named=2)
    assert logged == [{"val/loss": 1, "named": 2}]


@pytest.mark.parametrize("code", ["from node import helper", "import node\nnode.helper()"])
def test_component_that_imports_its_own_node_py(code, tmp_path):
    (tmp_path / "node.py").write_text("def helper(): ...\n")
    (tmp_path / "net.py").write_text(code)
    with pytest.raises((ImportError, AttributeError)) as caught:
        import_file(tmp_path / "net.py")
    assert explain_custom_error(caught.value) == (
        f"net.py cannot import {tmp_path / 'node.py'}: Hearsay has a package of that name; rename it"
    )
