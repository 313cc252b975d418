"""A complete benchmark of a few seconds: its files, and refused options."""

import json
import os
import shlex
import signal
import socket
import subprocess

import pytest
from typer.testing import CliRunner

from hearsay.cli.app import app
from protocol.errors import RunError
from tests.support.runs import RUN_WALL_S, end_session, new_python

pytestmark = [pytest.mark.processes, pytest.mark.long]

TINY = ("--devices", "3", "--params", "100k", "--transport", "memory", "--radio", "ideal", "--rounds", "4")


@pytest.fixture(scope="module")
def measured(once):
    """Measure one case, in a new Python: its first start must be a cold one."""

    def build(folder):
        bench = new_python("bench", "latency", *TINY, "--repeats", "1", "--json", "--out", folder / "bench")
        stdout, stderr = bench.communicate(timeout=RUN_WALL_S)
        assert bench.returncode == 0, stderr
        return stdout, stderr

    folder, (stdout, stderr) = once(build)
    return folder / "bench", stdout, stderr


def test_benchmark_files(measured):
    out, stdout, stderr = measured
    found = json.loads(stdout)  # exactly one object
    assert found == json.loads((out / "bench.json").read_text())
    assert {p.name for p in out.iterdir()} == {"bench.json", "bench.png"}
    assert (found["version"], found["rounds"], found["warmup_rounds"], found["repeats"]) == (2, 4, 5, 1)
    [case], [size] = found["cases"], found["sizes"]
    assert case["bound_by_interpreter_lock"]
    assert (case["num_parameters"], case["frame_bytes"] >= 4 * 100_180) == (100_180, True)
    [one], [limits] = case["measurements"], size["limits"]
    assert len(one["each_device"]) == 3
    assert 0 < one["all_devices"]["round"]["p50"] <= one["all_devices"]["round"]["p95"]
    parts = sum(of["mean"] for of in one["all_devices"]["stages"].values())
    assert parts == pytest.approx(one["all_devices"]["round"]["mean"], rel=1e-9)
    # Two frames of each device in each round.
    seconds = sum(times["round"]["mean"] for times in one["each_device"]) / 3
    sent = one["sent_bytes_per_s"] * seconds / 3
    assert 2 * case["frame_bytes"] < sent < 2.01 * case["frame_bytes"]
    assert one["device_cpu_s"] > 0
    assert one["device_pss_bytes"] > 1e7
    assert one["startup_wall_s"] < found["cold_startup_wall_s"]  # torch was preloaded
    assert all(limits[name] > 0 for name in limits if name.endswith("wall_s"))
    # An exchange takes longer than a copy.
    assert limits["copy_wall_s"] < limits["zmq_wall_s"]
    assert "take turns in one process" in stderr
    assert f"data: {out / 'bench.json'}" in stderr


def test_defaults_of_options(monkeypatch, tmp_path):
    """`--quick` changes only the options that are left out, and the default transports need no GPU."""
    requests = []

    def measure(bench, note):
        requests.append(bench.request)
        raise RunError("enough")

    monkeypatch.setattr("hearsay.bench.command.measure_all", measure)
    for options in ("", "--quick", "--quick --devices 4,8,16 --rounds 50"):
        result = CliRunner().invoke(app, ["bench", "latency", *options.split(), "--out", str(tmp_path)])
        assert result.stderr.endswith("hearsay: enough\n")
    assert [(len(one.cases), one.rounds, one.repeats) for one in requests] == [
        (48, 50, 3),
        (3, 15, 2),
        (9, 50, 2),
    ]
    transports = [one.transport for one in requests[1].experiments.values()]
    assert [(one.kind, one.shared_memory) for one in transports] == [
        ("zmq", True),
        ("zmq", False),
        ("gloo", False),
    ]


def test_external_devices(commands, forked_python, tmp_path):
    """They join again for each run."""
    (tmp_path / "secret").write_text("0123456789" * 4)
    with socket.create_server(("127.0.0.1", 0)) as free:
        url = f"tcp://127.0.0.1:{free.getsockname()[1]}"
    node = shlex.join([forked_python, "-m", "node", "--coordinator", url, "--secret", "secret"])
    loop = ["sh", "-c", f"while {node} --connect-wall-s 100; do :; done"]
    options = ("--repeats", "2", "--json", "--listen", url, "--secret", tmp_path / "secret")
    forks_baseline = f"import sys; sys.executable = {forked_python!r}"
    with subprocess.Popen(loop, cwd=tmp_path, start_new_session=True) as devices:
        arguments = ("bench", "latency", *TINY, *options, "--out", tmp_path / "bench")
        bench = commands.start(*arguments, before=forks_baseline)
        try:
            stdout, stderr = bench.communicate(timeout=RUN_WALL_S)
        finally:
            end_session(bench)
            os.killpg(devices.pid, signal.SIGKILL)
    assert bench.returncode == 0, stderr
    [case] = json.loads(stdout)["cases"]
    assert [one["repeat"] for one in case["measurements"]] == [0, 1]
    assert {one["device_cpu_s"] for one in case["measurements"]} == {None}


def test_bad_input_leaves_no_files(measured, shell, tmp_path):
    faults = {
        ("--devices", "2"): "--devices 2: expected a whole number from 3",
        ("--transport", "udp"): "--transport udp: unknown value",
        ("--listen", "tcp://127.0.0.1:1"): "--listen, --secret: one needs the other",
        ("--out", measured[0]): "the folder is not empty; name a new one",
    }
    for arguments, what in faults.items():
        code, stdout, stderr = shell("bench", "latency", *TINY, *arguments)
        assert (code, stdout, len(stderr.splitlines())) == (2, "", 1)
        assert what in stderr
    assert not list(shell.folder.iterdir())
    assert {p.name for p in measured[0].iterdir()} == {"bench.json", "bench.png"}
