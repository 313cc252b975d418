"""Devices that die and take part again."""

import json
import os
import signal

import numpy as np
import pytest
import tomli_w

from tests.support.quadratic import QUADRATIC
from tests.support.run_settings import LONG, PACED
from tests.support.runs import LISTEN, node_arguments, parameters
from tests.support.simulated import during
from tests.tools.chaos.one_host import METHODS

pytestmark = pytest.mark.processes

SLOW = {"kind": "slow", "devices": [0], "round": 0, "rounds": 400, "wall_s": 0.02}
KILL = {"kind": "kill", "devices": [3], "round": 20}


def overrides_of(settings):
    return [f"{section}.{key}={value}" for section, keys in settings.items() for key, value in keys.items()]


@pytest.mark.release
@pytest.mark.parametrize(
    "setting", ["codec.kind=float32", "codec.kind=rotated", "aggregation.method=gradient_tracking"]
)
def test_corrected_gossip_finds_minimum_after_return(simulated, tmp_path, setting):
    """Also after a partition and a pause: only one end of a link may then have mixed."""
    partition = {"kind": "partition", "devices": [0, 1, 2, 3], "round": 100, "rounds": 5}
    pause = during(130, "pause", 6, lasts_s=0.5)
    file = tmp_path / "quadratic.toml"
    file.write_text(QUADRATIC.read_text() + tomli_w.dumps({"fault": [KILL, partition]}))
    settings = "rounds=290", "training.local_steps=5", "runtime.liveness_wall_s=5", setting
    run = simulated(*settings, faults=[pause], file=file)
    assert [event["device"] for event in run.events("returned")][:1] == [3]
    found = np.array(list(run.parameters().values()))
    i, k = np.meshgrid(np.arange(8), np.arange(8), indexing="ij")
    a, b = 0.5 + (3 * i + 5 * k) % 8 / 8, (5 * i + 3 * k) % 8 - 3.5
    minimum = (a * b).sum(axis=0) / a.sum(axis=0)
    np.testing.assert_allclose(found, np.tile(minimum, (8, 1)), atol=1e-4)
    assert run.summary["devices_lost"] == []


@pytest.mark.parametrize(
    "method",
    [
        pytest.param(name, marks=() if name in ("gossip", "isolated") else pytest.mark.long)
        for name in (*METHODS, "isolated")
    ],
)
def test_killed_device_returns(hold, hearsay, small, method):
    settings = METHODS.get(method, {"aggregation": {"kind": "none"}})
    while_dead = SLOW | {"devices": [3], "round": 11, "rounds": 1}
    small.write_text(small.read_text() + tomli_w.dumps({"fault": [KILL | {"round": 10}, while_dead]}))
    hold.after(14)
    run = hearsay(small, "rounds=32", "runtime.checkpoint_every=5", *overrides_of(settings))
    run.wait_until(lambda: run.events("returned"))
    hold.release()
    code, stdout, stderr = run.finish()
    assert code == 0, stderr
    assert [event["device"] for event in run.events("returned")] == [3]
    assert json.loads(stdout)["rounds"] == 32
    reports = [report for report in run.events("report") if report["device"] == 3]
    rounds = [report["round"] for report in reports]
    assert rounds == sorted(set(rounds))
    assert rounds[-1] == 31
    assert json.loads(stdout)["faults_met"] == [1, int(11 in rounds)]
    last = reports[-1]["links"].values()
    assert not any(link["missing"] in ("dead", "wall") for link in last)


def test_all_devices_start_again(hearsay, small):
    """No device can continue alone; the results are those of a run without a death."""
    small.write_text(small.read_text() + tomli_w.dumps({"fault": [KILL | {"round": 10}]}))
    settings = ("rounds=12", "runtime.checkpoint_every=5", "transport.kind=gloo")
    run = hearsay(small, *settings, options=("--compare", "faultless"))
    code, _, stderr = run.finish()
    assert code == 0, stderr
    [note] = [line for line in stderr.splitlines() if "all devices start again from round " in line]
    assert (note.startswith("hearsay: note: device "), "logs" in note) == (True, False)
    [resumed] = run.events("resumed")
    assert 0 < resumed["round"] <= 10
    found, expected = run.parameters(), parameters(run.out / "compare/faultless")
    assert found.keys() == expected.keys()
    assert all(np.array_equal(found[name], expected[name]) for name in found)


@pytest.mark.long
def test_silent_device_returns(hearsay, node, small):
    """Others gave it up, and so did the coordinator, which cannot kill it: it runs elsewhere."""
    settings = ("devices=4", LONG, PACED, "runtime.liveness_wall_s=2", "graph.kind=ring")
    run = hearsay(small, *settings, options=LISTEN)
    arguments = node_arguments(run)
    devices = [node(arguments) for _ in range(4)]
    frozen = run.wait_for_round(3)[2]
    os.kill(frozen, signal.SIGSTOP)
    run.wait_until(lambda: run.events("died"))
    os.kill(frozen, signal.SIGCONT)

    def in_step():
        newest = {report["device"]: report for report in run.events("report")}
        return not any(link["missing"] for report in newest.values() for link in report["links"].values())

    run.wait_until(lambda: run.events("returned") and in_step())
    run.process.send_signal(signal.SIGINT)
    code, stdout, stderr = run.finish()
    assert code == 130, stderr
    assert [event["incarnation"] for event in run.events("returned")] == [0]
    assert json.loads(stdout)["devices_lost"] == []
    assert [device.wait(20) for device in devices] == [0] * 4


@pytest.mark.parametrize(
    "method",
    [pytest.param(name, marks=() if name == "gossip" else pytest.mark.long) for name in METHODS],
)
@pytest.mark.parametrize("fast", [4, pytest.param(1, marks=pytest.mark.long)])
def test_device_that_ran_ahead_waits(simulated, small, method, fast):
    """A fast device loses both neighbours and goes on alone. Device 1 gives them its round; 4 does not."""
    faults = [
        SLOW | {"devices": [5 - fast], "wall_s": 0.5},
        KILL | {"devices": [fast - 1, fast + 1], "round": 5},
    ]
    small.write_text(small.read_text() + tomli_w.dumps({"fault": faults}))
    run = simulated("devices=6", "rounds=22", "graph.kind=ring", *overrides_of(METHODS[method]))
    assert len(run.events("returned")) == 2
    assert max(report["wall_s"] for report in run.events("report")) < 29, "a deadline has passed"
    last = [report for report in run.events("report") if report["round"] == 21]
    assert [report["local_steps"] for report in last] == [1] * 6
    assert not any(link["missing"] in ("dead", "wall") for one in last for link in one["links"].values())
