"""Faults that must not need a visit to a site."""

from functools import partial

import pytest

from hearsay.cli.run import run
from protocol.errors import EXIT_CANNOT_JOIN
from protocol.stored.site_models import snapshots
from tests.simulation.kernel import running
from tests.simulation.plan import ALL, COORDINATOR, Fault, Plan
from tests.simulation.runner import FLEETS, simulate

TWO = {"devices": 2, "rounds": 8}
LARGE = TWO | {"model": {"hidden": [16]}}
NAMED = "carries small messages but no large ones"


def exit_codes(fleet, name):
    return [one.exit_code for one in fleet.world.processes.values() if one.name == name]


def times_of(fleet, text):
    return [at_s for at_s, _, line in fleet.world.lines if text in line]


def test_sites_retry_a_mistyped_run_ever_more_slowly_and_join_the_next_at_once():
    with simulate(Plan("sites", (Fault("typo", COORDINATOR, -1, lasts_s=130),), TWO)) as fleet:
        assert exit_codes(fleet, "device 1") == [EXIT_CANNOT_JOIN] * 4 + [0]
        assert times_of(fleet, "stie-1.csv")[0] < 3
        assert fleet.coordinators[0].output.count("device 1 can start again") == 1
        assert fleet.truth.lives[0].began_s < 145


@pytest.mark.parametrize(("files", "pause_s"), [("local", 0.5), ("coordinator", 15)])
def test_sites_whose_run_is_never_resumed_finish_it_and_join_the_next(files, pause_s):
    plan = Plan("sites", (Fault("kill", COORDINATOR, 2),), TWO | {"runtime": {"site_files": files}})
    with FLEETS["sites"].launch(plan) as fleet:
        fleet.world.run(lambda: fleet.applied)
        fleet.world.run_for(pause_s)
        start = partial(run, fleet.file, out=fleet.folder.with_name("next"), figure=False)
        coordinator = fleet.host(COORDINATOR).spawn("next", start)
        fleet.world.run(lambda: not coordinator.is_alive)
        assert [len(snapshots(fleet.site_folder(device))) for device in range(2)] == [2, 2]
        assert coordinator.exit_code == exit_codes(fleet, "device 1")[0] == 0


def test_a_site_of_another_release_tries_again(monkeypatch):
    monkeypatch.setattr("coordinator.control.membership.reception.PROTOCOL_VERSION", 1000)
    with FLEETS["sites"].launch(Plan("sites", (), TWO)) as fleet:
        fleet.world.run_for(30)
        assert exit_codes(fleet, "device 1") == [EXIT_CANNOT_JOIN, None]
        assert fleet.coordinators[0].output.count("device 1 has another release") == 1


@pytest.mark.parametrize("mode", ["sites", "standalone"])
def test_a_refused_copy_costs_the_run_nothing(mode):
    with simulate(Plan(mode, (Fault("copy", 1, 1),), TWO)) as fleet:
        assert times_of(fleet, "different model")
        assert exit_codes(fleet, "device 1") == [0]
        assert not [event for event in fleet.events if event.kind == "died"]


def test_a_site_that_an_accepted_copy_replaces_says_so():
    with FLEETS["sites"].launch(Plan("sites", (), TWO)) as fleet:
        fleet.world.run(lambda: fleet.truth.lives and fleet.truth.lives[0].rounds)
        first, copy = fleet.processes[1], fleet.host(9).spawn("copy", partial(fleet.program, 1))
        fleet.finish()
        assert (first.exit_code, copy.exit_code) == (EXIT_CANNOT_JOIN, 0)
        assert "replaces this one" in first.output
        assert [e.kind for e in fleet.events if e.kind in ("died", "returned")] == ["died", "returned"]


@pytest.mark.parametrize(
    ("mode", "killed"), [("standalone", 1), ("sites", 1), ("sites", ALL), ("local", ALL)]
)
def test_a_damaged_checkpoint_keeps_no_device_out(mode, killed):
    faults = Fault("kill", killed, 6, lasts_s=0.5), Fault("damage", 1, 6)
    runtime = {"site_files": "local", "outage_wall_s": 30} if mode == "sites" else {}
    with simulate(Plan(mode, faults, TWO | {"rounds": 14, "runtime": runtime})) as fleet:
        assert times_of(fleet, "device-1-4.safetensors")
        assert fleet.summary.devices_lost == ()
        assert sum(0 in life.rounds for life in fleet.truth.lives) == 2


@pytest.mark.parametrize(("mode", "round_"), [("sites", 2), ("standalone", -1), ("standalone", 2)])
def test_sockets_dial_again_after_a_foreign_answer(mode, round_):
    with simulate(Plan(mode, (Fault("proxy_error", ALL, round_, lasts_s=1),), TWO)) as fleet:
        assert exit_codes(fleet, "device 0") == exit_codes(fleet, "device 1") == [0]
        assert fleet.summary.devices_lost == ()


@pytest.mark.parametrize(
    ("mode", "round_"), [("sites", -1), ("sites", 2), ("standalone", -1), ("standalone", 2)]
)
@pytest.mark.parametrize("kind", ["wrong_mtu", "partition"])
def test_a_wrong_mtu_is_named_within_a_minute_and_an_outage_is_not_taken_for_one(mode, round_, kind):
    settings = LARGE | {"runtime": {"join_wall_s": 100, "outage_wall_s": 100}}
    with FLEETS[mode].launch(Plan(mode, (Fault(kind, 1, round_, lasts_s=50),), settings)) as fleet:
        fleet.world.run_for(60)
        assert bool(times_of(fleet, NAMED)) == (kind == "wrong_mtu")


def test_a_frozen_coordinator_is_not_taken_for_a_wrong_mtu(monkeypatch):
    monkeypatch.setattr("coordinator.control.server.Server._receive", lambda *_: running.thread.sleep(100))
    with FLEETS["sites"].launch(Plan("sites", (), TWO)) as fleet:
        fleet.world.run_for(40)
        assert times_of(fleet, "loading")
        assert not times_of(fleet, NAMED)
