"""Schedule epochs in whole runs: device death, stalls, a killed coordinator, an interrupt."""

import json
import os
import signal

import numpy as np
import pytest

from tests.support.run_settings import GOES_ON
from tests.support.runs import alive, wait_until
from tests.support.simulated import during

pytestmark = pytest.mark.processes

LONG = "rounds=1000000"
TREE = ("aggregation.kind=tree", "graph.kind=complete", "radio.tx_power_dbm=20", "radio.fading=none")


def averaged(run, device, since=0):
    """Return by round whether tree averaging succeeded on a device."""
    return {
        report["round"]: report["averaged"] is not None and not report["averaged"]["broken"]
        for report in run.events("report")
        if report["device"] == device and report["round"] >= since
    }


def members(event):
    return {device for device, parent in enumerate(event["parents"]) if parent != -2}


def test_gossip_between_death_and_next_tree(simulated):
    settings = ("rounds=23", "aggregation.epoch_rounds=10", "runtime.restarts=0", GOES_ON)
    run = simulated(*TREE, *settings, faults=[during(13, "kill", 2)])
    assert run.summary["devices_lost"] == [2]
    epochs = {event["round"]: members(event) for event in run.events("scheduled")}
    assert all(round_ % 10 == 0 for round_ in epochs)
    assert epochs[0] == epochs[10] == {0, 1, 2, 3}
    first = min(round_ for round_, spanned in epochs.items() if spanned == {0, 1, 3})
    assert first > 12
    whole, broken = 0, 0
    for device in (0, 1, 3):
        held = averaged(run, device)
        assert all(held[round_] for round_ in range(10))
        whole += sum(held[round_] for round_ in held if round_ >= first)
        broken += sum(not held[round_] for round_ in held if round_ < first)
        assert all(held[round_] for round_ in held if round_ >= first)
    assert whole > 0
    assert broken > 0


@pytest.mark.parametrize("grace_s", ["1", pytest.param("inf", marks=pytest.mark.long)])
def test_killed_coordinator(hold, hearsay, small, grace_s):
    """Devices continue with gossip and leave after `runtime.coordinator_grace_s`."""
    rounds = "rounds=12" if grace_s == "inf" else LONG
    hold.after(4)
    run = hearsay(
        small, *TREE, rounds, "aggregation.epoch_rounds=3", f"runtime.coordinator_grace_s={grace_s}"
    )
    pids = run.wait_for_round(4)
    run.process.kill()
    run.process.wait()
    hold.release()
    wait_until(lambda: not alive(pids))
    x = list(run.parameters().values())
    assert len(x) == 4
    assert all(np.isfinite(one).all() for one in x)
    if grace_s == "inf":  # gossip on a complete graph averages, too
        assert max(np.abs(one - x[0]).max() for one in x) < 0.5


def test_stalled_device_joins_next_tree(simulated):
    """The others wait in the tree, and then gossip."""
    settings = ("rounds=14", "aggregation.epoch_rounds=6", "runtime.liveness_wall_s=2", GOES_ON)
    run = simulated(*TREE, *settings, faults=[during(7, "pause", 1, lasts_s=3.2)])
    assert not averaged(run, 0)[7]
    last = run.events("scheduled")[-1]
    again = last["round"]
    assert (again, members(last)) == (12, {0, 1, 2, 3})
    assert run.summary["devices_lost"] == []
    assert all(averaged(run, device)[again] for device in range(4))


@pytest.mark.long
def test_interrupt_while_waiting_for_schedule(hearsay, small):
    """Device 1 is stopped; the others wait for its channel gains, longer than the test may take."""
    run = hearsay(small, *TREE, LONG, "aggregation.epoch_rounds=1", "runtime.liveness_wall_s=100")
    pids = run.wait_for_round(5)
    os.kill(pids[1], signal.SIGSTOP)
    counts = []

    def all_wait():
        counts.append(len(run.events("report")))
        return len(counts) > 20 and len(set(counts[-20:])) == 1

    run.wait_until(all_wait)
    run.process.send_signal(signal.SIGINT)
    run.wait_until(lambda: len(list(run.out.glob("device-*.safetensors"))) == 3)
    run.process.send_signal(signal.SIGINT)
    code, stdout, stderr = run.finish()
    assert code == 130, stderr
    assert json.loads(stdout)["devices_lost"] == [1]
