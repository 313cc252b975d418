"""The last output of a run of scripts under Compose."""

from types import SimpleNamespace

import pytest

from coordinator.launch.launcher import ExternalLauncher
from hearsay.cli.compose_run import ComposeRun
from hearsay.deploy.rendered import DEVICES, HOST_FOLDER, HOST_RUNS
from tests.support.rendering import experiment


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
