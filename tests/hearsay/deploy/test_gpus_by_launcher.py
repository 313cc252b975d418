"""Which of a host's four GPUs each device gets, for scripts and built-in devices under every launcher."""

import os
import subprocess
from types import SimpleNamespace

import pytest
import yaml

from coordinator.control.interrupt import Interrupt
from coordinator.launch.containers import ContainerDevices
from coordinator.launch.launcher import ExternalLauncher
from coordinator.launch.resources.gpus import query_gpus
from coordinator.launch.resources.placement import candidates, place
from coordinator.launch.scripts.launcher import ScriptLauncher
from coordinator.launch.scripts.user_script import UserScript
from hearsay.deploy.compose import render_compose
from hearsay.deploy.compose_input import ComposeInput
from hearsay.deploy.kubernetes import Cluster, render_kubernetes
from hearsay.deploy.rendered import require_current_file
from node.host.processor import choose_gpu
from protocol.errors import BadInput
from tests.support.rendering import SURVEY, experiment
from tests.support.runs import RUN_WALL_S

NVIDIA_SMI = """\
#!/bin/sh
number=0
for gpu in ${GPUS_SEEN:-0 1 2 3}; do
    echo "$number, GPU-$gpu, 580.95, 16000, 16000, Default, [N/A], Test"
    number=$((number + 1))
done
"""
SHOW = ("sh", "-c", "printenv CUDA_VISIBLE_DEVICES || echo all")
DEVICES = range(4)


@pytest.fixture(autouse=True)
def host(tmp_path, monkeypatch):
    (tmp_path / "nvidia-smi").write_text(NVIDIA_SMI)
    (tmp_path / "nvidia-smi").chmod(0o755)
    (tmp_path / "logs").mkdir()
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    monkeypatch.chdir(tmp_path)


def scripts(**resources):
    return experiment(devices=4, training={"loop": "script"}, resources=resources)


def shown_by_scripts(launcher, wanted, folder):
    launcher.prepare(wanted, Interrupt())
    with launcher.launch(wanted, "tcp://127.0.0.1:1", None, folder / "logs"):
        pass
    return [(folder / f"logs/device-{k}.log").read_text().strip() for k in DEVICES]


def services(wanted, folder, command=None):
    source = ComposeInput(folder / "e.toml", script=command and UserScript(command, folder))
    return yaml.safe_load(render_compose(wanted, None if command else SURVEY, source, cores=1))["services"]


def reserved(service):
    """Return the host's numbers of the GPUs that Docker gives to a container."""
    [request] = service["deploy"]["resources"]["reservations"]["devices"]
    return sorted(map(int, request.get("device_ids", range(4))))


def in_containers(python, wanted, folder, command=SHOW):
    """Run the commands of the devices' containers on this host; return what each script prints."""
    os.mkfifo(folder / "coordinator")
    pipe = os.open(folder / "coordinator", os.O_RDWR)
    containers = []
    try:
        for name, service in services(wanted, folder, command).items():
            if name.startswith("node"):
                words = [str(folder) if word == "/alive" else word for word in service["command"][3:]]
                seen = {"GPUS_SEEN": " ".join(map(str, reserved(service)))}
                containers.append(subprocess.Popen([python, *words], env=os.environ | seen))
        launcher = ContainerDevices(ExternalLauncher("", insecure=True), "", folder, lambda _: None)
        return shown_by_scripts(launcher, wanted, folder)
    finally:
        os.close(pipe)
        for container in containers:
            container.wait(RUN_WALL_S)


def chosen_by_devices(wanted, visible, *, with_torchrun=False):
    """Return the GPUs that built-in devices take among the visible ones."""
    welcomes = [SimpleNamespace(experiment=wanted, gpu="seen", device=k) for k in DEVICES]
    places = [SimpleNamespace(local_rank=k) if with_torchrun else None for k in DEVICES]
    return [visible[choose_gpu(*pair, len(visible))] for pair in zip(welcomes, places, strict=True)]


def script_with_launch(gpus, folder, _):
    shown = shown_by_scripts(ScriptLauncher(UserScript(SHOW, folder)), scripts(gpus=gpus), folder)
    return [int(one.removeprefix("GPU-")) for one in shown]


def script_with_compose(gpus, folder, request):
    python = request.getfixturevalue("forked_python")  # only here, so that the other cases stay quick
    return [int(one.removeprefix("GPU-")) for one in in_containers(python, scripts(gpus=gpus), folder)]


def built_in_with_run(gpus, *_):
    wanted = experiment(devices=4, resources={"gpus": gpus})
    found = candidates(wanted, query_gpus(os.environ, Interrupt()))
    return list(place(wanted, found, SURVEY.model_copy(update={"num_gpus": 4})).gpus)


def built_in_with_compose(gpus, folder, request):
    wanted = experiment(devices=4, resources={"gpus": gpus})
    node = services(wanted, folder)["node"]
    for name, value in node["environment"].items():
        request.getfixturevalue("monkeypatch").setenv(name, value)
    return chosen_by_devices(wanted, reserved(node))


def built_in_with_slurm_or_listen(gpus, *_):
    return chosen_by_devices(experiment(devices=4, resources={"gpus": gpus}), range(4))


def built_in_with_torchrun(gpus, *_):
    return chosen_by_devices(experiment(devices=4, resources={"gpus": gpus}), range(4), with_torchrun=True)


@pytest.mark.parametrize(("gpus", "expected"), [("all", [0, 1, 2, 3]), ([2, 3], [2, 3, 2, 3])], ids=str)
@pytest.mark.parametrize(
    "gpus_of",
    [
        script_with_launch,
        script_with_compose,
        built_in_with_run,
        built_in_with_compose,
        built_in_with_slurm_or_listen,
        built_in_with_torchrun,
    ],
)
def test_placement(gpus_of, gpus, expected, tmp_path, request, capsys):
    assert gpus_of(gpus, tmp_path, request) == expected
    if gpus_of.__name__.startswith("script"):
        devices = "1, 3" if gpus == [2, 3] else "3"
        assert f"hearsay: GPU 3, Test, 15.62 GiB free: devices {devices}\n" in capsys.readouterr().err


def test_kubernetes_chooses_for_each_pod():
    text = render_kubernetes(
        experiment(devices=4, resources={"gpus": "all"}), SURVEY, Cluster("", ""), cores=1
    )
    assert "nvidia.com/gpu: '1'" in text
    with pytest.raises(BadInput, match="Kubernetes chooses the GPUs"):
        render_kubernetes(experiment(devices=4, resources={"gpus": [2, 3]}), SURVEY, Cluster("", ""), cores=1)


def test_a_script_can_keep_all_gpus(forked_python, tmp_path):
    command = ("env", "-u", "CUDA_VISIBLE_DEVICES", *SHOW)
    assert in_containers(forked_python, scripts(gpus="all"), tmp_path, command) == ["all"] * 4


def test_too_few_places_are_refused_by_the_coordinator(forked_python, tmp_path):
    with pytest.raises(BadInput, match=r"resources\.devices_per_gpu"):
        in_containers(forked_python, scripts(gpus=[2, 3], devices_per_gpu=1), tmp_path)


@pytest.mark.parametrize(("rendered", "same", "other"), [([2, 3], [2, 3], [0, 1]), ("auto", "none", "all")])
def test_other_gpus_need_another_file(rendered, same, other, tmp_path, monkeypatch):
    for name, value in services(scripts(gpus=rendered), tmp_path, SHOW)["coordinator"]["environment"].items():
        monkeypatch.setenv(name, value)
    require_current_file(scripts(gpus=same))
    with pytest.raises(BadInput, match="repeat hearsay render compose"):
        require_current_file(scripts(gpus=other))
