"""Exit code 0 at a site means that it stored its model, and still exchanged near the end."""

import json
import signal
from functools import partial

import pytest

from protocol.errors import EXIT_ALONE, EXIT_BAD_INPUT, EXIT_FAILED
from tests.simulation.coordinated import Sites
from tests.simulation.invariants import finishers
from tests.simulation.plan import COORDINATOR, Fault, Plan
from tests.simulation.runner import simulate
from tests.simulation.standalone import Standalone

pytestmark = pytest.mark.long
WAITS, RETRIES = "has lost all neighbours", "keeps trying to store its model"


def exit_code(fleet, process):
    fleet.world.run(lambda: not process.is_alive)
    return process.exit_code


def command(fleet, target, **options):
    """Start a process that no service manager restarts."""
    return fleet.host(target).spawn(f"command {target}", partial(fleet.program, target, **options))


@pytest.mark.parametrize(("num_sites", "kind"), [(2, "gossip"), (3, "tree"), (3, "server")])
def test_a_site_waits_for_its_uplink_and_catches_up(num_sites, kind):
    settings = {
        "devices": num_sites,
        "rounds": 36,
        "graph": {"kind": "star" if kind == "server" else "complete"},
        "aggregation": {"kind": kind},
        "runtime": {"outage_wall_s": 600},
    }
    with simulate(Plan("sites", (Fault("partition", num_sites - 1, 3, lasts_s=10),), settings, 0.8)) as fleet:
        life = finishers(fleet)[num_sites - 1]
        assert any(event.kind == "died" for event in fleet.events)
        assert WAITS in life.process.output
        assert "exchanges with its neighbours again" in life.process.output
        assert all(one.rounds[r].has_mixed for one in fleet.truth.lives for r in (33, 34, 35))
        assert {process.exit_code for process in fleet.world.processes.values()} == {0}


def test_a_site_ends_alone_without_a_timeout_in_each_round():
    settings = {"rounds": 25, "runtime": {"outage_wall_s": 0}}
    with simulate(Plan("sites", (Fault("partition", 2, 3),), settings, step_s=0.05)) as fleet:
        lives = finishers(fleet)
        assert [lives[device].process.exit_code for device in range(3)] == [0, 0, EXIT_ALONE]
        rounds = lives[2].rounds
        assert sum(rounds[r].ended_s - rounds[r - 1].ended_s >= 2 for r in range(5, 25)) < 10
        assert (fleet.site_folder(2) / "device-2.safetensors").is_file()


def test_a_waiting_site_serves_a_restarted_neighbour_and_obeys_ctrl_c():
    faults = Fault("kill", 1, 2, lasts_s=4), Fault("kill", 1, 9)
    with Standalone.launch(Plan("standalone", faults, {"devices": 2, "rounds": 20})) as fleet:
        site = fleet.processes[0]
        fleet.world.run(lambda: site.output.count(WAITS) == 2)
        assert all(fleet.truth.lives[-1].rounds[r].has_mixed for r in (5, 6, 7))
        site.signal(signal.SIGINT)
        assert exit_code(fleet, site) == 130
        assert (fleet.site_folder(0) / "device-0.safetensors").is_file()


def test_restarts_after_ending_alone_join_the_run_or_stop():
    settings = {"devices": 2, "runtime": {"outage_wall_s": 0, "checkpoint_every": 2}}
    with Standalone.launch(Plan("standalone", (Fault("kill", 1, 3),), settings)) as fleet:
        fleet.struck.add(fleet.processes[0])  # the test restarts it
        assert exit_code(fleet, fleet.processes[0]) == EXIT_ALONE
        for device in range(2):
            assert exit_code(fleet, alone := command(fleet, device, wait_wall_s=0)) == EXIT_BAD_INPUT
            assert "no run is left to join" in alone.output
        (blocked := fleet.site_folder(0) / "device-0.safetensors").unlink()
        blocked.mkdir()
        site, other = command(fleet, 0), command(fleet, 1)
        assert exit_code(fleet, other) == 0
        fleet.world.run(lambda: RETRIES in site.output)
        blocked.rmdir()
        assert exit_code(fleet, site) == 0
        assert blocked.is_file()
        assert exit_code(fleet, again := command(fleet, 0)) == 0
        assert "is finished" in again.output
        assert fleet.summary.valid
        fleet.check()


def test_the_coordinator_names_a_site_without_a_model_and_resumes_for_it():
    with Sites.launch(Plan("sites", (), {"devices": 2, "runtime": {"site_files": "local"}})) as fleet:

        def is_named():
            summary = json.loads((fleet.folder / "summary.json").read_text())
            return any("device 1 could not store its model" in line for line in summary["warnings"])

        folder, site = fleet.site_folder(1), fleet.processes[1]
        fleet.world.run((folder / "checkpoints").is_dir)
        blocked = folder / "device-1.safetensors", folder / "checkpoints/device-1-10.safetensors"
        for path in blocked:
            path.mkdir()
        assert [exit_code(fleet, fleet.processes[target]) for target in (COORDINATOR, 0)] == [0, 0]
        assert is_named()
        fleet.world.run(lambda: RETRIES in site.output)
        site.signal(signal.SIGTERM)
        assert exit_code(fleet, site) == EXIT_FAILED
        for path in blocked:
            path.rmdir()
        resumed = [command(fleet, target) for target in fleet.targets]
        assert [exit_code(fleet, process) for process in resumed] == [0, 0, 0]
        assert next(event.round for event in fleet.events if event.kind == "resumed") > 0
        assert blocked[0].is_file()
        assert not is_named()
