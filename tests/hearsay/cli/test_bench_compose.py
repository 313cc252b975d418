"""`hearsay bench latency --compose`: refusals, the ratio to the local run, and real containers."""

import json
import os
import signal
import subprocess

import pytest
import yaml

from benchmarks.compose import BUILD_WALL_S, build_images
from coordinator.control.interrupt import Interrupt
from hearsay.bench.cases import order
from hearsay.bench.containers import _write_cluster, require_containers
from hearsay.bench.record import over_local
from hearsay.bench.request import Options, parse_request
from protocol.errors import BadInput
from tests.support.bench_records import make_case, make_measurement, make_record
from tests.support.rendering import ALIKE, SURVEY, experiment
from tests.support.runs import RUN_WALL_S, SMALL, end_session, new_python, wait_until

REQUEST = parse_request(Options("3", "100k", "zmq", "ideal", rounds="4", repeats="2", compose=True))
LOCAL, CONTAINED = REQUEST.cases


def in_containers(test):
    return pytest.mark.docker(pytest.mark.long(pytest.mark.timeout(BUILD_WALL_S)(test)))


def test_containers_are_measured_beside_local_run():
    assert (LOCAL.launcher, CONTAINED.launcher, CONTAINED.local) == ("local", "compose", LOCAL)
    assert [step.what for step in order(REQUEST)][1:5] == [LOCAL, CONTAINED, CONTAINED, LOCAL]


def test_cluster_has_no_page(tmp_path, monkeypatch):
    monkeypatch.setattr("hearsay.bench.containers._survey", lambda _: SURVEY)
    file = _write_cluster(experiment(**ALIKE), None, tmp_path)
    services = yaml.safe_load(file.read_text())["services"]
    assert list(services) == ["coordinator", "node"]
    assert services["node"]["environment"].items() >= {"HEARSAY_BENCH": "1", "HEARSAY_DATA": "/data"}.items()
    assert "$" not in file.read_text()  # the user's HEARSAY_ARGS must not change what is measured


def test_ratio_to_local_run():
    """Only runs of the same repeat are compared; an interrupt left the last one without its partner."""
    local = make_case(LOCAL, [make_measurement(r, s) for r, s in enumerate((0.01, 0.02, 0.04))])
    contained = make_case(CONTAINED, [make_measurement(r, s) for r, s in enumerate((0.03, 0.04, 0.2, 9))])
    other = make_case(LOCAL.model_copy(update={"radio": "digital"}), [make_measurement(0, 9)])
    record = make_record([local, contained, other])
    assert over_local(record, contained) == pytest.approx(3)
    assert over_local(record, local) is None


@pytest.mark.parametrize(
    ("failing", "what"),
    [
        (None, "--compose: there is no docker command; install"),
        ("version", "--compose: docker version failed: no version; `hearsay doctor`"),
        ("compose", "no compose; install the compose plugin"),
        ("image", "no image; build the images"),
    ],
)
def test_missing_docker_is_refused(failing, what, tmp_path, monkeypatch):
    if failing:
        docker = tmp_path / "docker"
        docker.write_text(f'#!/bin/sh\n[ "$1" != {failing} ] || {{ echo "a\nno $1" >&2; exit 1; }}\n')
        docker.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(BadInput, match=what) as refused:
        require_containers(REQUEST, Interrupt())
    assert "\n" not in str(refused.value)


@pytest.fixture(scope="module")
def images():
    try:
        build_images(Interrupt())
    except BadInput as error:
        pytest.skip(str(error))


def listed(*words):
    """Return the names of a benchmark's containers, networks or volumes."""
    command = ["docker", *words, "--quiet", "--filter", "name=hearsay-bench-"]
    return subprocess.run(command, capture_output=True, text=True, check=True, timeout=60).stdout.split()


def remains():
    return listed("ps", "--all") + listed("network", "ls") + listed("volume", "ls")


@in_containers
def test_case_in_containers(images, shell, tmp_path):
    tiny = ("--devices", "3", "--params", "100k", "--radio", "ideal", "--rounds", "4", "--repeats", "1")
    code, stdout, stderr = shell(
        "bench", "latency", *tiny, "--compose", "--details", "--json", "--out", tmp_path / "out"
    )
    assert code == 0, stderr
    local, contained = json.loads(stdout)["cases"]
    assert contained["case"] == local["case"] | {"launcher": "compose"}
    assert contained["frame_bytes"] == local["frame_bytes"]
    [measurement] = contained["measurements"]
    assert (len(measurement["each_device"]), measurement["device_cpu_s"]) == (3, None)
    assert "shared_memory" in measurement["large_payload_bytes"]
    assert "vs local" in stderr
    assert {path.name for path in (tmp_path / "out").iterdir()} == {"bench.json", "bench.png"}
    assert remains() == []


@in_containers
def test_interrupt_removes_containers(images, tmp_path):
    """The model of the user's file never gets ready in a container, so the run cannot end first."""
    (tmp_path / "own.py").write_text(
        "import pathlib, signal, torch\n"
        "def model():\n"
        "    if pathlib.Path('/experiments/own.py').exists():\n"
        "        pathlib.Path('/runs/waits').touch()\n"
        "        while True:\n"
        "            signal.pause()\n"
        "    return torch.nn.Linear(16, 10)\n"
    )
    file, out = tmp_path / "own.toml", tmp_path / "out"
    file.write_text(SMALL.replace('kind = "mlp"\nhidden = [16]', 'kind = "own.py:model"'))
    patient = ("--set", "devices=2", "--set", "runtime.join_wall_s=3600")
    bench = new_python("bench", "latency", file, *patient, "--rounds", "2", "--compose", "--out", out)
    try:
        wait_until(lambda: list(out.glob("*/runs/waits")), bench)
        assert len(listed("ps")) >= 2
        os.killpg(bench.pid, signal.SIGINT)
        stdout, stderr = bench.communicate(timeout=RUN_WALL_S)
    finally:
        end_session(bench)
    assert bench.returncode == 130, stderr
    assert "interrupted: 1 of 6 runs were finished and are kept" in stdout
    assert {path.name for path in out.iterdir()} == {"bench.json", "bench.png"}
    assert remains() == []
