"""Rendered containers get the packages and GPUs that their experiment needs."""

import json
import re
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

import kubernetes_validate
import pytest
import yaml

from hearsay.deploy.compose import render_compose
from hearsay.deploy.compose_input import ComposeInput
from hearsay.deploy.kubernetes import Cluster, render_kubernetes
from protocol.experiment.files.toml_file import load
from tests.support import ROOT
from tests.support.rendering import SURVEY

FOUR = "devices = 4\n"
"""As many as SURVEY has."""
PRETRAINED = 'data = {kind = "table", file = "rows.csv"}\nmodel = {kind = "pretrained", name = "%s"}'


def packages(target, extras=""):
    """Return the requirements that the Dockerfile installs last for an image, with the argument EXTRAS."""
    stage = {"node": "packages-node", "coordinator": "packages-coordinator"}[target]
    text = (ROOT / "docker/Dockerfile").read_text().partition(f" AS {stage}\n")[2].partition("\nFROM ")[0]
    [arguments] = re.findall(r"python requirements\.py (.*) > ", text)
    command = f"{sys.executable} {ROOT}/docker/requirements.py {arguments}"
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "project.json").write_text(json.dumps(project))
        return subprocess.check_output(["sh", "-c", command], cwd=folder, env={"EXTRAS": extras}, text=True)


def test_default_image_runs_private_experiments(write, monkeypatch):
    monkeypatch.setattr("hearsay.deploy.images.note", pytest.fail)
    file = write(FOUR + "privacy.noise_multiplier = 1")
    render_compose(load(file), SURVEY, ComposeInput(file), cores=1)
    assert "opacus" in packages("node")
    assert "torch" not in packages("coordinator")


@pytest.mark.parametrize(
    ("text", "package"), [(PRETRAINED % "./model", "peft"), ('log.sinks = ["wandb", "trackio"]', "trackio")]
)
def test_other_extras_get_a_command_that_installs_them(write, monkeypatch, text, package):
    monkeypatch.setattr("hearsay.deploy.images.note", (notes := []).append)
    file = write(FOUR + text)
    rendered = [
        render_compose(load(file), SURVEY, ComposeInput(file), cores=1),
        render_kubernetes(load(file), SURVEY, Cluster("", "data"), cores=1),
    ]
    [warning] = set(notes)
    assert all(f"# {warning.removeprefix('warning: ')}\n" in one for one in rendered)
    [(target, extras)] = re.findall(r"--target (\w+) --build-arg EXTRAS=(\S+)", warning)
    assert package in packages(target, extras)
    assert package not in packages(target)


def test_sites_load_an_installed_module_through_the_run_folder(write, tmp_path, monkeypatch):
    monkeypatch.setattr("hearsay.deploy.compose.note", (notes := []).append)
    for device in range(4):
        (tmp_path / f"site{device}.csv").touch()
    sites = 'data = {kind = "table", file = "site{device}.csv"}\n'
    file = write(FOUR + sites + 'training.optimiser = "torch.optim:Adagrad"')
    services = yaml.safe_load(render_compose(load(file), SURVEY, ComposeInput(file), cores=1))["services"]
    nodes = [one for one in services.values() if one["image"] == "hearsay-node"]
    assert [("./runs:/runs" in one["volumes"], "--parts" in one["command"]) for one in nodes] == [
        (True, False)
    ] * 4
    assert ["mounts the run folder" in note for note in notes] == [True]


def test_all_gpus_are_requested(write):
    file = write(FOUR + 'resources.gpus = "all"')
    node = yaml.safe_load(render_compose(load(file), SURVEY, ComposeInput(file), cores=1))["services"]["node"]
    [reserved] = node["deploy"]["resources"]["reservations"]["devices"]
    assert (node["image"], reserved["capabilities"]) == ("hearsay-node-cuda", ["gpu"])
    *_, coordinator, devices = yaml.safe_load_all(render_kubernetes(load(file), SURVEY, Cluster(), cores=1))
    kubernetes_validate.validate(devices, "1.37", strict=True)
    [pod] = devices["spec"]["template"]["spec"]["containers"]
    assert (pod["image"], pod["resources"]["limits"]["nvidia.com/gpu"]) == ("hearsay-node-cuda", "1")
    assert "nvidia" not in str(coordinator)
