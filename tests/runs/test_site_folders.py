"""Whole runs of devices with folders of their own."""

import shutil
from pathlib import Path

import numpy as np
import pytest
from safetensors.numpy import load_file

from node.host.site_folder import SiteFolder
from protocol.experiment.site_policy.checks import file_hash
from protocol.host.storage.run_files import find_checkpoints
from protocol.stored.privacy_spent import read_privacy_spent
from protocol.stored.remembered_policy import open_site_policy
from protocol.stored.site import Site
from protocol.wire.file_transfer import PLACEHOLDER
from tests.support import ROOT
from tests.support.runs import RUN_WALL_S, end_session, wait_until

pytestmark = [pytest.mark.long, pytest.mark.processes]
SETTINGS = (
    "devices=2",
    "graph.kind=complete",
    "rounds=30",
    "runtime.checkpoint_every=10",
    "training.momentum=0.5",
)
LOCAL = "runtime.site_files=local"


@pytest.fixture
def start(commands, hearsay, tmp_path):
    """Start a coordinator, and two devices with the folders site-0 and site-1."""
    secret, started = tmp_path / "secret", []
    secret.write_text("0123456789" * 4)

    def start(file, *settings, options=(), numbers=(0, 1)):
        run = hearsay(
            file, *settings, options=("--listen", "tcp://127.0.0.1:*", "--secret", secret, *options)
        )
        line = next(line for line in run.process.stderr if "--coordinator" in line)
        access = ("--coordinator", line.partition("--coordinator ")[2].split()[0], "--secret", secret)
        devices = [commands.node(*access, "--device", n, "--folder", tmp_path / f"site-{n}") for n in numbers]
        started.extend(devices)
        return run, devices

    yield start
    for device in started:
        end_session(device)


def test_resume_from_local_checkpoints(hold, start, small, whole_run, commands, tmp_path):
    """The models are those of a run without interruption, and the coordinator has never had parameters."""
    hold.after(25)
    run, devices = start(small, *SETTINGS, LOCAL)
    run.wait_for_round(25)
    wait_until(lambda: all(20 in find_checkpoints(run.out).get(device, ()) for device in (0, 1)))
    for process in (*devices, run.process):
        end_session(process)
    hold.release()
    again, devices = start(small, *SETTINGS, LOCAL, options=("--resume",))
    code, _, stderr = again.finish()
    assert code == 0, stderr
    assert run.events("resumed")[0]["round"] == 20
    whole = whole_run(*SETTINGS)
    for number, device in enumerate(devices):
        site, name = tmp_path / f"site-{number}", f"device-{number}.safetensors"
        assert f"is in {site}" in device.communicate(RUN_WALL_S)[1]
        assert device.returncode == 0
        np.testing.assert_equal(load_file(site / name), load_file(whole.out / name))
        assert 30 in find_checkpoints(site)[number]
    assert [file.read_bytes() for file in run.out.rglob("*.safetensors")] == [PLACEHOLDER] * 2
    assert [event["distance"] for event in run.events("consensus")] == [None] * 30
    report = commands.run("report", run.out)
    assert (report.returncode, report.stderr.count("\n")) == (0, 1), report.stderr
    assert "models are at the sites" in report.stderr
    assert "in the site folders" in commands.run("predict", run.out, small).stderr
    assert "in the site folders" in commands.run("predict", run.out, small, "--device=1").stderr


def test_new_site_among_the_starters_of_a_resume_takes_a_model(start, small):
    settings = ("devices=3", "graph.kind=complete", "radio.kind=ideal", "runtime.start_devices=2", LOCAL)
    settings += ("training.local_steps=10",)
    run, _ = start(small, *settings, "rounds=20")
    assert run.finish()[0] == 0
    again, _ = start(small, *settings, "rounds=22", options=("--resume",), numbers=(0, 2))
    code, _, stderr = again.finish()
    assert code == 0, stderr
    reports = {(one["device"], one["round"]): one for one in run.events("report")}
    assert reports[2, 20]["loss"] < 0.7 * reports[0, 0]["loss"]
    assert [list(reports[0, round_]["links"]) for round_ in (0, 19, 21)] == [["1"], ["1"], ["2"]]


def test_sites_finish_and_predict_without_coordinator(hold, start, commands, tmp_path):
    """A table, a custom model and private steps; only a site folder is left for the prediction."""
    lab = tmp_path / "lab"
    lab.mkdir()
    (lab / "net.py").write_text("from torch import nn\ndef build(): return nn.Linear(4, 3)\n")
    iris = Path(shutil.copy(ROOT / "examples/iris.csv", lab))
    policy = lab / "policy.toml"
    policy.write_text(f'require.privacy.secret = false\ncomponents.net = "{file_hash(lab / "net.py")}"\n')
    for device in range(2):
        open_site_policy(policy, tmp_path / f"site-{device}")
    (lab / "iris.toml").write_text(
        f'[data]\nkind = "table"\nfile = "{iris}"\nlabel = "species"\n[model]\nkind = "net:build"\n'
        "[privacy]\nnoise_multiplier = 0.5\nsecret = false\n"
    )
    hold.after(5)
    run, devices = start(lab / "iris.toml", *SETTINGS, LOCAL, "runtime.liveness_wall_s=5")
    run.wait_for_round(5)
    end_session(run.process)
    hold.release()
    for device in devices:
        stderr = device.communicate(RUN_WALL_S)[1]
        assert device.returncode == 0, stderr
    own, uploaded = (
        read_privacy_spent(folder / "device-1-privacy.json") for folder in (tmp_path / "site-1", run.out)
    )
    assert own.steps > uploaded.steps > 0
    run_id = run.events("started")[0]["run_id"]
    shutil.rmtree(run.out)
    (lab / "net.py").unlink()
    SiteFolder(tmp_path / "site-1", Site(run_id="next", device=1)).claim()
    predicted = commands.run("predict", tmp_path / "site-1", iris)
    assert predicted.returncode == 0, predicted.stderr
    assert f"the model of run {run_id}\n" in predicted.stderr
    labels = [line.rpartition(",")[2] for line in iris.read_text().splitlines()[1:]]
    assert np.mean(np.array(predicted.stdout.splitlines()[1:]) == labels) > 0.6
    assert (
        "is the site folder of device 1"
        in commands.run("predict", tmp_path / "site-1", iris, "--device", 0).stderr
    )


def test_start_from_own_earlier_folder(start, small, commands, tmp_path):
    """The second run hardly learns, so it ends with the parameters of the first, which only sites have."""
    settings = ("devices=2", "rounds=2", "aggregation.kind=none", LOCAL)
    run, _ = start(small, *settings)
    assert run.finish()[0] == 0
    first = run.out.rename(tmp_path / "first")
    before = load_file(tmp_path / "site-1/device-1.safetensors")
    again, _ = start(small, *settings, f"model.start_from={first}", "training.learning_rate=1e-12")
    code, _, stderr = again.finish()
    assert code == 0, stderr
    assert len(list(tmp_path.glob("site-1/earlier/*/device-1.safetensors"))) == 1
    for name, tensor in load_file(tmp_path / "site-1/device-1.safetensors").items():
        np.testing.assert_allclose(tensor, before[name], atol=1e-6)
    exported = commands.run("export", tmp_path / "site-1", "--model", tmp_path / "model")
    assert exported.returncode == 0, exported.stderr
    assert "a site folder has no mean; using the model of its device, 1" in exported.stderr
