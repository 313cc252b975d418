"""`hearsay status` and `--metrics`; tests/simulation/test_status.py follows whole runs."""

import os
import signal
import socket
import subprocess
import sys
from pathlib import Path
from time import time

import pytest

from protocol.errors import BadInput
from protocol.host.notes import take_warnings, warn
from protocol.host.status import STATUS, Status, keeping_status, this_host
from protocol.metrics import metrics_address, serving_metrics
from tests.support.cli import invoke
from tests.support.status import scrape, status_of

STORED = Path(__file__).parents[2] / "releases/stored"


def test_a_frozen_or_killed_process_shows_at_once(tmp_path):
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        status = Status(state="training", host=this_host(), pid=process.pid, time_s=time())
        (tmp_path / STATUS).write_text(status.model_dump_json())
        states = [status_of(tmp_path)["state"]]
        for number, event in ((signal.SIGSTOP, os.WSTOPPED), (signal.SIGKILL, os.WEXITED)):
            process.send_signal(number)
            os.waitid(os.P_PID, process.pid, event | os.WNOWAIT)
            states.append(status_of(tmp_path)["state"])
    assert [*states, status_of(tmp_path)["state"]] == ["training", "unresponsive", "dead", "dead"]
    with keeping_status(tmp_path):
        assert f"process {process.pid} was lost" in invoke("status", tmp_path).stdout


def test_the_last_error_survives_a_restart_and_stays_out_of_the_metrics(tmp_path):
    with keeping_status(tmp_path):
        warn("odd cell")
        take_warnings()
    with pytest.raises(BadInput), keeping_status(tmp_path):
        raise BadInput("secret cell")
    assert not status_of(tmp_path)["healthy"]
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = str(taken.getsockname()[1])
        with pytest.raises(BadInput, match="cannot listen"), serving_metrics(port):
            pass
    with keeping_status(tmp_path, round=3, metrics={"mse": float("nan")}), serving_metrics(port):
        status, metrics = status_of(tmp_path), scrape(port)
    assert (status["last_error"]["message"], status["last_warning"]["message"]) == ("secret cell", "odd cell")
    assert metrics["hearsay_last_error_timestamp_seconds"] == status["last_error"]["time_s"]
    assert [metrics[f"hearsay_{name}"] for name in ("healthy", "round", "state starting")] == [0, 3, 1]
    assert "cell" not in str(metrics)


def test_metrics_are_on_loopback_unless_a_host_is_given():
    assert [metrics_address(one) for one in ("9470", "[::]:1")] == [("127.0.0.1", 9470), ("::", 1)]
    for wrong in ("0", "70000", "host"):
        with pytest.raises(BadInput, match="expected PORT or HOST:PORT"):
            metrics_address(wrong)


@pytest.mark.parametrize(
    ("folder", "state"),
    [
        ("format1/run", "finished"),
        ("format4/sites/run", "finished"),
        ("format4/script/run", "finished"),
        ("format4/sites/interrupted", "stopped"),
        ("format4/peers/site-0", "finished"),
        ("format4/peers/interrupted-0", "unknown"),
        ("format4/sites/interrupted-0", "unknown"),
    ],
)
def test_folders_of_earlier_releases(folder, state):
    status = status_of(STORED / folder)
    assert status["state"] == state
    assert status["run_id"] in invoke("status", STORED / folder).stdout


def test_other_folders_are_refused_and_damage_is_unhealthy(tmp_path):
    for path in (tmp_path, tmp_path / "missing", __file__):
        result = invoke("status", path)
        assert (result.exit_code, result.output.count("\n")) == (2, 1)
    (tmp_path / STATUS).touch()
    assert status_of(tmp_path)["state"] == "unknown"


@pytest.mark.processes
def test_status_loads_no_large_library(tmp_path):
    command = [sys.executable, "-X", "importtime", "-m", "coordinator", "status", tmp_path]
    with keeping_status(tmp_path):
        lines = subprocess.run(command, capture_output=True, text=True, check=True).stderr.splitlines()
    assert not {"torch", "matplotlib", "prometheus_client"} & {line.split()[-1] for line in lines}
