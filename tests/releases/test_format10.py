"""Half-done runs, sites and a sweep of release 0.10 end as they did there.

Their experiment files leave the defaults unwritten, so these tests fail if a new default reaches them.
"""

from pathlib import Path

import pytest

import hearsay
from tests.support.runs import contents
from tests.support.stored_study import (
    assert_predicts,
    assert_reports_again,
    assert_reports_as_written,
    assert_resumed,
    assert_same_models,
    assert_same_totals,
    assert_sweep_ends_as,
    copy_study,
    finish,
    join,
    read_json,
    repeat_sweep,
    resume,
)

STORED = Path(__file__).with_name("stored") / "format10"
ROWS = STORED / "rows.csv"
RUNS = ("clients", "privacy", "table")
RESUMED_PRIVACY = {
    "at_round": 3,
    "private_steps_per_device": [25, 10, 20, 15],
    "epsilon_per_device": [2.725631153118693, 1.7105701515759495, 2.4278708421700697, 2.09588324427395],
    "epsilon": 2.725631153118693,
}
"""What release 0.10 reports after resuming. The uninterrupted run has 20, 10, 20 and 10 steps."""
RATE = "training.learning_rate"
SWEEP = "radio.snr_db=12,20", "seed=1:3", f"--tune={RATE}=0.02,0.3"


@pytest.fixture
def study(tmp_path):
    return copy_study(STORED, tmp_path)


@pytest.mark.parametrize("name", [*RUNS, "sites"])
def test_run_opens_and_reports_the_numbers_that_it_wrote(study, name):
    assert_reports_as_written(study, name)


@pytest.mark.parametrize("name", ["table", "sites"])
def test_run_predicts_as_it_did(study, name):
    assert_predicts(study / name / "run", ROWS, study / name / "probabilities.csv")


def test_stopped_run_knows_the_epsilon_of_each_device(study):
    assert_reports_again(study / "privacy/interrupted", "epsilon_per_device", "private_steps_per_device")


@pytest.mark.processes
def test_devices_stand_in_for_the_same_clients(shell, study):
    run = resume(shell, study / "clients")
    assert run.rounds["client"].equals(hearsay.load(study / "clients/run").rounds["client"])


@pytest.mark.processes
def test_private_run_adds_to_the_steps_that_it_has_spent(shell, study):
    """Devices 0 and 3 took five steps in the round that was broken off, and these remain spent."""
    resume(shell, study / "privacy", **RESUMED_PRIVACY)


@pytest.mark.processes
def test_new_point_of_a_stored_study_keeps_the_noise_for_all_rounds(study):
    folder = study / "privacy"
    runs = hearsay.run_all({"new": folder / "experiment.toml"}, out=folder, progress=False)
    stored = hearsay.load(folder / "run").summary.epsilon_per_device
    assert runs["new"].summary.epsilon_per_device == pytest.approx(stored)
    assert max(stored) < 2.5


@pytest.mark.processes
def test_device_leaves_when_the_rest_of_its_budget_is_spent(shell, study):
    run = resume(shell, study / "table")
    assert list(run.devices["end"]) == ["left", "finished"]
    assert list(run.devices["num_rounds"]) == [6, 8]
    assert_predicts(run.folder, ROWS, study / "table/probabilities.csv")


@pytest.mark.processes
@pytest.mark.parametrize("name", RUNS)
def test_run_resumes_with_the_file_of_its_user(shell, study, name):
    folder = study / name
    out = folder / "interrupted"
    code, _, stderr = shell("run", folder / "experiment.toml", "--resume", "--out", out, "--no-figure")
    assert code == 0, stderr
    assert_resumed(folder, **(RESUMED_PRIVACY if name == "privacy" else {}))


@pytest.mark.processes
@pytest.mark.parametrize("name", RUNS)
def test_stored_file_repeats_its_run(shell, study, name):
    stored, again = study / name / "run", study / name / "again"
    code, _, stderr = shell("run", stored / "experiment.toml", "--out", again, "--no-figure")
    assert code == 0, stderr
    assert_same_totals(again, stored)
    assert_same_models(again, stored)


@pytest.mark.processes
def test_sites_rejoin_with_their_invitations_and_continue_their_records(commands, study):
    folder = study / "sites"
    site = folder / "interrupted-0"
    (record,) = site.glob("disclosures/*/events.jsonl")
    before = record.read_text()
    finish(*join(commands, folder), commands.start("resume", "interrupted", "--no-figure", cwd=folder))
    assert_resumed(folder)
    assert record.read_text().startswith(before)
    assert record.read_text() != before
    assert_predicts(site, ROWS, folder / "probabilities.csv")


def test_half_done_sweep_opens(study):
    before = contents(study)
    sweep = hearsay.load_sweep(study / "sweep/interrupted")
    points = read_json(study / "sweep/finished/sweep.json")["points"]
    assert list(sweep.table["state"]) == ["finished"] * 2 + ["waiting"] * 4
    assert list(sweep.table["score_mean"][:2]) == [point["numbers"]["score_mean"] for point in points[:2]]
    assert list(sweep.table[RATE]) == [0.3] * 6
    assert contents(study) == before


@pytest.mark.processes
def test_repeated_sweep_keeps_its_runs_and_ends_the_others_as_they_did(shell, study):
    """One point was stopped halfway, and three have not begun."""
    folder = study / "sweep/interrupted"
    finished = [*folder.glob("points/*seed=[12]"), folder / "tuning/points"]
    sweep = repeat_sweep(shell, study / "sweep", *SWEEP, keeps=finished)
    assert len(sweep.tuning.runs) == 12
    assert_sweep_ends_as(sweep, study / "sweep/finished")
