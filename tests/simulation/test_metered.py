"""`runtime.keepalive_wall_s`: sites stay quiet, and still recover. benchmarks/metered.py counts bytes."""

import signal

import pytest

from protocol.errors import BadInput
from protocol.host.progress import report_progress
from tests.simulation.kernel import Thread
from tests.simulation.plan import COORDINATOR, Fault, Plan
from tests.simulation.runner import FLEETS, simulate
from tests.simulation.tcp import End

RUNTIME = {"keepalive_wall_s": 20, "liveness_wall_s": 80, "join_wall_s": 80, "outage_wall_s": 80}


@pytest.fixture(autouse=True)
def _steps_of_a_second(monkeypatch):
    """Split long work into steps; device 2 takes only one, and then waits."""
    compute = Thread.compute

    def in_steps(thread, duration_s):
        if duration_s < 10:
            return compute(thread, duration_s)
        for _ in range(1 if thread.process.name == "device 2" else int(duration_s)):
            compute(thread, duration_s / int(duration_s))
            report_progress()
        return None

    monkeypatch.setattr(Thread, "compute", in_steps)


def slow_plan(mode, step_s, *faults):
    return Plan(mode, faults, {"runtime": RUNTIME, "rounds": 1}, step_s)


@pytest.mark.parametrize("mode", ["sites", "standalone"])
def test_sites_are_quiet_in_long_steps_and_still_stop_at_once(mode, monkeypatch):
    with FLEETS[mode].launch(slow_plan(mode, 1000)) as fleet:
        fleet.world.run_for(8)
        written, write = [], End.write
        monkeypatch.setattr(End, "write", lambda end, parts: written.append(parts) or write(end, parts))
        fleet.world.run_for(20)
        assert 0 < len(written) <= 9
        ends = [one for one in fleet.world.descriptors.values() if isinstance(one, End) and one.is_open]
        assert {end._keepalive[0] for end in ends if end._keepalive} == {20}
        fleet.processes[COORDINATOR if mode == "sites" else 0].signal(signal.SIGTERM)
        fleet.world.run(lambda: not fleet.processes[0].is_alive, limit_s=5)


@pytest.mark.long
@pytest.mark.parametrize("mode", ["sites", "standalone"])
def test_rare_heartbeats_keep_the_neighbours_waiting(mode):
    with simulate(slow_plan(mode, 110)) as fleet:
        assert not any(event.is_out_of_step for event in fleet.events if event.kind == "report")


@pytest.mark.long
def test_a_new_coordinator_waits_for_sites_that_dial_seldom():
    with simulate(slow_plan("sites", 110, Fault("kill", COORDINATOR, 0, delay_s=1, lasts_s=30))) as fleet:
        assert len(fleet.truth.lives) == 3
        assert fleet.summary.devices_lost == ()


@pytest.mark.parametrize("name", ["liveness_wall_s", "join_wall_s"])
def test_timeouts_must_outlast_the_interval(name):
    with pytest.raises(BadInput, match=f"plan: runtime.{name} = 79: .* use 80 or more"):
        Plan("sites", settings={"runtime": RUNTIME | {name: 79}}).experiment()
