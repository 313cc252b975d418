"""A known delay in a real run shows in its own stage only."""

import json

import pytest

from tests.support.runs import RUN_WALL_S
from tests.support.slow_stages import DELAY_WALL_S, FILE

pytestmark = [pytest.mark.processes, pytest.mark.long]

# The run without a delay is between those with one.
PROGRAM = """\
import sys
from pathlib import Path
from hearsay.bench.cases import WARMUP_ROUNDS, Case, experiment
from hearsay.bench.measure import measure_run
from coordinator.control.interrupt import Interrupt
from coordinator.launch import fork_server
fork_server.PRELOAD.append("tests.support.slow_stages")
fork_server.warm_up()
case = Case(devices=4, params="100k", transport="zmq", radio="ideal")
folder, file = map(Path, sys.argv[1:])
for repeat, stage in enumerate(("send", "none", "train of device 0")):
    file.write_text(stage)
    done = measure_run(experiment(case, WARMUP_ROUNDS + 11), folder, repeat=repeat, interrupt=Interrupt())
    print(done.measurement.model_dump_json())
"""
TOLERANCE_WALL_S = 0.3 * DELAY_WALL_S
"""Covers the variation of the other stages of 4 devices on shared cores between two runs; the median of 11
rounds hides sleeps that end late. A delay that counts twice, or in another stage, would be off by 100 %."""


@pytest.fixture(scope="module")
def measured(commands, once):
    """Measure one case with a slow transport, without a delay, and with one slow device."""

    def build(folder):
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv(FILE, str(folder / "stage"))
            process = commands.python(PROGRAM, folder, folder / "stage")
        stdout, stderr = process.communicate(timeout=RUN_WALL_S)
        assert process.returncode == 0, stderr
        return stdout

    folder, stdout = once(build)
    assert [p.name for p in folder.iterdir()] == ["stage"]  # the folders of the runs are removed
    return dict(zip(("send", "none", "train"), map(json.loads, stdout.splitlines()), strict=True))


def medians(times):
    return {"round": times["round"]["p50"]} | {name: of["p50"] for name, of in times["stages"].items()}


def moved(slow, plain):
    """Return the change of the median round, and of the median of each stage."""
    return {name: value - medians(plain)[name] for name, value in medians(slow).items()}


def test_slow_transport_delays_only_send(measured):
    by = moved(measured["send"]["all_devices"], measured["none"]["all_devices"])
    both_neighbours = 2 * DELAY_WALL_S
    for name, seconds in by.items():
        expected = both_neighbours if name in ("send", "round") else 0
        assert seconds == pytest.approx(expected, abs=TOLERANCE_WALL_S), name


def test_slow_device_makes_others_wait(measured):
    """On a ring of four, devices 1 and 3 wait for device 0, and device 2 for them."""
    slow, plain = measured["train"]["each_device"], measured["none"]["each_device"]
    for device in range(4):
        by = moved(slow[device], plain[device])
        for name, seconds in by.items():
            waits = name == "wait" and device != 0
            trains = name == "train" and device == 0
            expected = DELAY_WALL_S if waits or trains or name == "round" else 0
            assert seconds == pytest.approx(expected, abs=TOLERANCE_WALL_S), (device, name)


def test_delay_uses_no_cpu_time(measured):
    """The tolerance is a fortieth of the delays: CPU time varies that much on a busy machine."""
    extra_s = measured["send"]["device_cpu_s"] - measured["none"]["device_cpu_s"]
    assert abs(extra_s) < 0.05 * DELAY_WALL_S
    assert measured["none"]["device_cpu_s"] > 0
