"""`hearsay status` of simulated sites and coordinators, read from another host."""

import signal

import pytest

from hearsay.fleet import folder_health
from tests.simulation.plan import COORDINATOR, Fault, Plan
from tests.simulation.runner import FLEETS
from tests.simulation.system import EPOCH_S


@pytest.fixture
def health(monkeypatch):
    def read(fleet, target):
        with monkeypatch.context() as patch:
            patch.setattr(folder_health, "this_host", str)
            patch.setattr(folder_health, "time", lambda: EPOCH_S + fleet.world.now_s)
            return folder_health.read_health(
                fleet.folder if target == COORDINATOR else fleet.site_folder(target)
            )

    return read


@pytest.mark.parametrize("mode", ["sites", "scripts", "standalone"])
def test_status_follows_a_site_through_an_outage(mode, health):
    settings = {"rounds": 24, "runtime": {"outage_wall_s": 60}, "training": {"evaluate_every": 2}}
    with FLEETS[mode].launch(Plan(mode, (Fault("partition", 2, 3, lasts_s=10),), settings, 1.0)) as fleet:
        fleet.world.run(lambda: fleet.applied)
        cut_s = EPOCH_S + fleet.world.now_s
        fleet.world.run_for(9.5)
        well, cut_off = health(fleet, 0), health(fleet, 2)
        assert (well.state, well.healthy, well.device, well.model) == ("training", True, 0, None)
        assert (cut_off.state, cut_off.healthy) == ("isolated", False)
        assert well.round > cut_off.round >= 3
        assert well.heard_time_s[2] < cut_s + 4 < well.heard_time_s[1]
        if mode == "sites":
            centre = health(fleet, COORDINATOR)
            assert (centre.state, centre.run_id, centre.active_devices) == (
                "training",
                well.run_id,
                len(fleet.devices) - 1,
            )
            assert centre.heard_time_s[2] < cut_s + 1 < centre.heard_time_s[1]
            assert "device 2 was lost" in centre.last_error.message
            assert 0 < centre.metrics["accuracy"] <= 1
        fleet.finish()
        for one in (health(fleet, 0), health(fleet, 2)):
            assert (one.state, one.round, one.last_error) == ("finished", 24, None)
            assert (one.model.run_id, one.model.score) == (well.run_id, one.metrics.get("accuracy"))
        if mode == "sites":
            centre = health(fleet, COORDINATOR)
            assert (centre.state, centre.model.score) == ("finished", fleet.summary.score_mean)


def test_a_finished_run_names_its_lost_sites(health):
    with FLEETS["sites"].run(Plan("sites", (Fault("kill", 2, 1),), {"rounds": 4})) as fleet:
        assert health(fleet, COORDINATOR).last_error.message == "devices lost until the end: 2"


def test_a_waiting_site_is_healthy_until_its_disk_is_full(health):
    with FLEETS["sites"].launch(Plan("sites", (Fault("late", COORDINATOR, 1),), {"devices": 2})) as fleet:
        fleet.world.run_for(2)
        fleet.host(1).is_full = True
        fleet.world.run_for(62)
        assert [health(fleet, device).state for device in (0, 1)] == ["waiting", "unresponsive"]


def test_a_step_that_hangs_is_noticed(health):
    with FLEETS["standalone"].launch(Plan("standalone", (), {"devices": 2}, step_s=1000)) as fleet:
        fleet.world.run_for(55)
        assert health(fleet, 0).healthy
        fleet.world.run_for(10)
        assert "has not advanced" in health(fleet, 0).detail


@pytest.mark.parametrize("mode", ["sites", "scripts"])
def test_a_site_shows_that_its_coordinator_is_lost(mode, health):
    with FLEETS[mode].launch(Plan(mode, (Fault("kill", COORDINATOR, 3),), {"devices": 2}, 1.0)) as fleet:
        fleet.world.run(lambda: fleet.applied)
        assert health(fleet, 0).coordinator_connected
        fleet.world.run_for(3)
        assert (health(fleet, 0).state, health(fleet, 0).coordinator_connected) == ("training", False)


def test_a_restart_does_not_make_a_failed_site_healthy(health):
    plan = Plan("sites", (Fault("typo", COORDINATOR, -1, lasts_s=5),), {"devices": 2, "rounds": 2})
    with FLEETS["sites"].launch(plan) as fleet:
        first = fleet.processes[0]
        fleet.world.run(lambda: fleet.processes[0] is not first)
        fleet.world.run(lambda: health(fleet, 0).state != "failed")
        assert (health(fleet, 0).healthy, health(fleet, 0).last_run.state) == (False, "failed")
        fleet.finish()
        assert health(fleet, 0).healthy


def test_a_restarted_site_says_that_its_run_was_stopped_and_sigterm_stops_its_wait(health):
    with FLEETS["sites"].launch(
        Plan("sites", (Fault("terminate", COORDINATOR, 2),), {"devices": 2})
    ) as fleet:
        fleet.world.run_for(20)
        waiting = health(fleet, 0)
        assert (waiting.state, waiting.last_run.detail) == ("waiting", "stopped by the coordinator")
        fleet.processes[0].signal(signal.SIGTERM)
        fleet.world.run_for(1)
        assert (health(fleet, 0).state, fleet.processes[0].exit_code) == ("stopped", 143)
