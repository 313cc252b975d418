"""Runs in containers with a real Docker engine: killed nodes, disconnected nodes, GPUs."""

import gzip
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import contextmanager
from urllib.parse import urlsplit
from urllib.request import urlopen

import numpy as np
import psutil
import pytest

from protocol.errors import EXIT_BAD_INPUT, EXIT_FAILED
from tests.support import ROOT
from tests.support.docker import (
    BUILD_WALL_S,
    COMMAND_WALL_S,
    OWNER,
    inspect,
    why_no_engine,
    write_wheels_override,
)
from tests.support.pages import below, get_json
from tests.support.runs import SMALL, events, parameters, wait_until

COMPOSE = ROOT / "docker" / "compose.yaml"
COMPOSE_GPU = ROOT / "docker" / "compose.gpu.yaml"
NODES = 4
ENDING = "{{.State.Status}} {{.State.ExitCode}} {{.RestartCount}}"

pytestmark = [pytest.mark.docker, pytest.mark.timeout(BUILD_WALL_S)]


@pytest.fixture(scope="module")
def overriding(tmp_path_factory):
    """Write a compose file that adds local wheels to the build, if any. Skip without an engine."""
    if reason := why_no_engine():
        pytest.skip(reason)
    file = tmp_path_factory.mktemp("compose") / "wheels.yaml"
    write_wheels_override(file, "coordinator", "node")
    return file


class Cluster:
    """A docker compose project and the folder of its runs."""

    def __init__(self, name, runs, *files):
        self.name, self.runs = name, runs
        self._command = ["docker", "compose", "-p", name, *(word for file in files for word in ("-f", file))]

    def __call__(self, *arguments, wall_s=COMMAND_WALL_S, settings=(), **environment):
        """Run docker compose; return the completed process."""
        if settings:
            environment["HEARSAY_ARGS"] = " ".join(f"--set {setting}" for setting in settings)
        return subprocess.run(
            [*self._command, *arguments],
            env=os.environ | {"HEARSAY_RUNS": str(self.runs), "NODES": str(NODES)} | environment,
            capture_output=True,
            text=True,
            timeout=wall_s,
        )

    def folder(self):
        """Wait for the folder of the only run and return it."""
        wait_until(lambda: list(self.runs.glob("*/events.jsonl")), wall_s=COMMAND_WALL_S)
        [log] = self.runs.glob("*/events.jsonl")
        return log.parent

    def wait_for_round(self, round_):
        """Wait until every device has reported a round; return the run's folder."""
        folder = self.folder()

        def there():
            return len({e["device"] for e in events(folder, "report") if e["round"] >= round_}) == NODES

        wait_until(there, wall_s=COMMAND_WALL_S)
        return folder

    def finish(self):
        """Wait for the end of the run; return its exit code and summary."""
        waited = self("wait", "coordinator")
        return waited.returncode, json.loads((self.folder() / "summary.json").read_text())

    def page_url(self):
        """Wait for the address that the page prints, and return it."""
        wait_until(lambda: "http://" in self("logs", "page").stdout, wall_s=COMMAND_WALL_S)
        return re.search(r"http://\S+", self("logs", "page").stdout)[0]

    def page_exit_code(self):
        """Wait for the end of the page."""
        command = ["docker", "wait", self("ps", "-aq", "page").stdout.strip()]
        return int(subprocess.run(command, capture_output=True, check=True, timeout=COMMAND_WALL_S).stdout)

    def containers(self):
        """Return the ids of the nodes' containers by host name."""
        ids = self("ps", "-aq", "node").stdout.split()
        return {inspect(one, "{{.Config.Hostname}}"): one for one in ids}


@contextmanager
def project(folder, *files):
    """Yield a cluster that is not up yet; remove it afterwards."""
    runs = folder / "runs"
    runs.mkdir(exist_ok=True)
    if os.getuid() == 0:
        os.chown(runs, OWNER, OWNER)
        folder.chmod(0o755)
    made = Cluster(f"hearsay-{os.getpid()}-{folder.name[-12:].strip('_-')}", runs, *files)
    try:
        yield made
    finally:
        made("down", "--timeout", "1", "--volumes")


@pytest.fixture
def cluster(overriding, tmp_path):
    """Yield the cluster of `docker/compose.yaml`."""
    with project(tmp_path, COMPOSE, overriding) as made:
        yield made


@pytest.fixture(scope="module")
def images(overriding, tmp_path_factory):
    """Build both images."""
    built = Cluster("hearsay-build", tmp_path_factory.mktemp("runs"), COMPOSE, overriding)(
        "build", wall_s=BUILD_WALL_S
    )
    assert built.returncode == 0, built.stdout[-3000:] + built.stderr[-3000:]


def python_in(image, code):
    """Run Python in a container; return what it prints."""
    command = ["docker", "run", "--rm", image, "python", "-c", code]
    return subprocess.check_output(command, text=True, timeout=COMMAND_WALL_S).strip()


CPU_TORCH_BYTES = 730e6
"""The size of torch's build for CPUs in an image, with bytecode and without headers."""
TORCH_BYTES = """
from importlib.metadata import distributions
builds = [d for d in distributions() if d.name == "torch" or d.name.startswith(("nvidia", "cuda", "triton"))]
files = {file.locate() for one in builds for file in one.files}
print(sum(file.stat().st_size for file in files if file.exists()))
"""
"""Prints the size of torch and of its packages for CUDA, which depends on the build that the user selects."""


@pytest.mark.parametrize(
    ("name", "limit_bytes", "has_torch"),
    [("hearsay-coordinator", 500e6, False), ("hearsay-node", 1.6e9 - CPU_TORCH_BYTES, True)],
    ids=["coordinator", "node"],
)
def test_image_size_and_user(images, name, limit_bytes, has_torch):
    torch_bytes = int(python_in(name, TORCH_BYTES))
    assert (torch_bytes > 0) == has_torch
    assert int(inspect(name, "{{.Size}}")) - torch_bytes < limit_bytes
    assert inspect(name, "{{.Config.User}}") == "10001"
    python_in(name, "from importlib.metadata import version; version('plotly')")  # as `hearsay doctor` asks
    pages = "from hearsay.manual.contents import LISTED; from protocol.host.bundled import DOCS"
    assert python_in(name, f"{pages}; print(*(p for p in LISTED if not (DOCS / f'{{p}}.md').exists()))") == ""


CODECS = """
import io, imagecodecs, numpy, tifffile
pixels = numpy.full((16, 16), 100, numpy.uint8)
assert (imagecodecs.png_decode(imagecodecs.png_encode(pixels)) == pixels).all()
for compression in ("lzw", "packbits", "zlib", "zstd", "lzma", "lerc", "jpeg"):
    tifffile.imwrite(file := io.BytesIO(), pixels, compression=compression)
    assert (tifffile.imread(io.BytesIO(file.getvalue())) == pixels).all(), compression
"""


def test_node_image_keeps_the_usual_codecs(images):
    python_in("hearsay-node", CODECS)


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"NODES": "2", "EXPERIMENT": "nowhere.toml"}, "nowhere.toml: cannot be read"),
        ({"NODES": "2", "settings": ["graph.radius_m=1"]}, "the graph has 2 components"),
        ({"NODES": "", "EXPERIMENT": "attack.toml"}, "docker compose up --scale node=12\n"),
    ],
    ids=["no such file", "graph in pieces", "too few containers"],
)
def test_refused_run_stops_all_nodes(images, cluster, change, reason):
    assert cluster("up", "-d", **change).returncode == 0
    assert cluster("wait", "coordinator").returncode == EXIT_BAD_INPUT
    assert reason in cluster("logs", "coordinator").stdout
    assert list(cluster.runs.iterdir()) == []
    for node in cluster.containers().values():
        wait_until(lambda node=node: inspect(node, ENDING) == "exited 0 0")
    assert cluster("logs", "node").stdout == ""
    assert cluster.page_exit_code() == 0


def test_coordinator_ends_if_all_nodes_die_before_the_start(images, cluster):
    assert cluster("up", "-d", NODES="2").returncode == 0
    wait_until(lambda: "results go to" in cluster("logs", "coordinator").stdout, wall_s=COMMAND_WALL_S)
    assert cluster("kill", "node").returncode == 0
    assert cluster("wait", "coordinator").returncode == EXIT_FAILED
    assert "0 of the 2 that the run needs are left" in cluster("logs", "coordinator").stdout


def test_two_clusters_have_a_page_each(images, overriding, tmp_path):
    """Each page ends with its coordinator, also if that is killed."""
    for name in ("one", "two"):
        (tmp_path / name).mkdir()
    endless = ["rounds=1000000", "training.evaluate_every=0"]
    with (
        project(tmp_path / "one", COMPOSE, overriding) as one,
        project(tmp_path / "two", COMPOSE, overriding) as two,
    ):
        for cluster in (one, two):
            assert cluster("up", "-d", settings=endless, NODES="2").returncode == 0
        for cluster in (one, two):
            url, name = cluster.page_url(), cluster.folder().name
            assert [run["id"] for run in get_json(below(url, "api/runs"))["runs"]] == [name]
            run = below(url, f"api/run?run={name}")
            wait_until(lambda run=run: get_json(run)["rounds"], wall_s=COMMAND_WALL_S)
        ports = [urlsplit(cluster.page_url()).port for cluster in (one, two)]
        listening = [c.laddr for c in psutil.net_connections() if c.status == psutil.CONN_LISTEN]
        assert {address.ip for address in listening if address.port in ports} == {"127.0.0.1"}
        with urlopen(below(url, "static/plotly.min.js"), timeout=COMMAND_WALL_S) as library:  # noqa: S310
            assert b"plotly.js" in gzip.decompress(library.read())[:100]
        assert one("kill", "coordinator").returncode == 0
        assert one.page_exit_code() == 0
        assert get_json(run)["status"] == "running"


LONG = ["rounds=120", "runtime.liveness_wall_s=4", "training.evaluate_every=0", "graph.kind=ring"]


def test_killed_nodes_return_unless_docker_killed_them(images, cluster):
    """The timeout for silent devices is 30 s, but no round waits for a closed connection."""
    cheap = ["model.kind=mlp", "training.local_steps=1", "training.evaluate_every=0", "radio.kind=ideal"]
    settings = [*cheap, "rounds=1000000", "graph.kind=complete", "runtime.clock=paced"]
    assert cluster("up", "-d", settings=settings).returncode == 0
    folder = cluster.wait_for_round(3)
    [restarted, stopped, *_] = cluster.containers().values()
    os.kill(int(inspect(restarted, "{{.State.Pid}}")), signal.SIGKILL)
    wait_until(lambda: events(folder, "returned"), wall_s=COMMAND_WALL_S)
    [returned] = events(folder, "returned")

    def exchanges():
        [*_, last] = (report for report in events(folder, "report") if report["device"] == returned["device"])
        return last["round"] > died_in + 1 and not any(link["missing"] for link in last["links"].values())

    died_in = events(folder, "died")[0]["rounds"]
    wait_until(exchanges, wall_s=COMMAND_WALL_S)
    assert inspect(restarted, "{{.RestartCount}}") == "1"
    subprocess.run(["docker", "kill", stopped], check=True, capture_output=True)
    wait_until(lambda: len(events(folder, "died")) == 2, wall_s=COMMAND_WALL_S)
    assert cluster("kill", "--signal", "SIGINT", "coordinator").returncode == 0
    wait_until(lambda: cluster("ps", "-q", "coordinator").stdout == "", wall_s=COMMAND_WALL_S)
    first, second = events(folder, "died")
    assert (first["device"], second["reason"]) == (returned["device"], "its connection was closed")
    assert json.loads((folder / "summary.json").read_text())["devices_lost"] == [second["device"]]
    assert len(list(folder.glob("device-*.safetensors"))) == NODES - 1
    waits = [report["stages_wall_s"]["wait"] for report in events(folder, "report") if report["round"] > 3]
    assert max(waits) < 15


LARGE = ["model.kind=mlp", "model.hidden=[512]", "graph.kind=ring", "training.evaluate_every=0"]
"""Payloads of 150 kB."""


def test_payloads_take_the_volume_or_tcp(images, overriding, tmp_path):
    """The results are the same, also if the volume has room for some buffers only."""
    small = tmp_path / "small-volume.yaml"
    small.write_text(json.dumps({"volumes": {"payloads": {"driver_opts": {"o": "mode=1777,size=512k"}}}}))
    shares, results = {}, []
    for name, files in {"volume": [], "tcp": [], "full": [small]}.items():
        (tmp_path / name).mkdir()
        with project(tmp_path / name, COMPOSE, overriding, *files) as cluster:
            sharing = f"transport.shared_memory={str(name != 'tcp').lower()}"
            up = cluster("up", settings=[*LARGE, "rounds=40", sharing])
            summary = json.loads((cluster.folder() / "summary.json").read_text())
            assert summary["valid"]
            assert ("no shared memory (No space left on device)" in up.stdout + up.stderr) == (name == "full")
            ways = summary["large_payload_bytes"]
            shares[name] = {way: part / sum(ways.values()) for way, part in ways.items()}
            results.append(parameters(cluster.folder()))
    assert shares["volume"]["shared_memory"] > 0.5
    assert shares["tcp"]["tcp_aes_gcm"] > 0.5
    assert "shared_memory" not in shares["tcp"]
    for result in results[1:]:
        np.testing.assert_equal(result, results[0])


def test_files_of_a_killed_node_leave_the_volume(images, cluster):
    assert (
        cluster("up", "-d", settings=[*LARGE, "rounds=1000000", "runtime.liveness_wall_s=4"]).returncode == 0
    )
    cluster.wait_for_round(5)
    [victim, other, *_] = cluster.containers().values()
    user = str(cluster.runs.stat().st_uid)

    def files():
        command = ["docker", "exec", "-u", user, other, "ls", "/payloads"]
        return set(subprocess.run(command, capture_output=True, text=True, check=True).stdout.split())

    before = files()
    subprocess.run(["docker", "kill", victim], check=True, capture_output=True)
    wait_until(lambda: before - files(), wall_s=COMMAND_WALL_S)
    assert len(before & files()) >= NODES - 1


SLOW_MODEL = """
import math, time, torch

def build(sample_shape, num_classes):
    model = torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(math.prod(sample_shape), num_classes))
    model.register_forward_hook(lambda *_: time.sleep(0.25))
    return model
"""
"""Its steps take the same time on any host, and leave the cores to other tests."""


def test_node_reconnects_after_network_loss(images, cluster):
    if os.getuid() or shutil.which("nsenter") is None or shutil.which("iptables") is None:
        pytest.skip("needs root, nsenter and iptables to cut a container off")
    # TCP retries after up to 6.2 s: by then the other nodes must not have declared it lost (8 s), nor have
    # finished. A node that is behind skips training, and so catches up while the others train.
    (cluster.runs / "slow.py").write_text(SLOW_MODEL)
    slow = ["rounds=45", "model.kind=/runs/slow.py:build", "training.local_steps=5", *LONG[1:]]
    assert cluster("up", "-d", settings=slow).returncode == 0
    folder = cluster.wait_for_round(3)
    [victim, *_] = cluster.containers().values()
    pid = inspect(victim, "{{.State.Pid}}")

    def cut(option):
        for chain in ("INPUT", "OUTPUT"):
            command = ["nsenter", "-t", pid, "-n", "iptables", option, chain, "-j", "DROP"]
            subprocess.run(command, check=True, capture_output=True)

    def links(missing):
        """Return round, receiver and sender of the frames with this `missing`; empty means received."""
        return [
            (report["round"], (report["device"], int(other)))
            for report in events(folder, "report")
            for other, frame in report["links"].items()
            if frame["missing"] == missing
        ]

    def missed():
        return links("wall")

    cut("-A")
    wait_until(missed, wall_s=30)
    cut("-D")
    code, summary = cluster.finish()
    assert code == 0
    assert summary["devices_lost"] == []
    assert summary["frames_missing_wall"] > 0
    lost_at = {link: round_ for round_, link in links("wall")}
    assert {link for round_, link in links("") if round_ > lost_at.get(link, 45)} == lost_at.keys()
    assert len(lost_at) >= 4  # both directions with both ring neighbours, and nodes that waited for these


SLOW = """
[[fault]]
kind = "slow"
devices = [1]
round = 0
rounds = 100
wall_s = 0.2
"""
KILL_NODE = """
import os
for pid in filter(str.isdecimal, os.listdir("/proc")):
    if pid != "1" and b"-m\\0node\\0" in open(f"/proc/{pid}/cmdline", "rb").read():
        os.kill(int(pid), 9)
        break
"""


def test_rendered_compose_file(images, tmp_path):
    """Containers have their shares of the processor, and start again after a death."""
    (tmp_path / "small.toml").write_text(SMALL + SLOW)
    shares, written = (1, 0.5, 0.25), tmp_path / "compose.yaml"
    command = [sys.executable, "-m", "coordinator", "render", "compose", tmp_path / "small.toml"]
    unlike = ["--set", "devices=3", "--set", "device.cpu_hz=[2e9, 1e9, 5e8]", "--set", "rounds=100"]
    patient = ["--set", "runtime.liveness_wall_s=3600"]
    subprocess.run([*command, *unlike, *patient, "--cores", "1", "--no-build", "--out", written], check=True)
    with project(tmp_path, written) as cluster:
        up = cluster("up", "-d")
        assert up.returncode == 0, up.stderr[-3000:]
        folder = cluster.folder()
        wait_until(lambda: events(folder, "report"), wall_s=COMMAND_WALL_S)
        assert cluster("pause", "node-1").returncode == 0  # so the run cannot end before the restart
        user = str(folder.stat().st_uid)
        killed = cluster("exec", "-u", user, "node-0", "python3", "-c", KILL_NODE)
        # The end of the container may also kill the command that has caused it.
        assert killed.returncode in (0, 128 + signal.SIGKILL), killed.stderr
        wait_until(lambda: events(folder, "returned"), wall_s=COMMAND_WALL_S)
        assert cluster("unpause", "node-1").returncode == 0
        code, summary = cluster.finish()
        assert (code, summary["how"], summary["devices"], summary["rounds"]) == (0, "finished", 3, 100)
        assert [event["device"] for event in events(folder, "returned")] == [0]
        for number, share in enumerate(shares):
            container = cluster("ps", "-aq", f"node-{number}").stdout.strip()
            assert (
                inspect(container, "{{.HostConfig.NanoCpus}} {{.State.ExitCode}}") == f"{share * 1e9:.0f} 0"
            )


def test_file_that_release_0_6_has_rendered(images, tmp_path):
    shutil.copytree(ROOT / "tests/releases/stored/format6/compose", tmp_path, dirs_exist_ok=True)
    with project(tmp_path, tmp_path / "compose.yaml") as cluster:
        up = cluster("up")
        assert list(cluster.runs.glob("*/summary.json")), up.stdout[-3000:] + up.stderr[-3000:]
        summary = json.loads((cluster.folder() / "summary.json").read_text())
        assert (summary["how"], summary["devices"], summary["rounds"]) == ("finished", 2, 3)
        assert cluster.folder().stat().st_uid == cluster.runs.stat().st_uid


def test_compose_file_for_gpus():
    if reason := why_no_engine():
        pytest.skip(reason)

    def read(**environment):
        command = ["docker", "compose", "-f", COMPOSE, "-f", COMPOSE_GPU, "config", "--format", "json"]
        clean = {name: value for name, value in os.environ.items() if name != "TORCH_INDEX"}
        return subprocess.run(command, env=clean | environment, capture_output=True, text=True)

    refused = read()
    assert refused.returncode != 0
    assert "TORCH_INDEX is missing a value: set it to" in refused.stderr
    services = json.loads(read(TORCH_INDEX="https://wheels.invalid", NODES_PER_GPU="3").stdout)["services"]
    assert services["node"]["deploy"]["replicas"] == 0
    assert services["coordinator"]["environment"]["NODES"]  # so the containers are counted
    assert sorted(services["coordinator"]["depends_on"]) == ["node", "node-gpu0", "node-gpu1"]
    assert sorted(services) == ["coordinator", "node", "node-gpu0", "node-gpu1", "page"]
    for number in ("0", "1"):
        service = services[f"node-gpu{number}"]
        assert service["command"] == services["node"]["command"]
        assert service["volumes"] == services["node"]["volumes"]
        assert service["networks"]["air"]["aliases"] == ["node"]
        assert service["build"]["args"]["TORCH_INDEX"] == "https://wheels.invalid"
        assert service["deploy"]["replicas"] == 3
        [device] = service["deploy"]["resources"]["reservations"]["devices"]
        assert (device["driver"], device["device_ids"], device["capabilities"]) == (
            "nvidia",
            [number],
            ["gpu"],
        )
