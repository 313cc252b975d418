"""An unprivileged user follows docs/docker.md in a fresh folder, with only another source of packages."""

import json
import re
import shutil
import socket
import subprocess
from zipfile import ZipFile

import psutil
import pytest
from hatchling.builders.wheel import WheelBuilder
from safetensors.numpy import load_file

from protocol.stored.reading import stored_experiment
from tests.support import ROOT, epochs
from tests.support.counting import COUNTING_SCRIPT, assert_counted_each_round
from tests.support.docker import BUILD_WALL_S, User, inspect, last_lines, why_no_engine, write_wheels_override
from tests.support.runs import events, wait_until
from tests.support.sites import write_sites, write_table

RENDER = "hearsay render compose experiment.toml --out compose.yaml"
UP = "docker compose up"
AFTER_INTERRUPTION = (0, 1, 2, 130)
"""The exit code of `up` differs between versions; Compose 2.26 may panic once containers have stopped."""

pytestmark = [pytest.mark.docker, pytest.mark.timeout(BUILD_WALL_S)]


@pytest.fixture
def user(tmp_path):
    if reason := why_no_engine():
        pytest.skip(reason)
    user = User(tmp_path)
    write_wheels_override(user.folder / "compose.override.yaml", "coordinator")
    yield user
    user.start("docker compose down --timeout 1 --volumes").communicate()


def summary_of(folder):
    return json.loads((folder / "summary.json").read_text())


def stop(user, up):
    """Stop the containers. Ctrl-C does the same, unless Compose takes it for two and kills them."""
    user.type("docker compose stop")
    user.finish(up, AFTER_INTERRUPTION)


def layers(image):
    """Return the size of each layer of an image by its id."""
    command = ["docker", "history", "--human=false", "--format", "{{.Size}}", image]
    sizes = [int(size) for size in subprocess.check_output(command, text=True).split()]
    return json.loads(inspect(image, "{{json .RootFS.Layers}}")), sizes


def test_cluster_of_a_checkout(user):
    listed = ["git", "ls-files", "--cached", "--others", "--exclude-standard", ":!tests"]
    for name in subprocess.check_output(listed, cwd=ROOT, text=True).splitlines():
        (user.folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, user.folder / name)
    write_wheels_override(user.folder / "compose.override.yaml", "coordinator", "node")
    user.own_files()

    output = user.type(f'NODES=4 EXPERIMENT=over-the-air.toml HEARSAY_ARGS="--set rounds=5" {UP}')
    [folder] = user.folder.glob("runs/*/")
    summary = summary_of(folder)
    assert (summary["devices"], summary["rounds"], summary["how"]) == (4, 5, "finished")
    assert len(list(folder.glob("device-*.safetensors"))) == 4
    assert (folder / "report.png").stat().st_size > 10_000
    assert user.owns(folder)
    assert "is replaced by 4" in output
    assert "starting 4 devices: 0 ready" in output
    assert summary["real_traffic"]["links"]
    assert "links between containers: " in output
    assert "between hosts" not in output
    assert re.search(r"live dashboard: http://127\.0\.0\.1:\d+/\?token=\S+", output)
    assert last_lines(output)[-2:] == [
        f"run folder: runs/{folder.name}",
        f"report: runs/{folder.name}/report.html",
    ]
    assert folder.name in (folder / "report.html").read_text()
    assert user.run("docker compose ps --all --format '{{.ExitCode}}'").split() == ["0"] * 6

    output = user.type(f'HEARSAY_ARGS="--set devices=3 --set transport.kind=gloo --set rounds=5" {UP}')
    [second] = set(user.folder.glob("runs/*/")) - {folder}
    assert (summary_of(second)["devices"], summary_of(second)["how"]) == (3, "finished")
    assert stored_experiment(second).transport.kind == "gloo"
    assert output.count("needs 3 of 8 containers") == 1
    containers = user.run("docker compose ps --all --quiet").split()
    assert [inspect(one, "{{.State.ExitCode}} {{.RestartCount}}") for one in containers] == ["0 0"] * 10
    network = inspect("hearsay_air", "{{.Id}}")
    assert socket.AF_INET not in {address.family for address in psutil.net_if_addrs()[f"br-{network[:12]}"]}

    before, _ = layers("hearsay-node")
    for name in ("README.md", "node/builtin/agent.py"):
        with (user.folder / name).open("a") as file:
            file.write("# edited\n")
    user.type("docker compose build")
    after, sizes = layers("hearsay-node")
    assert before[:-1] == after[:-1]
    assert before[-1] != after[-1]
    assert next(filter(None, sizes)) < 50e6


TABLE = """\
name = "table"
devices = 2
rounds = 1000000
data = {kind = "table", file = "rows.csv", label = "crop"}
model.kind = "net.py:build"
graph.kind = "complete"
runtime.clock = "paced"
"""
NET = """\
import torch

def build(sample_shape, num_classes):
    return torch.nn.Linear(sample_shape[0], num_classes)
"""


def test_table_and_component_stop_and_resume(user):
    """The user has also deleted the runs folder, so the engine creates it."""
    (user.folder / "experiment.toml").write_text(TABLE)
    (user.folder / "net.py").write_text(NET)
    crops = write_table(user.folder / "rows.csv", 100, seed=1)
    user.own_files()
    user.type(RENDER)
    user.run("rm -r runs")

    def wait_for_round(up, round_):
        def there():
            logs = user.folder.glob("runs/*/events.jsonl")
            return any(report["round"] >= round_ for log in logs for report in events(log.parent, "report"))

        wait_until(there, up, wall_s=BUILD_WALL_S)

    up = user.follow_guide(UP)
    wait_for_round(up, 10)
    stop(user, up)
    [folder] = user.folder.glob("runs/*/")
    first = summary_of(folder)
    assert (first["how"], first["devices_lost"]) == ("stopped", [])
    assert (folder / "report.html").is_file()
    assert user.owns(user.folder / "runs")
    assert f"--resume --out runs/{folder.name}" in user.type("docker compose logs coordinator")

    up = user.follow_guide(f'HEARSAY_ARGS="--resume --out runs/NAME" {UP}', folder.name)
    wait_for_round(up, first["rounds"] + 10)
    user.type("docker compose stop")
    user.finish(up)
    assert summary_of(folder)["rounds"] > first["rounds"]
    rounds = [report["round"] for report in events(folder, "report") if report["device"] == 0]
    assert rounds == list(range(len(rounds)))
    assert stored_experiment(folder).data.file == str(user.folder / "rows.csv")
    assert user.run(f"hearsay predict runs/{folder.name} rows.csv 2>/dev/null").split()[1:] == crops


def test_sites(user):
    """Each container has only its own table; the site without rice then finds it in a fourth file."""
    write_sites(user.folder).rename(user.folder / "experiment.toml")
    crops = write_table(user.folder / "fourth.csv", 30, seed=4)
    user.own_files()
    user.type(RENDER)
    output = user.type(UP)
    assert list(user.folder.glob("runs/*/summary.json")), output[-5000:]
    seen = {"coordinator": {"experiment.toml", "runs"}} | {f"node-{k}": {f"site-{k}.csv"} for k in range(3)}
    for service, names in seen.items():
        container = user.run(f"docker compose ps -aq {service}").strip()
        mounts = json.loads(inspect(container, "{{json .Mounts}}"))
        assert {m["Source"] for m in mounts if m["Type"] == "bind"} == {
            str(user.folder / one) for one in names
        }
        assert inspect(container, "{{.State.ExitCode}}") == "0"
    assert user.owns(user.folder / "runs")
    assert "rice" in crops
    assert user.run("hearsay predict runs/* fourth.csv --device 2 2>/dev/null").split()[1:] == crops


SCRIPT = """\
from pathlib import Path

import torch
from lab_images import images

import hearsay

torch.manual_seed(hearsay.device_seed())
model = torch.nn.Sequential(torch.nn.AdaptiveAvgPool2d(1), torch.nn.Flatten(), torch.nn.Linear(3, 2))
optimiser = torch.optim.SGD(model.parameters(), lr=0.5)
# Each batch has 77 MB. Python's default way to start the workers would run this file again.
loader = torch.utils.data.DataLoader(images(256), 128, num_workers=2, multiprocessing_context="fork")
with hearsay.join(model, optimiser) as peer:
    parts = {"model": model, "optimiser": optimiser, "peer": peer}
    file = Path(f"device-{peer.device}.pt")
    resumes = file.exists()
    if resumes:
        for name, state in torch.load(file).items():
            parts[name].load_state_dict(state)
    for inputs, labels in loader:
        loss = torch.nn.functional.cross_entropy(model(inputs), labels)
        optimiser.zero_grad()
        loss.backward()
        optimiser.step()
        peer.step(loss)
    if not resumes:
        torch.save({name: part.state_dict() for name, part in parts.items()}, file.with_suffix(".tmp"))
        file.with_suffix(".tmp").replace(file)
    while not resumes:  # until it is stopped
        optimiser.step()
        peer.step(loss)
"""
IMAGES = """\
import torch

def images(number):
    return [((torch.rand(3, 1, 1) + k % 2 - 1).expand(3, 224, 224), k % 2) for k in range(number)]
"""


def write_wheel(folder, needs):
    """Write the wheel of a package that no index has."""
    about = "lab_images-1.0.dist-info"
    metadata = "Metadata-Version: 2.1\nName: lab-images\nVersion: 1.0\n"
    with ZipFile(folder / "lab_images-1.0-py3-none-any.whl", "w") as wheel:
        wheel.writestr("lab_images.py", IMAGES)
        wheel.writestr(f"{about}/METADATA", metadata + "".join(f"Requires-Dist: {one}\n" for one in needs))
        wheel.writestr(f"{about}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr(f"{about}/RECORD", "")


def survives_a_kill_of_all_containers(user):
    (user.folder / "train.py").write_text(COUNTING_SCRIPT)
    with (user.folder / "experiment.toml").open("a") as file:
        file.write("runtime.checkpoint_every = 2\n")
    before = set(user.folder.glob("runs/*/"))
    up = user.follow_guide(UP)
    wait_until(lambda: len(list(user.folder.glob("waits-*"))) == 2, up, wall_s=BUILD_WALL_S)
    user.run("docker compose kill")
    user.finish(up, AFTER_INTERRUPTION)
    [folder] = set(user.folder.glob("runs/*/")) - before
    output = user.finish(user.follow_guide(f'HEARSAY_ARGS="--resume --out runs/NAME" {UP}', folder.name))
    assert "continues from the model that was stored after 4 rounds" in output
    assert_counted_each_round(folder, 2)


@pytest.mark.release
def test_epochs_survive_a_kill_of_all_containers(user):
    (user.folder / "experiment.toml").write_text(epochs.NETWORK)
    (user.folder / "train.py").write_text(epochs.SCRIPT)
    user.own_files()
    user.type(f"{RENDER} -- python train.py")
    command = f'HEARSAY_ARGS="--resume --out runs/NAME" {UP}'
    user.finish(user.follow_guide(command, "whole"))
    expected = epochs.outcome(user.folder, "runs/whole")
    (user.folder / "hold").write_text("1 23")
    up = user.follow_guide(command, "stopped")
    wait_until((user.folder / "held").exists, up, wall_s=BUILD_WALL_S)
    user.run("docker compose kill")
    user.finish(up, AFTER_INTERRUPTION)
    assert "continues after epoch" in user.finish(user.follow_guide(command, "stopped"))
    epochs.assert_same_outcome(epochs.outcome(user.folder, "runs/stopped"), expected)


def test_script_with_hearsay_from_a_wheel(user):
    """It has its own package and DataLoader workers; it is interrupted, resumed, exported and broken."""
    [wheel] = WheelBuilder(str(ROOT)).build(directory=str(user.home), versions=["standard"])
    shutil.unpack_archive(wheel, user.home / "installed", "zip")
    user.environment["PYTHONPATH"] = str(user.home / "installed")
    (user.folder / "experiment.toml").write_text(
        'devices = 2\ntraining.local_steps = 1\nradio.kind = "ideal"\n'
    )
    (user.folder / "train.py").write_text(SCRIPT)
    (user.folder / "requirements.txt").write_text("hearsay[node]\n./lab_images-1.0-py3-none-any.whl\n")
    write_wheel(user.folder, ["torch", "hearsay"])
    user.own_files()
    assert str(user.home) in user.run("python -c 'import hearsay; print(hearsay.__file__)'")

    user.type(f"{RENDER} -- python train.py")
    up = user.follow_guide(UP)
    wait_until(lambda: len(list(user.folder.glob("device-*.pt"))) == 2, up, wall_s=BUILD_WALL_S)
    stop(user, up)
    [stopped] = user.folder.glob("runs/*/")
    assert summary_of(stopped)["how"] == "stopped"

    output = user.type(UP)
    [resumed] = set(user.folder.glob("runs/*/")) - {stopped}
    assert "continues from a checkpoint, at round 2" in output
    assert (summary_of(resumed)["how"], summary_of(resumed)["valid"]) == ("finished", True)
    user.type("hearsay export runs/NAME --model model", resumed.name)
    [exported] = user.folder.glob("model/*.safetensors")
    weights = load_file(exported)["2.weight"]
    assert weights[1].sum() > weights[0].sum() + 1
    assert user.owns(user.folder)

    survives_a_kill_of_all_containers(user)

    (user.folder / "train.py").write_text("import lab_texts\n")
    output = user.type(UP)
    assert "exporting to image" not in output
    assert last_lines(output)[-1] == "  ModuleNotFoundError: No module named 'lab_texts'"
    assert user.run("docker compose ps --all --format '{{.ExitCode}}' coordinator").strip() == "1"

    write_wheel(user.folder, ["torch<2.7"])
    user.run(f"{RENDER} --force -- python train.py")
    assert "(constraint) torch==" in user.finish(user.follow_guide(UP), codes=range(1, 128))
