"""Plans with a coordinator that once violated an invariant; `simulate` checks all of them."""

from pathlib import Path

import pytest

from protocol.errors import EXIT_BAD_INPUT, EXIT_LEFT
from protocol.stored.site_models import snapshots
from tests.simulation.coordinated import RESTART_S
from tests.simulation.invariants import applied
from tests.simulation.kernel import running
from tests.simulation.plan import COORDINATOR, Fault, Plan
from tests.simulation.runner import simulate


def exit_codes(fleet, device):
    return [one.exit_code for one in fleet.world.processes.values() if one.name == f"device {device}"]


def test_sites_that_outlive_a_failed_run_join_its_resume():
    plan = Plan("sites", (Fault("partition", COORDINATOR, 5, lasts_s=8),), {"devices": 2, "rounds": 7})
    with simulate(plan) as fleet:
        assert [one.exit_code for one in fleet.coordinators] == [1, 0]


def test_a_site_that_arrives_during_a_stop_is_not_refused_as_bad_input():
    faults = (
        Fault("kill", 1, 1, lasts_s=1),
        Fault("pause", 0, 1, lasts_s=2.5),
        Fault("terminate", COORDINATOR, 1, 1),
    )
    with simulate(Plan("sites", faults, {"devices": 2, "rounds": 3})) as fleet:
        assert EXIT_LEFT in exit_codes(fleet, 1)
        assert EXIT_BAD_INPUT not in exit_codes(fleet, 1)


def test_a_stopped_site_does_not_wait_for_the_coordinator_that_has_ended():
    faults = Fault("pause", 1, 1, lasts_s=6, delay_s=0.1), Fault("terminate", COORDINATOR, 1, lasts_s=15)
    with simulate(Plan("sites", faults, {"devices": 2, "rounds": 3})) as fleet:
        output = next(life.process.output for life in fleet.truth.lives if life.device == 1)
        assert "stopped by the coordinator" in output
        assert "the coordinator is back" not in output


@pytest.mark.parametrize("others", [(), (Fault("kill", COORDINATOR, 4, lasts_s=8, delay_s=0.2),)])
def test_a_resume_gives_local_devices_the_models_that_they_could_not_write(others):
    faults = Fault("full_disk", 0, 5, lasts_s=1), Fault("pause", COORDINATOR, 5, lasts_s=2), *others
    with simulate(Plan("local", faults, {"devices": 2, "rounds": 6})) as fleet:
        assert [event.round for event in fleet.events if event.kind == "resumed"] == [4]


def test_reach_includes_a_model_that_is_copied_after_the_last_round():
    delays_done = Fault("partition", 1, 0, lasts_s=1.5, delay_s=1, others=(COORDINATOR,))
    faults = Fault("kill", 0, 0, lasts_s=0.2, delay_s=0.1), delays_done
    plan = Plan("sites", faults, {"devices": 2, "rounds": 1}, step_s=1.6)
    with simulate(plan) as fleet:
        assert fleet.summary.reach.devices == (1, 1)


def test_a_model_is_uploaded_also_if_it_arrives_before_the_reports_of_a_silent_site():
    faults = Fault("partition", 1, 0, 4.8, 0.3, others=(COORDINATOR,)), Fault("pause", 0, 3, lasts_s=2.9)
    with simulate(Plan("sites", faults, {"devices": 2, "rounds": 4}, step_s=0.8)) as fleet:
        assert [event.device for event in fleet.events if event.kind == "returned"] == [1]
        assert not any("did not reach" in line for line in fleet.summary.warnings)


def test_a_site_that_a_resume_sends_away_does_not_try_to_upload():
    plan = Plan("sites", (Fault("partition", COORDINATOR, 0, lasts_s=6),), {"devices": 2, "rounds": 12}, 1.5)
    with simulate(plan) as fleet:
        old, new = (life for life in fleet.truth.lives if life.device == 0)
        assert new.began_s - old.rounds[max(old.rounds)].ended_s < RESTART_S + 5


def test_a_site_that_reports_after_the_last_round_of_the_others_is_not_called_idle(monkeypatch):
    monkeypatch.setattr("node.control.site_files.SiteFiles.finish", lambda _: running.thread.sleep(3))
    faults = Fault("late", 2, 1), Fault("partition", 2, 2, lasts_s=1.5, others=(COORDINATOR,))
    with simulate(Plan("sites", faults, {"rounds": 4, "runtime": {"start_devices": 2}}, 0.6)) as fleet:
        assert "no local step was taken" not in fleet.coordinators[0].output


def test_a_pause_that_breaks_a_tree_leaves_the_run_valid():
    settings = {"rounds": 6, "aggregation": {"kind": "tree", "epoch_rounds": 3}}
    with simulate(Plan("local", (Fault("pause", 1, 1, lasts_s=6, delay_s=0.2),), settings, 0.4)) as fleet:
        assert fleet.summary.frames_missing_wall
        assert fleet.summary.valid


def test_a_site_that_has_finished_tells_a_new_coordinator():
    faults = Fault("pause", 1, 3, lasts_s=8, delay_s=0.1), Fault("kill", COORDINATOR, 3, 0.5, delay_s=3.7)
    with simulate(Plan("sites", faults, {"devices": 2, "rounds": 4})) as fleet:
        assert len(fleet.coordinators) == 2
        assert not fleet.summary.devices_lost


def test_a_run_keeps_its_id_although_its_start_was_never_logged():
    faults = (
        Fault("full_disk", COORDINATOR, -1, lasts_s=10.89, delay_s=0.744),
        Fault("power_off", 0, 0, lasts_s=2.19, delay_s=0.995),
        Fault("power_off", COORDINATOR, 0, lasts_s=11.97, delay_s=0.165),
        Fault("late", 2, 4),
    )
    settings = {"devices": 3, "rounds": 16, "runtime": {"start_devices": 2}}
    with simulate(Plan("scripts", faults, settings, step_s=0.8, seed=2788)) as fleet:
        assert f"# run {fleet.summary.run_id}\n" in Path(fleet.summary.run_dir, "experiment.toml").read_text()


def test_a_run_admits_only_its_sites_from_the_moment_that_it_can_be_resumed(monkeypatch):
    monkeypatch.setattr("coordinator.run.keep_trace_record", lambda *_: running.thread.sleep(1))
    killed = Fault("kill", COORDINATOR, -1, lasts_s=1, delay_s=0.5)
    with simulate(Plan("sites", (killed,), {"devices": 2, "rounds": 1})) as fleet:
        assert "for the sites of" in fleet.coordinators[1].output


@pytest.mark.parametrize("kind", ["tree", "ring"])
def test_reach_passes_through_a_device_whose_report_of_an_all_reduce_is_lost(kind):
    faults = (
        Fault("kill", COORDINATOR, 0, lasts_s=1),
        Fault("kill", 0, 1, delay_s=0.1),
        Fault("kill", 1, 1, delay_s=0.1),
    )
    with simulate(Plan("sites", faults, {"rounds": 2, "aggregation": {"kind": kind}})) as fleet:
        assert {event.device for event in fleet.events if event.kind == "report"} == {2}
        assert fleet.summary.reach.devices[2] == 3


def test_a_site_that_misses_a_resume_leaves_the_run_valid():
    faults = (
        Fault("late", 1, 2),
        Fault("terminate", COORDINATOR, 6, lasts_s=2, delay_s=0.2),
        *(Fault("terminate", device, 6, lasts_s=1, delay_s=0.4) for device in (1, 2)),
    )
    with simulate(Plan("sites", faults, {"rounds": 8, "runtime": {"start_devices": 2}}, 0.8)) as fleet:
        assert fleet.summary.devices_absent == (0,)
        assert fleet.summary.valid


def test_a_takeover_names_the_devices_that_an_incomplete_stop_has_ended():
    faults = (
        Fault("partition", 0, 1, lasts_s=1.5, others=(COORDINATOR,)),
        Fault("terminate", COORDINATOR, 1, delay_s=0.05),
        Fault("power_off", COORDINATOR, 1, lasts_s=1, delay_s=1),
    )
    with simulate(
        Plan("sites", faults, {"devices": 2, "rounds": 4, "runtime": {"outage_wall_s": 1}})
    ) as fleet:
        assert fleet.summary.devices_lost == (1,)


def test_a_site_has_contributed_although_the_reports_of_its_neighbour_are_lost():
    faults = Fault("partition", 1, 0, lasts_s=2, others=(COORDINATOR,)), Fault("kill", 1, 1, delay_s=0.1)
    with simulate(
        Plan("sites", faults, {"devices": 2, "rounds": 5, "runtime": {"outage_wall_s": 1}})
    ) as fleet:
        [warning] = fleet.summary.reach.warnings
        assert "device 0 trained alone after round 1" in warning


@pytest.mark.parametrize(("mode", "round_", "step_s"), [("scripts", 4, 0.5), ("local", 2, 0.4)])
def test_a_returned_site_that_the_last_tree_leaves_out_gets_a_warning(mode, round_, step_s):
    faults = Fault("kill", 0, round_, 0.1, delay_s=0.1), Fault("pause", 0, 5, lasts_s=0.6, delay_s=0.2)
    settings = {"rounds": 8, "aggregation": {"kind": "tree", "epoch_rounds": 3}}
    with simulate(Plan(mode, faults, settings, step_s)) as fleet:
        assert f"after round {round_} of 8 ([1, 2], [0])" in fleet.summary.reach.warnings[0]
        assert fleet.summary.valid


def test_a_new_coordinator_resets_corrections_for_a_site_that_died_before_its_start():
    faults = Fault("kill", COORDINATOR, 2, lasts_s=0.5), Fault("power_off", 0, 2, delay_s=0.2)
    settings = {"rounds": 14, "aggregation": {"correction": "exact_diffusion"}}
    num_checked = applied["corrections"]
    with simulate(Plan("sites", faults, settings, step_s=1.2)):
        assert applied["corrections"] == num_checked + 1


def test_stopped_scripts_have_not_finished_for_a_new_coordinator():
    faults = (
        Fault("terminate", COORDINATOR, 2, lasts_s=1, delay_s=0.2),
        Fault("kill", COORDINATOR, 2, lasts_s=1, delay_s=0.5),
    )
    settings = {"devices": 2, "rounds": 4, "runtime": {"site_files": "local"}}
    with simulate(Plan("scripts", faults, settings, step_s=0.8)) as fleet:
        assert [event.rounds for event in fleet.events if event.kind == "finished"] == [4, 4]


def test_neighbours_do_not_dial_a_device_that_has_left_reports_but_never_rejoined():
    faults = Fault("kill", COORDINATOR, 2, lasts_s=1, delay_s=0.1), Fault("pause", 2, 4, lasts_s=17)
    with simulate(Plan("local", faults, {"rounds": 16}, step_s=0.4)) as fleet:
        assert {event.device for event in fleet.events if event.kind == "died"} == {2}


def test_a_site_stores_its_model_once_its_disk_has_room_although_the_coordinator_is_gone():
    faults = (
        Fault("partition", 0, 2, lasts_s=12.01, delay_s=0.389, others=(COORDINATOR,)),
        Fault("full_disk", 0, 2, lasts_s=3.78, delay_s=0.444),
        Fault("power_off", COORDINATOR, 2, lasts_s=3.37, delay_s=0.213),
    )
    settings = {"devices": 3, "rounds": 8, "aggregation": {"correction": "none"}}
    with simulate(Plan("sites", faults, settings, step_s=0.4, seed=958)) as fleet:
        assert len(snapshots(fleet.site_folder(0))) == 1


def test_a_paused_site_that_is_two_rounds_behind_comes_in_step_again():
    """At the speed of its neighbours, it never reads a frame of a later round before it sends its own."""
    plan = Plan("sites", (Fault("pause", 2, 2, lasts_s=3.3),), {"rounds": 16}, seed=4)
    with simulate(plan) as fleet:
        assert fleet.summary.valid
        assert not [line for line in fleet.summary.warnings if "did not arrive in time" in line]
