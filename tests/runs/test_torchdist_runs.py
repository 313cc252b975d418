"""Whole runs over torch.distributed: equal to those over ZeroMQ, and ended by the death of a device."""

import json
import os
import re
import signal
from threading import Event

import pytest
import tomli_w

from tests.support.ranks import alike
from tests.support.run_settings import ARQ, LONG, PACED, same
from tests.support.runs import LISTEN, RUN_WALL_S, alive, node_arguments, session, wait_until

pytestmark = pytest.mark.processes

GLOO = "transport.kind=gloo"
ONCE = "runtime.restarts=0"


def reports_of(run):
    """Return (device, round) -> report without host-dependent values."""
    reports = {}
    for report in run.events("report"):
        of_host = {"run_id", "wall_s", "stages_wall_s", "evaluation_wall_s"}
        reports[report["device"], report["round"]] = {k: v for k, v in report.items() if k not in of_host}
    return reports


@pytest.mark.parametrize(
    "settings",
    [
        (),
        ("radio.kind=ideal", "aggregation.gossip_steps=3"),
        ARQ,
    ],
    ids=["digital", "ideal", "arq"],
)
def test_gloo_run_equals_zmq_run(whole_run, settings):
    zmq, gloo = whole_run(*settings), whole_run(*settings, GLOO)
    assert (zmq.summary["transport"], gloo.summary["transport"]) == ("zmq", "gloo")
    assert same(zmq, gloo)
    reports, others = reports_of(zmq), reports_of(gloo)
    assert len(reports) == 4 * 6
    assert reports.keys() == others.keys()
    for key in reports:
        assert alike(reports[key], others[key]), key
    if "radio.arq=selective_repeat" in settings:
        assert gloo.summary["packets_resent"] > 0


def test_killed_device_ends_run(hearsay, small, monkeypatch):
    # The coordinator may itself run under torchrun, but its devices must not use these variables.
    for name, value in {"RANK": "0", "WORLD_SIZE": "1", "MASTER_ADDR": "a", "MASTER_PORT": "1"}.items():
        monkeypatch.setenv(name, value)
    run = hearsay(small, LONG, GLOO, ONCE)
    pids = run.wait_for_round(3)
    os.kill(pids[2], signal.SIGKILL)
    code, stdout, stderr = run.finish()
    assert (code, stdout) == (1, "")
    assert "device 2: killed by SIGKILL; over gloo no device can continue without it" in stderr
    assert [died["device"] for died in run.events("died")] == [2]
    wait_until(lambda: not session(run.process))
    assert not alive(pids)


def test_hung_device_ends_run(hearsay, small):
    run = hearsay(small, LONG, GLOO, ONCE, "runtime.liveness_wall_s=3")
    pids = run.wait_for_round(3)
    os.kill(pids[1], signal.SIGSTOP)
    code, _, stderr = run.finish()
    assert code == 1
    missed = (
        r"device [023]: device [0-3]( or device [0-3])? sent nothing for 3 s \(runtime\.liveness_wall_s\)"
    )
    assert re.search(
        rf"device 1: does not respond \({missed}\); over gloo no device can continue without it", stderr
    )
    assert [died["device"] for died in run.events("died")] == [1]  # not the devices that waited for it
    wait_until(lambda: not session(run.process))
    assert not alive(pids)


@pytest.mark.long
def test_waiting_devices_send_their_reports(hearsay, node, small):
    """Reports of short rounds wait to share a message; a wait for a neighbour must not hold them back."""
    slow = {"kind": "slow", "devices": [0], "round": 4, "wall_s": 2 * RUN_WALL_S}
    small.write_text(small.read_text() + tomli_w.dumps({"fault": [slow]}))
    patient = "import node.control.control as control; control.REPORT_WALL_S = 3"  # longer than these rounds
    run = hearsay(small, GLOO, f"runtime.liveness_wall_s={2 * RUN_WALL_S}", options=LISTEN)
    arguments = node_arguments(run)
    for _ in range(4):
        node(arguments, before=patient)
    run.wait_for_round(3)


@pytest.mark.long
def test_suspended_run_continues(hold, hearsay, small):
    hold.after(3, device=0)  # its neighbours wait for its frame
    run = hearsay(small, "rounds=20", GLOO, "runtime.liveness_wall_s=3")
    run.wait_for_round(3)
    os.killpg(run.process.pid, signal.SIGSTOP)
    hold.release()
    Event().wait(7)
    os.killpg(run.process.pid, signal.SIGCONT)
    code, stdout, stderr = run.finish()
    assert code == 0, stderr
    assert json.loads(stdout)["rounds"] == 20


def test_slow_device_ends_run_but_is_not_dead(hearsay, small):
    """It is continued only after another process has ended, which on a busy host may take seconds."""
    module = "coordinator.control.membership.hang_detector"
    patient = f"import {module} as search; search.ANSWER_WALL_S = {2 * RUN_WALL_S}"
    run = hearsay(small, LONG, GLOO, ONCE, "runtime.liveness_wall_s=1.5", before=patient)
    pids = run.wait_for_round(3)
    os.kill(pids[1], signal.SIGSTOP)
    wait_until(lambda: len(alive(pids)) < len(pids))  # the first device has given up
    os.kill(pids[1], signal.SIGCONT)
    code, _, stderr = run.finish()
    assert code == 1
    who = "device [0-3]( or device [0-3])?"
    assert re.search(
        rf"device [023]: {who} sent nothing for 1\.5 s \(runtime\.liveness_wall_s\); see", stderr
    )
    assert run.events("died") == []
    assert [ended["how"] for ended in run.events("ended")] == ["failed"]
    wait_until(lambda: not session(run.process))


def test_interrupted_run_writes_summary(hearsay, small):
    run = hearsay(small, LONG, GLOO)
    pids = run.wait_for_round(3)
    os.killpg(run.process.pid, signal.SIGINT)
    code, stdout, stderr = run.finish()
    assert code == 128 + signal.SIGINT, stderr
    summary = json.loads(stdout)
    assert summary["how"] == "stopped"
    assert summary["rounds"] >= 3
    assert summary["devices_lost"] == []
    assert len(run.parameters()) == 4
    wait_until(lambda: not session(run.process))
    assert not alive(pids)


def test_devices_leave_after_coordinator_death(hearsay, small):
    run = hearsay(small, LONG, PACED, GLOO, "runtime.coordinator_grace_s=1")
    pids = run.wait_for_round(3)
    run.process.kill()
    run.process.wait()
    wait_until(lambda: not alive(pids))
    assert len(run.parameters()) == 4
    wait_until(lambda: not session(run.process))


@pytest.mark.long
def test_devices_finish_without_coordinator(hold, hearsay, small, whole_run):
    hold.after(2)
    run = hearsay(small, "rounds=9", GLOO)
    pids = run.wait_for_round(2)
    run.process.kill()
    run.process.wait()
    hold.release()
    wait_until(lambda: not alive(pids))
    assert same(run, whole_run("rounds=9"))
