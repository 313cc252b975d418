"""A run under Compose: how many containers it needs, what it shows last, and the report that it leaves."""

import sys
from types import SimpleNamespace

import pytest

from coordinator.launch import replicas
from coordinator.launch.launcher import ExternalLauncher
from hearsay.deploy.host_paths import HOST_DATA, HOST_FOLDER, HOST_RUNS
from hearsay.deploy.rendered import DEVICES
from hearsay.running.in_compose import ComposeRun
from protocol.errors import BadInput
from protocol.host.notes import note
from tests.support.rendering import experiment


@pytest.fixture(autouse=True)
def no_name_server(monkeypatch):
    monkeypatch.setattr(replicas.socket, "getaddrinfo", lambda *_: [])


@pytest.mark.parametrize(
    ("errors", "lost", "last"),
    [(["KeyError\n"], (), []), (["KeyError\n"], (1,), ["KeyError"]), ([], (1,), ["  OSError"])],
    ids=["restarted", "lost", "terminated while it exited"],
)
def test_error_of_a_lost_script_comes_last(tmp_path, monkeypatch, capsys, errors, lost, last):
    for name, value in {HOST_RUNS: "runs", HOST_FOLDER: ".", DEVICES: "2"}.items():
        monkeypatch.setenv(name, value)
    (tmp_path / "logs").mkdir()
    (tmp_path / "logs/device-1.log").write_text("epoch 1\nOSError\n")
    scripts = experiment(devices=2, training={"loop": "script"})
    with ComposeRun.open(draws=False, as_json=False) as run:
        run.launcher(ExternalLauncher(""), scripts, None).errors.extend(errors)
        run.require_success(SimpleNamespace(run_dir=str(tmp_path), devices_lost=lost))
    assert capsys.readouterr().err.splitlines()[-1:] == last


@pytest.mark.parametrize(
    ("variables", "shown"), [({}, "/data"), ({HOST_DATA: "./docker/data"}, "docker/data")]
)
def test_messages_name_the_hosts_folder_of_data_sets(monkeypatch, capsys, variables, shown):
    for name, value in ({HOST_RUNS: "runs", HOST_FOLDER: "."} | variables).items():
        monkeypatch.setenv(name, value)
    with ComposeRun.open(draws=False, as_json=False):
        sys.stderr.write("no images in /data; see /runs/a/data.json")
    assert capsys.readouterr().err == f"no images in {shown}; see runs/a/data.json"


@pytest.mark.parametrize(
    ("variables", "typed"),
    [
        ({}, ""),
        ({"EXPERIMENT": "a.toml", HOST_DATA: "../sets"}, "EXPERIMENT=a.toml HEARSAY_DATA=../sets "),
        ({"HEARSAY_ARGS": "--set rounds=5"}, "HEARSAY_ARGS='--set rounds=5' "),
    ],
)
def test_spare_and_missing_containers(monkeypatch, capsys, variables, typed):
    in_root = {HOST_RUNS: "./runs", HOST_FOLDER: "./experiments", HOST_DATA: "./docker/data"}
    for name, value in (in_root | variables).items():
        monkeypatch.setenv(name, value)
    note.cache_clear()
    in_three_workers = experiment(devices=10, resources={"devices_per_process": 4})
    with ComposeRun.open(draws=False, as_json=False) as run:
        run.require_containers(in_three_workers, 3)
        run.require_containers(in_three_workers, 8)
        with pytest.raises(BadInput) as refusal:
            run.require_containers(in_three_workers, 2)
    assert capsys.readouterr().err == "hearsay: note: devices = 10 needs 3 of 8 containers; the rest end\n"
    assert str(refusal.value).endswith(f"and there are 2; use {typed}docker compose up --scale node=3")


@pytest.mark.processes
def test_resume_on_the_host_renews_the_report(shell, small, tmp_path):
    out = tmp_path / "run"
    assert shell("run", small, "--set", "rounds=1", "--out", out, "--no-figure")[0] == 0
    (out / "report.html").write_text("one round")
    code, _, stderr = shell("resume", out, "--rounds", "2")
    assert code == 0, stderr
    assert 'id="documents"' in (out / "report.html").read_text()
