"""Gossip with bounded staleness in real processes, on a disturbed host."""

import json
import os
import signal

import psutil
import pytest

pytestmark = pytest.mark.processes

STALE = (
    "aggregation.staleness_rounds=2",
    "radio.symmetric=false",
    "device.cpu_hz=[1e9,2.5e8,1e9,1e9]",
    "rounds=30",
    "training.evaluate_every=0",
)


HOST_DEPENDENT = {"run_id", "wall_s", "stages_wall_s", "evaluation_wall_s", "bytes_sent"}
"""Bytes, since the number of clock messages depends on the host."""


def simulated(run):
    """Return (device, round) -> report without host-dependent values."""
    reports = run.events("report")
    return {
        (report["device"], report["round"]): {k: v for k, v in report.items() if k not in HOST_DEPENDENT}
        for report in reports
    }


def rest(pids):
    """Return a condition: these processes did not compute since the last call."""
    before = {}

    def resting():
        nonlocal before
        last, before = before, {pid: psutil.Process(pid).cpu_times() for pid in pids}
        return before == last

    return resting


@pytest.mark.long
def test_suspended_devices_change_no_result(hold, hearsay, small, whole_run):
    undisturbed = whole_run(*STALE)
    hold.after(5, device=1)
    run = hearsay(small, *STALE)
    pids = run.wait_for_round(3)
    for device in (0, 1):  # a fast device and the slow one
        os.kill(pids[device], signal.SIGSTOP)
        hold.after(12 + 8 * device, device=1)
        run.wait_until(rest(pids))  # all wait for it by now
        os.kill(pids[device], signal.SIGCONT)
    hold.release()
    code, stdout, stderr = run.finish()
    assert code == 0, stderr
    summary = json.loads(stdout)
    assert summary["frames_missing_wall"] == summary["frames_dropped"] == 0
    assert 0 < summary["stale_rounds_mean"] < 2
    assert summary["air_s"] == undisturbed.summary["air_s"]
    assert simulated(run) == simulated(undisturbed)
    ours, theirs = run.parameters(), undisturbed.parameters()
    assert len(ours) == 4
    assert all((ours[name] == theirs[name]).all() for name in ours)
