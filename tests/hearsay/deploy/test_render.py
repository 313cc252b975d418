"""Rendered compose files: CPU shares and memory limits, YAML quoting, and refused experiments."""

import json
import shlex
import shutil
import subprocess

import pytest
import yaml

from coordinator.launch.resources.footprint import STANDALONE_BYTES, footprint
from coordinator.launch.scripts.user_script import UserScript
from hearsay.deploy.compose import render_compose
from hearsay.deploy.compose_input import ComposeInput
from hearsay.deploy.containers import device_groups, parse_cores, to_yaml
from hearsay.deploy.writing import refuse_output, write_output
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load
from tests.support.rendering import ALIKE, SURVEY, UNLIKE, experiment
from tests.support.runs import RUN_WALL_S

MIB = 2**20
FLOAT32 = 4


def render(tmp_path, settings, *overrides, name="odd.toml", cores=1.0):
    source = ComposeInput(tmp_path / name, overrides, tmp_path / "compose.yaml")
    return render_compose(experiment(**settings), SURVEY, source, cores=cores)


def read(text, folder):
    """Parse a file with docker compose, which needs no engine for it."""
    version = ("docker", "compose", "version")
    if (
        not shutil.which("docker")
        or subprocess.run(version, capture_output=True, timeout=RUN_WALL_S, check=False).returncode
    ):
        pytest.skip("docker compose is not installed")
    (folder / "compose.yaml").write_text(text)
    done = subprocess.run(
        ["docker", "compose", "-f", str(folder / "compose.yaml"), "config", "--format", "json"],
        capture_output=True,
        text=True,
        timeout=RUN_WALL_S,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def test_cpu_shares_of_unequal_devices():
    groups = device_groups(experiment(**UNLIKE), [100 * MIB] * 4, cores=1.0)
    assert [(g.name, g.replicas, g.cores, g.device) for g in groups] == [
        ("node-0", 1, 1.0, 0),
        ("node-1", 1, 0.5, 1),
        ("node-2", 1, 0.25, 2),
        ("node-3", 1, 1.0, 3),
    ]
    groups = device_groups(experiment(**UNLIKE), [100 * MIB] * 4, cores=0.2)
    assert [g.cores for g in groups] == [0.2, 0.1, 0.05, 0.2]


def test_equal_devices_are_replicas():
    [group] = device_groups(experiment(**ALIKE), [1, 100 * MIB, 2, 3], cores=2.0)
    assert (group.name, group.replicas, group.cores, group.device) == ("node", 4, 2.0, None)
    assert group.memory_bytes == 256 * MIB  # twice the largest, in steps of 64 MiB


@pytest.mark.parametrize(
    ("transport", "volumes"),
    [({}, ["key", "payloads"]), ({"shared_memory": False}, ["key"]), ({"kind": "gloo"}, ["key"])],
    ids=str,
)
def test_volume_for_payloads(tmp_path, transport, volumes):
    text = render(tmp_path, ALIKE | {"transport": transport})
    found = yaml.safe_load(text)
    assert [name for name in found["volumes"] if name != "alive"] == volumes
    assert {volume["driver_opts"]["type"] for volume in found["volumes"].values()} == {"tmpfs"}
    assert ("payloads" in text) == ("payloads" in volumes)
    assert "payloads" not in str(found["services"]["coordinator"])


def test_container_memory():
    """Five vectors, two frames and two per neighbour, all samples, a batch, and one copy of torch."""
    vectors, frames = 5 * FLOAT32 * 1_000_000, 2 + 2 * 2
    frame = FLOAT32 * 1_000_000 + FLOAT32 * 7875  # packets of 127 numbers and a CRC
    common = (500 + 100) * 1000
    held = [vectors + frames * frame + common + n * 1000 + 32 * 22_000 for n in SURVEY.num_samples]
    of_each = footprint(experiment(**ALIKE), SURVEY).container_bytes
    assert of_each == tuple(STANDALONE_BYTES + own for own in held)
    groups = device_groups(experiment(**UNLIKE), of_each, cores=1.0)
    step = 64 * MIB
    assert [g.memory_bytes for g in groups] == [-(-2 * own // step) * step for own in of_each]


def test_names_of_many_devices():
    many = experiment(devices=11, device={"cpu_hz": [1e9] * 10 + [2e9]})
    names = [group.name for group in device_groups(many, [MIB] * 11, cores=1.0)]
    assert names == sorted(names)
    assert (names[0], names[10]) == ("node-00", "node-10")


def test_minimum_cpu_share():
    slow = experiment(devices=2, device={"cpu_hz": [1e9, 5e6]})
    with pytest.raises(BadInput, match=r"device 1 would have 0\.005 of a core, .* use --cores 2 or more"):
        device_groups(slow, [MIB] * 2, cores=1.0)
    assert device_groups(slow, [MIB] * 2, cores=2.0)[1].cores == 0.01


def test_compose_file(tmp_path):
    text = render(tmp_path, UNLIKE, "rounds=9")
    assert "# All devices together may use 2.75 cores." in text
    services = yaml.safe_load(text)["services"]
    limits = {
        name: node["deploy"]["resources"]["limits"] for name, node in services.items() if "deploy" in node
    }
    assert [limit["cpus"] for limit in limits.values()] == ["1.000", "0.500", "0.250", "1.000"]
    assert services["node-2"] == {
        "user": "0:0",
        "cap_drop": ["ALL"],
        "cap_add": ["SETUID", "SETGID", "KILL"],
        "security_opt": ["no-new-privileges:true"],
        "init": True,
        "stop_grace_period": "20s",
        "image": "hearsay-node",
        "pull_policy": "never",
        "command": [*NODE, "--device", "2"],
        "volumes": [
            "./runs:/runs",
            "./data:/data:ro",
            "key:/key:ro",
            "alive:/alive:ro",
            "payloads:/payloads",
        ],
        "environment": {
            "HEARSAY_DATA": "/data",
            "HEARSAY_PRIVATE_NETWORK": "1",
            "HEARSAY_SHARED_MEMORY": "/payloads",
            "HEARSAY_PLACE": "/alive/device-2.lock",
            "HEARSAY_RESTARTS": "3",
        },
        "restart": "on-failure:3",
        "shm_size": "8g",
        "deploy": {"mode": "replicated", "replicas": 1, "resources": {"limits": limits["node-2"]}},
        "networks": {"air": {"aliases": ["node"]}},
    }
    assert "*id" not in text  # every service is written in full


def test_project_name_depends_on_the_folder_unless_a_file_has_one(tmp_path):
    def name_in(folder):
        (tmp_path / folder).mkdir(exist_ok=True)
        return yaml.safe_load(render(tmp_path / folder, ALIKE))["name"]

    speech = name_in("speech")
    assert speech == name_in("speech") != name_in("vision")
    (tmp_path / "speech/compose.yaml").write_text("name: hearsay-experiment\nservices: {}\n")
    assert name_in("speech") == "hearsay-experiment"
    (tmp_path / "speech/compose.yaml").write_text("name: [")
    assert name_in("speech") == speech
    (tmp_path / "speech/compose.yaml").write_text(f"name: {name_in('vision')}")  # as in a copy of that folder
    assert name_in("speech") == speech


def test_devices_see_tables_beside_the_experiment(tmp_path):
    data = {"kind": "table", "file": str(tmp_path / "t.csv")}
    services = yaml.safe_load(render(tmp_path, {**ALIKE, "data": data, "model": {"kind": "mlp"}}))["services"]
    assert services["node"]["volumes"][-1] == services["coordinator"]["volumes"][-1]
    with pytest.raises(BadInput, match=r"^data\.file = /t\.csv: containers see only "):
        render(tmp_path, {**ALIKE, "data": {**data, "file": "/t.csv"}})


def test_paths_of_custom_components(tmp_path):
    """Containers see the folder of the experiment file as /experiments."""
    for name in ("e.toml", "own.py"):
        (tmp_path / name).touch()
    overrides = (f"model.kind={tmp_path}/own.py:net", 'log.sinks=["tensorboard","own:sink"]', "devices=4")
    source = ComposeInput(tmp_path / "e.toml", overrides, tmp_path / "compose.yaml")
    text = render_compose(load(source.file, overrides), SURVEY, source, cores=1.0)
    assert shlex.split(yaml.safe_load(text)["services"]["coordinator"]["command"])[4:7:2] == [
        "model.kind=/experiments/own.py:net",
        'log.sinks=["tensorboard", "/experiments/own.py:sink"]',
    ]
    with pytest.raises(BadInput, match=r"^folder = /: containers see only "):
        render_compose(load(source.file, (*overrides, "folder=/")), SURVEY, source, cores=1.0)


NODE = shlex.split("--after /key/run python -P -m node --coordinator tcp://coordinator:5555 --key /key/run")


@pytest.mark.optional
@pytest.mark.processes
def test_docker_compose_with_odd_names(tmp_path):
    folder = tmp_path / 'it\'s: a "folder" $HOME ü\t#1'
    folder.mkdir()
    read_back = read(
        render_compose(
            experiment(name="Odd.Name_1", **UNLIKE),
            SURVEY,
            ComposeInput(folder / "no.toml", ("name=$x: 'y'", "seed=1"), tmp_path / "compose.yaml"),
            cores=1.0,
        ),
        tmp_path,
    )
    assert read_back["name"].startswith("hearsay-odd-name_1-")
    services = read_back["services"]
    assert list(services) == ["coordinator", "node-0", "node-1", "node-2", "node-3", "page"]
    coordinator = services["coordinator"]
    assert coordinator["command"][:7] == [
        "hearsay",
        "run",
        "/experiments/no.toml",
        "--set",
        "name=$$x: 'y'",
        "--set",
        "seed=1",
    ]
    (mounted,) = [volume for volume in coordinator["volumes"] if volume["target"] == "/experiments"]
    assert mounted["source"].replace("$$", "$") == str(folder)
    assert mounted["read_only"]
    assert coordinator["healthcheck"]["test"][:3] == ["CMD", "python3", "-c"]
    for number, cpus in enumerate((1, 0.5, 0.25, 1)):
        node = services[f"node-{number}"]
        assert node["command"] == [*NODE, "--device", str(number)]
        assert float(node["deploy"]["resources"]["limits"]["cpus"]) == cpus
        assert f"node-{number}" in coordinator["depends_on"]
    alike = read(render(tmp_path, ALIKE), tmp_path)["services"]["node"]
    assert alike["command"] == NODE
    assert alike["deploy"]["replicas"] == 4


def test_health_check(tmp_path):
    """The command in the file works, and fails while the port is closed."""
    import socket
    import sys

    text = render(tmp_path, ALIKE)
    code = yaml.safe_load(text)["services"]["coordinator"]["healthcheck"]["test"][-1]
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        here = code.replace("5555", str(listener.getsockname()[1]))
        assert here != code
        for listens in (False, True):
            if listens:
                listener.listen()
            done = subprocess.run([sys.executable, "-c", here], capture_output=True, timeout=30, check=False)
            assert (done.returncode == 0) is listens


def test_unsupported_experiments(tmp_path):
    with pytest.raises(BadInput, match=r"^transport\.kind = memory"):
        render(tmp_path, {"devices": 4, "transport": {"kind": "memory"}})
    with pytest.raises(BadInput, match=r"nccl: these containers .*; use zmq or gloo"):
        render(tmp_path, {"devices": 4, "transport": {"kind": "nccl"}})
    with pytest.raises(
        BadInput, match=r"^radio\.packet_errors = sionna: the coordinator's image has no torch"
    ):
        render(tmp_path, {"devices": 4, "radio": {"packet_errors": "sionna", "code_rate": 0.5}})
    graph = {"kind": "edges", "file": "/elsewhere/edges.txt"}
    source = ComposeInput(tmp_path / "a.toml")
    with pytest.raises(BadInput, match=r"^graph\.file = /elsewhere/edges\.txt: containers see only"):
        render_compose(experiment(devices=4, graph=graph), SURVEY, source, cores=1.0)
    beside = tmp_path / "edges.txt"
    beside.write_text("0 1\n1 2\n2 3\n")
    graph = {"kind": "edges", "file": str(beside)}
    typed = ComposeInput(tmp_path / "a.toml", (f"graph.file={beside}",))
    text = render_compose(experiment(devices=4, graph=graph), SURVEY, typed, cores=1.0)
    assert "graph.file=/experiments/edges.txt" in text


@pytest.mark.parametrize("text", ["many", "0", "-1", "0.009", "inf", "nan", "1025"])
def test_invalid_cores(text):
    with pytest.raises(BadInput, match=rf"^--cores {text}: "):
        parse_cores(text, experiment())


def test_default_cores():
    assert parse_cores("", experiment(runtime={"torch_threads": 3})) == 3.0
    assert parse_cores("0.5", experiment()) == 0.5


def test_existing_file_needs_force(tmp_path):
    out = tmp_path / "compose.yaml"
    refuse_output(out, force=False)
    write_output("one", out)
    with pytest.raises(BadInput, match="exists already; --force replaces it"):
        refuse_output(out, force=False)
    refuse_output(out, force=True)
    write_output("two", out)
    assert out.read_text() == "two"
    assert [path.name for path in tmp_path.iterdir()] == ["compose.yaml"]
    with pytest.raises(BadInput, match="is a folder"):
        refuse_output(tmp_path, force=True)
    with pytest.raises(BadInput, match="there is no folder"):
        refuse_output(tmp_path / "a" / "b", force=False)
    with pytest.raises(BadInput, match=r"^--out .* cannot be written"):
        write_output("three", tmp_path / "a" / "b")


@pytest.mark.processes
def test_render_command(shell, small, tmp_path):
    out = tmp_path / "compose.yaml"
    code, stdout, stderr = shell("render", "compose", small, "--set", "seed=2", "--out", out)
    assert (code, stdout) == (0, ""), stderr
    assert load(small, ["seed=2"]).devices == 4
    assert "replicas: 4" in out.read_text()
    assert f"docker compose --file {out} up" in stderr
    assert " --set seed=2 " in out.read_text()
    assert {"runs", "data", ".hearsay"} <= {path.name for path in tmp_path.iterdir() if path.is_dir()}
    out.write_text("precious")
    code, _, stderr = shell("render", "compose", small, "--out", out)
    assert code == 2
    assert stderr == f"hearsay: --out {out}: exists already; --force replaces it\n"
    assert out.read_text() == "precious"


def test_each_word_of_a_command_is_a_string(tmp_path):
    typed = ["1e-3", "-5E4", "+.5", "09", "0o17", "0X1f", "1_0e3", "y", "N", "2024-1-5", "no", "~", "", "="]
    script = UserScript(("python", f"--data={tmp_path}/a/", *typed), tmp_path)
    source = ComposeInput(tmp_path / "net.toml", out=tmp_path / "compose.yaml", script=script)
    text = render_compose(experiment(devices=2, training={"loop": "script"}), None, source, cores=1)
    assert [word for word in typed if f"- '{word}'\n" not in text] == []
    assert "- --data=/experiments/a/\n" in text
    assert to_yaml({"1e3": "y"}) == "'1e3': 'y'\n"  # as a file in a ConfigMap
    with pytest.raises(BadInput, match="is not UTF-8"):
        to_yaml(["\udcff"])


@pytest.mark.parametrize("settings", [ALIKE, UNLIKE])
def test_containers_with_a_gpu_have_memory_for_cuda(tmp_path, settings):
    """The image has CUDA even if the surveyed torch has not."""

    def limits_mib(gpus):
        services = yaml.safe_load(render(tmp_path, settings | {"resources": {"gpus": gpus}}))["services"]
        nodes = [one for name, one in services.items() if name.startswith("node")]
        return [int(one["deploy"]["resources"]["limits"]["memory"].removesuffix("M")) for one in nodes]

    without = limits_mib("none")
    assert limits_mib("auto") == without
    assert limits_mib("all") == pytest.approx([mib + 2 * (400 + 1024) for mib in without], abs=64)


def test_error_table_has_the_path_of_the_container(tmp_path):
    for name in ("e.toml", "errors.csv"):
        (tmp_path / name).touch()
    source = ComposeInput(tmp_path / "e.toml", ("devices=4", f"radio.packet_errors={tmp_path}/errors.csv"))
    text = render_compose(load(source.file, source.overrides), SURVEY, source, cores=1.0)
    assert "radio.packet_errors=/experiments/errors.csv" in text
