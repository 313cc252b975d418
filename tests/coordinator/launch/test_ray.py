"""Devices on the nodes of a Ray cluster: their resources, and runs on three real nodes on this host."""

import json
import os
import re
import secrets
import shutil
import signal
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

import numpy as np
import psutil
import pytest
import tomli_w

from coordinator.control.interrupt import Interrupt
from coordinator.launch.ray import RayLauncher, device_needs, link_files
from coordinator.launch.ray_worker import run_device
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import load, with_parts_in
from protocol.host.downloading import FETCHES
from tests.support.runs import SMALL, alive, end_session, new_python, session, wait_until
from tests.support.studies import PAPER, TUNED, assert_same_sweep, run_ids, write_paper_study, write_study

DEVICES, NODES, ROUNDS = 4, 3, 1000
CLUSTER_WALL_S = 400

CUSTOM_DATA = """\
from pathlib import Path
import numpy as np
import hearsay


def data(seed):
    print("data from", Path.cwd())
    found = np.load("numbers.npz")
    return hearsay.Dataset(found["x"], found["y"])
"""


@pytest.mark.parametrize(
    ("nodes", "settings", "needs"),
    [
        ([{"CPU": 4.0, "GPU": 1.0}] * 2, {}, {"CPU": 1, "GPU": 0.3333}),
        ([{"CPU": 6.0, "GPU": 6.0}], {}, {"CPU": 1, "GPU": 1}),
        ([{"CPU": 6.0}, {"CPU": 1.0, "GPU": 1.0}], {}, {"CPU": 1}),
        ([{"CPU": 6.0, "GPU": 1.0}], {"gpus": "none"}, {"CPU": 1}),
        ([{"CPU": 6.0, "GPU": 1.0}], {"devices_per_gpu": 5}, {"CPU": 1}),
    ],
)
def test_resources_of_devices(nodes, settings, needs):
    assert device_needs(Experiment(devices=6, resources=settings), nodes) == needs


@pytest.mark.parametrize(("has_gpu", "visible"), [(True, "[3]\n"), (False, "[]\n")])
def test_device_sees_only_reserved_gpus(tmp_path, monkeypatch, has_gpu, visible):
    (tmp_path / "python").write_text('#!/bin/sh\necho "[${CUDA_VISIBLE_DEVICES-all}]"\n')
    (tmp_path / "python").chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(tmp_path / "python"))
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "3")
    assert run_device(0, "", "", has_gpu) == (0, visible)


def test_device_downloads_its_data_itself(tmp_path, monkeypatch):
    """Only a device that has joined can tell the coordinator that its download advances."""
    (tmp_path / "python").write_text(f'#!/bin/sh\necho "${FETCHES} $4"\n')
    (tmp_path / "python").chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(tmp_path / "python"))
    assert run_device(0, "", "", has_gpu=False) == (0, "1 --coordinator\n")


@pytest.mark.parametrize(
    ("nodes", "settings", "message"),
    [
        ([{"CPU": 3.0}] * 3, {"runtime": {"torch_threads": 2}}, "^devices = 6: .* CPUs for 3, "),
        ([{"CPU": 6.0, "GPU": 1.0}], {"resources": {"gpus": "all", "devices_per_gpu": 5}}, "too few for 6"),
    ],
)
def test_too_small_cluster(nodes, settings, message):
    with pytest.raises(BadInput, match=message):
        device_needs(Experiment(devices=6, **settings), nodes)


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"transport": {"kind": "memory"}}, "^transport.kind = memory: .* use zmq$"),
        ({"transport": {"kind": "gloo"}}, "^transport.kind = gloo: .* use zmq$"),
        ({"resources": {"gpus": (1,)}}, r"^resources.gpus = \[1\]: .* use auto, all or none$"),
    ],
)
def test_unsupported_settings(settings, message, monkeypatch):
    monkeypatch.setattr("coordinator.launch.ray.find_spec", lambda name: name)
    with pytest.raises(BadInput, match=message):
        RayLauncher().prepare(Experiment(**settings), Interrupt())


def test_missing_package(monkeypatch):
    monkeypatch.setattr("coordinator.launch.ray.find_spec", lambda name: None)
    with pytest.raises(BadInput, match=r"pip install .*\[ray\]"):
        RayLauncher().prepare(Experiment(), Interrupt())


def test_wrong_address(monkeypatch):
    monkeypatch.setattr("coordinator.launch.ray.find_spec", lambda name: name)
    monkeypatch.setenv("RAY_ADDRESS", "127.0.0.1:1")
    with pytest.raises(BadInput, match=r"^RAY_ADDRESS = 127\.0\.0\.1:1: no Ray cluster responds there"):
        RayLauncher().prepare(Experiment(), Interrupt())


@pytest.fixture
def study(tmp_path):
    """Write the small experiment with data that a custom component reads from a file."""
    folder = tmp_path / "study"
    folder.mkdir()
    (folder / "lab.py").write_text(CUSTOM_DATA)
    rng = np.random.default_rng(0)
    x = rng.standard_normal((400, 16)).astype(np.float32)
    np.savez(folder / "numbers.npz", x=x, y=(x[:, 0] > 0).astype(int))
    synthetic = SMALL[SMALL.index("[data]") : SMALL.index("[model]")]
    slow = {"kind": "slow", "devices": [0], "round": 0, "rounds": ROUNDS, "wall_s": 0.1}
    killed = {"kind": "kill", "devices": [1], "round": 20}
    text = SMALL.replace(synthetic, '[data]\nkind = "lab:data"\n').replace("rounds = 6", f"rounds = {ROUNDS}")
    text = text.replace("devices = 4", f"devices = {DEVICES}") + tomli_w.dumps({"fault": [slow, killed]})
    (folder / "study.toml").write_text(text)
    return folder / "study.toml"


def test_files_travel(study, tmp_path):
    """Devices on other hosts find data, custom components, and the files that these read."""
    (tmp_path / "table.csv").write_text("1,2,0")
    (tmp_path / "links").mkdir()
    experiment = load(study, (f"task.teacher={tmp_path}/table.csv", "task.kind=distillation"))
    link_files(experiment, tmp_path / "links")
    copy = shutil.copytree(tmp_path / "links", tmp_path / "copy")  # of what the links name
    copied = with_parts_in(experiment, copy)
    assert copied.data.kind == f"{copy}/lab.py:data"
    assert copied.task.teacher == f"{copy}/table.csv"
    assert Path(copied.folder, "numbers.npz").is_file()


@pytest.fixture(scope="module")
def utils():
    """Return Ray's module for test clusters; all their files are removed at the end."""
    utils = pytest.importorskip("ray.cluster_utils", reason="no Ray here: the package ray is not installed")
    with tempfile.TemporaryDirectory(prefix="ray-") as folder, pytest.MonkeyPatch.context() as patch:
        patch.setenv("RAY_TMPDIR", folder)  # a short path, since it has sockets
        patch.setenv("RAY_AUTH_TOKEN", secrets.token_hex())
        patch.setenv("RAY_USAGE_STATS_ENABLED", "0")
        yield utils


@pytest.fixture(scope="module")
def cluster(utils):
    """Yield a cluster of three nodes with two processors each, to which new processes connect."""
    cluster = utils.Cluster()
    try:
        for _ in range(NODES):
            cluster.add_node(num_cpus=2)
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("RAY_ADDRESS", cluster.address)
            yield cluster
    finally:
        cluster.shutdown()


@pytest.fixture
def run_on_ray(hearsay, study):
    """Return a function that runs the study on a Ray cluster."""
    return lambda *settings: hearsay(study, *settings, options=("--launcher", "ray"), preloaded=False)


def pids(run):
    """Return the processes of all devices of a run."""
    return [*run.pids(), *(event["pid"] for event in run.events("returned"))]


@pytest.mark.engines
@pytest.mark.release
@pytest.mark.timeout(2 * CLUSTER_WALL_S)
def test_dead_node(cluster, run_on_ray):
    """A killed device returns, and so do those of a dead node, on the other nodes."""
    # Any device may be on that node. If it were the only slow one, the others would finish without it.
    slow = f'{{kind="slow",devices={list(range(DEVICES))},round=0,rounds={ROUNDS},wall_s=0.1}}'
    run = run_on_ray(f'fault=[{slow},{{kind="kill",devices=[1],round=20}}]')
    wait_until(lambda: run.events("returned"), run.process, CLUSTER_WALL_S)
    cluster.remove_node(next(iter(cluster.worker_nodes)), allow_graceful=False)
    wait_until(lambda: run.events("ended"), run.process, CLUSTER_WALL_S)
    code, stdout, stderr = run.finish()
    assert code == 0, stderr
    assert json.loads(stdout)["how"] == "finished"
    killed, *moved = run.events("died")
    assert (killed["device"], killed["reason"]) == (1, "killed by SIGKILL")
    assert {event["reason"] for event in moved} <= {"its node died", "its Ray worker died"}
    assert f"device {moved[0]['device']} lost: its " in stderr
    assert len(run.events("returned")) == 1 + len(moved) > 1
    assert len(run.parameters()) == DEVICES
    assert "/working_dir_files/" in (run.out / "logs" / "device-0.log").read_text()
    assert not alive(pids(run))


@pytest.mark.engines
@pytest.mark.release
@pytest.mark.timeout(CLUSTER_WALL_S)
def test_killed_worker(cluster, hearsay, small):
    """Its devices return together in a new task."""
    slow = {"kind": "slow", "devices": [0], "round": 0, "rounds": ROUNDS, "wall_s": 0.1}
    small.write_text(SMALL + tomli_w.dumps({"fault": [slow]}))
    settings = "devices=8", "rounds=400", "resources.devices_per_process=3"
    run = hearsay(small, *settings, options=("--launcher", "ray"), preloaded=False)
    wait_until(lambda: run.events("report"), run.process, CLUSTER_WALL_S)
    first = run.pids()
    assert [first.count(pid) for pid in first] == [3] * 6 + [2] * 2
    os.kill(first[3], signal.SIGKILL)
    wait_until(lambda: run.events("ended"), run.process, CLUSTER_WALL_S)
    code, _, stderr = run.finish()
    assert code == 0, stderr
    returned = {event["device"]: event["pid"] for event in run.events("returned")}
    assert (sorted(returned), len(set(returned.values()))) == ([3, 4, 5], 1)
    assert len(run.parameters()) == 8
    assert not alive(pids(run))


@pytest.mark.engines
@pytest.mark.release
@pytest.mark.timeout(CLUSTER_WALL_S)
def test_too_few_processors(cluster, run_on_ray):
    run = run_on_ray("devices=20")
    code, stdout, stderr = run.finish()
    assert (code, stdout) == (2, "")
    assert re.search(
        r"^hearsay: devices = 20: this Ray cluster has enough CPUs for \d, ", stderr, re.MULTILINE
    )
    assert not run.out.exists()


@pytest.mark.engines
@pytest.mark.release
@pytest.mark.timeout(CLUSTER_WALL_S)
def test_own_cluster(utils, run_on_ray, monkeypatch):
    """A run that is interrupted ends its devices in good order, and the cluster that it has started."""
    monkeypatch.setenv("RAY_ADDRESS", "local")
    run = run_on_ray("devices=2")
    wait_until(lambda: run.events("report"), run.process, CLUSTER_WALL_S)
    run.process.send_signal(signal.SIGINT)
    code, _, stderr = run.finish()
    assert code == 128 + signal.SIGINT, stderr
    assert len(run.parameters()) == 2
    assert not alive(pids(run))
    wait_until(lambda: not alive(session(run.process)))


@pytest.mark.engines
@pytest.mark.release
@pytest.mark.timeout(2 * CLUSTER_WALL_S)
def test_tuned_sweep_survives_a_dead_node(cluster, shell, tmp_path):
    """Ray repeats the points of that node, and the folder equals that of a sweep on this host."""
    file, out = write_study(tmp_path / "study"), tmp_path / "study" / "on ray"
    node = cluster.add_node(num_cpus=2)
    sweep = new_python("sweep", file, *TUNED, "--out", out, "--launcher", "ray")
    try:
        raylet = psutil.Process(node.all_processes["raylet"][0].process.pid)
        tasks = []

        def runs_a_point():
            with suppress(psutil.Error):
                tasks[:] = [one for one in raylet.children() if "run_point" in str(one.cmdline()[:1])]
                return any(one.children(recursive=True) for one in tasks)
            return False

        wait_until(runs_a_point, sweep, CLUSTER_WALL_S)
        for process in raylet.children(recursive=True):
            with suppress(psutil.Error):
                process.kill()
        cluster.remove_node(node, allow_graceful=False)
        _, stderr = sweep.communicate(timeout=CLUSTER_WALL_S)
    finally:
        end_session(sweep)
    assert sweep.returncode == 0, stderr
    code, _, stderr = shell("sweep", file, *TUNED, "--out", tmp_path / "local", "--jobs=2", draws=False)
    assert code == 0, stderr
    assert_same_sweep(out, tmp_path / "local")
    before = run_ids(out)
    assert shell("sweep", file, *TUNED, "--out", out, draws=False)[0] == 0
    assert run_ids(out) == before


@pytest.mark.engines
@pytest.mark.release
@pytest.mark.timeout(2 * CLUSTER_WALL_S)
def test_variants_beside_a_large_file(cluster, shell, tmp_path):
    """The advice on the file works, the tasks reserve memory, and the sweep equals one on this host."""
    import ray

    file = write_paper_study(shell, tmp_path / "study")
    command = ("sweep", file, "variant=all", "seed=1", *PAPER, "--out")
    with (file.parent / "large.bin").open("wb") as large:
        large.truncate(2**29 + 1)
    sweep = new_python(*command, tmp_path / "ray", "--launcher", "ray")
    _, stderr = sweep.communicate(timeout=CLUSTER_WALL_S)
    assert sweep.returncode == 2, stderr
    Path(re.search(r"do not need in (\S+)", stderr)[1]).write_text("large.bin\n")

    sweep = new_python(*command, tmp_path / "ray", "--launcher", "ray", "--jobs=2")
    try:
        with ray.init(logging_level="ERROR"):
            total = ray.cluster_resources()["memory"]
            wait_until(
                lambda: total - ray.available_resources().get("memory", 0) > 2**27, sweep, CLUSTER_WALL_S
            )
        _, stderr = sweep.communicate(timeout=CLUSTER_WALL_S)
    finally:
        end_session(sweep)
    assert sweep.returncode == 0, stderr
    code, _, stderr = shell(*command, tmp_path / "local", draws=False)
    assert code == 0, stderr
    assert_same_sweep(tmp_path / "ray", tmp_path / "local")
