"""Hand-written plans for sites without a coordinator; `simulate` also checks all invariants."""

import json

import numpy as np
import pytest

from coordinator.results.sites.merge import merged_run
from node.rounds.features.outage_watch import OutageWatch
from protocol.errors import EXIT_ALONE, EXIT_BAD_INPUT, EXIT_FAILED
from protocol.host.storage.run_files import checkpoint_file, parameters_file
from tests.simulation.invariants import finishers, holds
from tests.simulation.plan import ALL, Fault, Plan
from tests.simulation.runner import simulate
from tests.simulation.standalone import Standalone

TWO = {"devices": 2, "rounds": 6}
POLICY = """\
import hearsay


def by_samples(state):
    is_weakest = state.snr_db == state.snr_db.min()
    return hearsay.Decision(sends=~is_weakest | (state.round % 2 == 0), bits=1 + state.num_samples.max() % 32)
"""


def logged(fleet, device, kind):
    """Return the messages of a kind in the logs of all processes of a site."""
    files = sorted(fleet.site_folder(device).glob("site-log/process-*.jsonl"))
    entries = [json.loads(line) for file in files for line in file.read_text().splitlines()[1:]]
    return [entry["message"] for entry in entries if entry["message"]["kind"] == kind]


def exit_codes(fleet):
    return [[process.exit_code for process in fleet.started[device]] for device in fleet.devices]


@pytest.mark.long
def test_eight_devices_survive_the_death_and_return_of_each_in_turn():
    settings = {
        "devices": 8,
        "rounds": 90,
        "data": {"num_samples": 1600, "num_features": 16, "num_classes": 10},
        "model": {"hidden": [64]},
        "training": {"local_steps": 4},
        "aggregation": {"correction": "exact_diffusion"},
    }
    faults = tuple(Fault("kill", device, 3 + 9 * device, lasts_s=0.2) for device in range(8))
    with simulate(Plan("standalone", faults, settings)) as fleet:
        assert exit_codes(fleet) == [[-9, 0]] * 8
        assert "unknown key" not in fleet.world.transcript
        for device, life in finishers(fleet).items():
            neighbours = {(device - 1) % 8, (device + 1) % 8}
            assert all((life.rounds[r].newest[[*neighbours]] == r).all() for r in (87, 88, 89))
            assert logged(fleet, device, "report")[-1]["metrics"]["accuracy"] > 0.55
            assert {one["device"] for one in logged(fleet, device, "device_died")} == neighbours
            returned = [one["neighbour"] for one in logged(fleet, device, "device_returned")]
            assert {one["device"] for one in returned if one["incarnation"]} == neighbours
        [epoch] = {logged(fleet, device, "reset_corrections")[-1]["correction_epoch"] for device in range(8)}
        assert epoch >= 16
        models = np.stack([life.model for life in finishers(fleet).values()])
        assert np.linalg.norm(models - models.mean(0), axis=1).max() < 0.1 * np.linalg.norm(models.mean(0))


@pytest.mark.long
def test_sites_agree_on_the_decisions_of_a_policy(tmp_path, monkeypatch):
    (file := tmp_path / "site_policy.py").write_text(POLICY)
    monkeypatch.chdir(tmp_path)
    settings = {
        "rounds": 6,
        "data": {"partition": "quantity", "num_samples": 400},
        "radio": {"kind": "digital", "tx_power_dbm": 0},
        "codec": {"packet_bytes": 64},
        "policy": {"kind": f"{file}:by_samples"},
    }
    with simulate(Plan("standalone", (), settings)) as fleet:
        assert exit_codes(fleet) == [[0]] * 3
        by_round = list(zip(*(logged(fleet, device, "report") for device in range(3)), strict=True))
    assert len(by_round) == 6
    assert not any(link["missing"] for one in by_round for r in one for link in r["links"].values())
    assert all(len({round(report["cost"]["air_s"], 9) for report in one}) == 1 for one in by_round)
    assert len({report["choice"][4] for report in by_round[0]}) == 1
    assert not all(report["choice"][1] for report in by_round[1])


def test_a_site_says_where_it_stops_and_where_it_continues():
    with simulate(Plan("standalone", (Fault("terminate", 1, 2, lasts_s=0.1),), TWO)) as fleet:
        assert exit_codes(fleet) == [[0], [143, 0]]
        first, second = [life for life in fleet.truth.lives if life.device == 1]
        assert f"device 1 ends after round {len(first.rounds)}/6: terminated" in first.process.output
        assert f"device 1 continues after round {min(second.rounds)}/6" in second.process.output
        assert "after round" not in fleet.processes[0].output


@pytest.mark.parametrize("lasts_s", [1, 5])
def test_the_log_has_the_rounds_in_which_the_disk_was_full(lasts_s):
    with simulate(Plan("standalone", (Fault("full_disk", 1, 2, lasts_s),), TWO)) as fleet:
        assert [report["round"] for report in logged(fleet, 1, "report")] == [*range(6)]
        assert fleet.processes[1].output.count("the log waits in memory") == 1


def test_the_summary_warns_of_a_log_that_outgrew_the_memory(monkeypatch):
    monkeypatch.setattr("hearsay.standalone.site_log.WAITING_BYTES", 1)
    with Standalone.run(Plan("standalone", (Fault("full_disk", 1, 2, lasts_s=5),), TWO)) as fleet:
        assert any("the log has gaps" in line for line in fleet.summary.warnings)
        assert not fleet.summary.devices_lost


def test_a_site_that_arrives_in_the_last_round_has_the_reach_of_its_donor():
    settings = {"rounds": 3, "runtime": {"start_devices": 2}}
    with simulate(Plan("standalone", (Fault("late", 2, 2),), settings, step_s=1)) as fleet:
        assert not finishers(fleet)[2].rounds
        assert fleet.summary.reach.devices == (2, 2, 2)
        assert [event.device for event in fleet.events if event.kind == "joined"] == [2]
        merged_run([fleet.site_folder(2)])


def kill_while_saving(fleet, device):
    """Kill a site while it writes its final model, and start it again."""
    folder = fleet.site_folder(device)
    fleet.world.run(lambda: device in finishers(fleet) and any(folder.glob(".device-*")))
    fleet.processes[device].kill()
    assert not (folder / parameters_file(device)).exists()
    fleet.finish()


def test_a_site_that_is_killed_after_its_last_checkpoint_still_gets_its_model():
    with Standalone.launch(Plan("standalone", (), TWO)) as fleet:
        kill_while_saving(fleet, 1)
        assert exit_codes(fleet) == [[0], [-9, 0]]
        assert holds(fleet.site_folder(1), next(life for life in fleet.truth.lives if life.device == 1))
        fleet.check()


def test_a_restart_does_not_turn_a_lonely_end_into_a_success():
    """The paused site is behind, so it misses its frames without ever waiting or giving up."""
    plan = Plan("standalone", (Fault("pause", 1, 1, lasts_s=6),), {"rounds": 8}, step_s=0.05)
    with simulate(plan) as fleet:
        assert exit_codes(fleet)[1] == [EXIT_ALONE, EXIT_BAD_INPUT]
        assert not finishers(fleet)[1].averager.feature(OutageWatch).outage.has_given_up
        assert not checkpoint_file(fleet.site_folder(1), 1, 8).exists()


def test_sites_that_all_died_continue_once_the_missing_one_is_revoked():
    faults = Fault("kill", 0, 1), Fault("power_off", ALL, 5, lasts_s=1)
    with simulate(Plan("standalone", faults, {"rounds": 6, "runtime": {"join_wall_s": 20}})) as fleet:
        assert exit_codes(fleet) == [[-9], *[[-9, EXIT_FAILED, 0]] * 2]


def test_a_returning_site_replaces_a_donor_that_dies():
    """Site 1 is paused at first, so that site 0 is asked; that one dies before its next round."""
    faults = Fault("kill", 2, 1, 0.1), Fault("pause", 1, 1, 0.8), Fault("kill", 0, 1, delay_s=0.75)
    with simulate(Plan("standalone", faults, {"rounds": 6}, step_s=1)) as fleet:
        assert exit_codes(fleet) == [[-9], [0], [-9, 0]]


@pytest.mark.parametrize("stale", [0, 1])
def test_sites_that_all_died_continue_from_the_newest_checkpoint_of_any(stale):
    """Either site may be the first to learn that both are ready."""
    faults = Fault("full_disk", stale, 3, 1), Fault("kill", 0, 6, lasts_s=1), Fault("kill", 1, 6, lasts_s=2)
    with simulate(Plan("standalone", faults, {"devices": 2, "rounds": 8})) as fleet:
        assert "a checkpoint cannot be written" in fleet.started[stale][0].output
        assert exit_codes(fleet) == [[-9, 0]] * 2
        assert min(min(life.rounds) for life in finishers(fleet).values()) == 4


def test_the_summary_names_a_site_whose_return_lasts_until_the_end():
    """Its frames are late at first, and the last one is of another correction epoch."""
    faults = (
        Fault("kill", 0, 4, 0.24, 0.851),
        Fault("pause", 3, 8, 0.19, 0.338),
        Fault("power_off", 2, 10, 0.15, 0.682),
    )
    with simulate(Plan("standalone", faults, {"devices": 4, "rounds": 16}, step_s=0.8, seed=3953)) as fleet:
        assert fleet.summary.valid
        assert "mixing has not resumed on links 2 to 1, 2 to 3" in str(fleet.summary.reach.warnings)


def test_a_link_that_never_delivers_invalidates_a_run_of_connected_sites():
    with simulate(
        Plan("standalone", (Fault("partition", 0, 0, 9, 0.2, others=(1,)),), {"rounds": 4})
    ) as fleet:
        assert fleet.summary.reach.devices == (3, 3, 3)
        assert "no frame arrived in any round from device 0 to 1" in fleet.summary.invalid_reason


def test_the_summary_names_a_late_site_that_finished_before_the_others_began_again():
    faults = Fault("kill", 0, 0, lasts_s=16.8), Fault("late", 1, 5)
    settings = {"rounds": 16, "runtime": {"start_devices": 2}}
    with simulate(Plan("standalone", faults, settings, step_s=0.05, seed=7025)) as fleet:
        assert "device 1 never contributed to another model: lost or absent" in str(fleet.summary.warnings)


def test_a_site_that_returns_briefly_does_not_join_the_groups_of_a_partition():
    faults = (
        Fault("terminate", 1, 6, lasts_s=2.63, delay_s=0.004),
        Fault("partition", 2, 6, lasts_s=5.17, delay_s=0.034),
        Fault("terminate", 1, 9, delay_s=0.002),
    )
    with simulate(Plan("standalone", faults, {"rounds": 10}, step_s=0.05, seed=9113)) as fleet:
        assert "2 groups" in str(fleet.summary.reach.warnings)
