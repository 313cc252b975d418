"""The command or setting that a refusal suggests is itself accepted."""

import re
import shlex
import shutil
from pathlib import Path

import pytest
from typer.main import get_command

from hearsay.cli.app import app
from protocol.experiment.files.fields import all_fields
from protocol.experiment.files.suggestions import settings_meant
from protocol.experiment.files.toml_file import load
from tests.support import ROOT
from tests.support.cli import invoke

RUN = "run experiment.toml"
OPTIONS = [
    (RUN, "--snr 5", "--set radio.snr_db=5"),
    (RUN, "--snr -5", "--set radio.snr_db=-5"),
    (RUN, "--snr given", "--set radio.snr=given"),
    (RUN, "--channel awgn", "--set radio.fading=none"),
    (RUN, "--channel analog", "--set radio.kind=analog"),
    (RUN, "--radio zigbee", "--set radio.profile=ieee802154"),
    (RUN, "--bandwidth 2e6", "--set radio.bandwidth_hz=2e6"),
    (RUN, "--modulation 16QAM", "--set radio.modulation=qam16"),
    (RUN, "--strategy FedAvg", "--set method=fedavg"),
    (RUN, "--optimizer adam", "--set training.optimiser=adamw"),
    (RUN, "--tx-power-dbm 0.1", "--set radio.tx_power_dbm=0.1"),
    (RUN, "--compression topk", "--set codec.kind=top_k"),
    (RUN, "--compression random-k", "--set codec.kind=random_k"),
    (RUN, "-np 4", "--set devices=4"),
    (RUN, "snr=5 lr=0.1", "--set radio.snr_db=5 --set training.learning_rate=0.1"),
    ("plan experiment.toml", "--num-rounds 3", "--set rounds=3"),
    ("sweep experiment.toml", "--snr 0,5", "radio.snr_db=0,5"),
    ("sweep experiment.toml", "--channel awgn,rayleigh", "radio.fading=none,rayleigh"),
    ("sweep experiment.toml", "--strategy FedAvg,dpsgd", "method=fedavg,dpsgd"),
    ("init", "--clients 4", "--set devices=4"),
    ("link", "--snr 5", "--set radio.snr_db=5"),
    ("link", "--channel awgn", "--set radio.fading=none"),
    ("bench latency experiment.toml", "--nodes 4", "--set devices=4"),
]
LINES = {
    f"{RUN} --set rounds=3 --compare fedavg": "sweep experiment.toml method=dpsgd,fedavg --set rounds=3",
    f"{RUN} --compare FedAvg": "sweep experiment.toml method=dpsgd,fedavg",
    "launch experiment.toml --compare fedavg -- python a.py": "sweep experiment.toml method=dpsgd,fedavg -- "
    "python a.py",
}
SETTINGS = {
    "snr=5": "radio.snr_db=5",
    "channel=awgn": "radio.fading=none",
    "channel=rician": "radio.fading=rician",
    "radio.channel=awgn": "radio.fading=none",
    "radio.kind=awgn": "radio.fading=none",
    "pathloss=3.5": "radio.path_loss_exponent=3.5",
    "pathloss=free_space": "radio.path_loss=free_space",
    "topology=complete": "graph.kind=complete",
    "compression=fp16": "codec.kind=float16",
}


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("experiment.toml").write_text("devices = 3\n")


@pytest.fixture(scope="module")
def accept():
    """Return a function that parses a command line and loads its settings, without running it."""
    root = get_command(app)

    def parse(line):
        command, words = root, shlex.split(line)
        while hasattr(command, "commands"):
            command = command.commands[words.pop(0)]
        overrides = command.make_context(command.name, list(words)).params.get("overrides")
        load(Path("experiment.toml"), overrides or ())
        if command.name == "sweep":
            key, _, values = words[1].partition("=")
            for value in values.split(","):
                load(Path("experiment.toml"), [f"{key}={value}"], for_script="--" in words)

    return parse


def refusal(line):
    done = invoke(*shlex.split(line))
    assert (done.exit_code, done.stdout) == (2, "")
    [message] = done.stderr.splitlines()
    return message


@pytest.mark.parametrize(("command", "typed", "meant"), OPTIONS)
def test_options(accept, command, typed, meant):
    assert refusal(f"{command} {typed}").endswith((f"use {meant}", f": {meant}"))
    accept(f"{command} {meant}")


@pytest.mark.parametrize("line", LINES)
def test_whole_lines(accept, line):
    assert refusal(line).endswith(f"use hearsay {LINES[line]}")
    accept(LINES[line])


@pytest.mark.parametrize("typed", SETTINGS)
def test_settings(accept, typed):
    key, _, value = SETTINGS[typed].partition("=")
    hint = rf"{key}\b" if typed.endswith(f"={value}") else f'{key} = "{value}"'
    assert re.search(hint, refusal(f"{RUN} --set {typed}"))
    accept(f"{RUN} --set {SETTINGS[typed]}")


@pytest.mark.parametrize("typed", ["--secure experiment.toml", "experiment.toml --secure -o first"])
def test_a_switch_takes_no_value(typed):
    assert refusal(f"run {typed}").endswith("use --set aggregation.secure=true")


@pytest.mark.parametrize("typed", ["--power 0.1", "--tx-power 0.1", "--set radio.tx_power=0.1"])
def test_watts_are_not_offered_as_dbm(typed):
    assert not re.search(r"dbm ?= ?0.1", refusal(f"{RUN} {typed}"))


def test_full_names_keep_their_meaning():
    for key in all_fields():
        assert all(one.startswith(key) for one in settings_meant(key, "1")), key


def test_folder_with_another_experiment():
    Path("experiment.toml").rename("study.toml")
    assert refusal("run .").endswith("such as study.toml")


def test_plot_takes_a_folder_of_runs(monkeypatch):
    drawn = []
    monkeypatch.setattr(
        "hearsay.sweeps.analysis.curves_figure.draw", lambda found, *_, **__: drawn.append(found)
    )
    for name in ("run", "tree", "bench"):
        shutil.copytree(ROOT / "tests/releases/stored/format1" / name, Path("runs", name))
    assert invoke("plot", "runs", "--out", "a.pdf").exit_code == 0
    assert len(drawn[0].curves) == 2
