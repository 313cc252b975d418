"""Personal models, a custom transceiver and sites with a policy of release 0.6 open, predict and resume."""

from pathlib import Path

import pytest

import hearsay
from tests.support.cli import invoke
from tests.support.runs import events
from tests.support.stored_study import (
    assert_predicts,
    assert_reports_again,
    assert_reports_as_written,
    assert_resumed,
    copy_study,
    finish,
)

STORED = Path(__file__).with_name("stored") / "format6"
ROWS = STORED / "rows.csv"
NAMES = ("validation", "transceiver", "sites")


@pytest.fixture
def study(tmp_path):
    return copy_study(STORED, tmp_path)


def assert_awaits_approval(site):
    with pytest.raises(hearsay.BadInput, match="no model is approved"):
        hearsay.load(site).predict(ROWS)
    assert 'adopt = "manual"' in invoke("status", site).output


@pytest.mark.parametrize("name", NAMES)
def test_run_opens_and_reports_the_numbers_that_it_wrote(study, name):
    assert_reports_as_written(study, name)


@pytest.mark.parametrize("name", ["validation", "sites"])
def test_log_gives_the_best_round_and_the_verdicts(study, name):
    assert "Did joining help?" in assert_reports_again(study / name / "run", "best_round", "verdicts")


@pytest.mark.parametrize("name", NAMES)
def test_common_model_predicts_as_it_did(study, name):
    assert_predicts(study / name / "run", ROWS, study / name / "probabilities.csv", common=True)


@pytest.mark.parametrize("device", [0, 1])
def test_personal_model_predicts_as_it_did(study, device):
    assert_predicts(
        study / "validation/run", ROWS, study / f"validation/personal-{device}.csv", device=device
    )


def test_first_device_keeps_its_personal_model_by_default(study):
    assert_predicts(study / "validation/run", ROWS, study / "validation/personal-0.csv", device=None)


def test_site_uses_its_personal_model(study):
    assert_predicts(study / "sites/site-1", ROWS, study / "sites/personal-1.csv", device=None)


def test_held_model_is_used_only_after_approval(study):
    site = study / "sites/site-0"
    assert_awaits_approval(site)
    assert invoke("approve", site).exit_code == 0
    assert_predicts(site, ROWS, study / "sites/personal-0.csv")


@pytest.mark.processes
def test_resumed_run_returns_to_the_best_round_of_its_checkpoint(commands, study):
    folder = study / "validation"
    finish(commands.start("resume", folder / "interrupted", "--no-figure"))
    assert_resumed(folder)
    assert hearsay.load(folder / "interrupted").summary.best_round == 1
    assert_predicts(folder / "interrupted", ROWS, folder / "probabilities.csv", common=True)
    # The resumed run makes a new verdict, whose `alone` has the site's own scaling.
    assert hearsay.load(folder / "interrupted").summary.models_in_use[1] == "alone"


@pytest.mark.processes
def test_run_resumes_with_its_transceiver(commands, study):
    finish(commands.start("resume", study / "transceiver/interrupted", "--no-figure"))
    assert_resumed(study / "transceiver")


@pytest.mark.processes
def test_finished_run_is_extended(commands, study):
    run = study / "transceiver/run"
    finish(commands.start("resume", run, "--rounds", 5, "--no-figure"))
    assert [event["round"] for event in events(run, "resumed")] == [4]
    assert hearsay.load(run).summary.rounds == 5


@pytest.mark.long
@pytest.mark.processes
def test_site_resumes_under_its_policy_and_continues_its_record(commands, study):
    folder = study / "sites"
    site = folder / "interrupted-0"
    (record,) = site.glob("disclosures/*/events.jsonl")
    before = record.read_text()
    lines = [
        "resume interrupted --no-figure",
        "join experiment.invitations/device-0.invitation --folder interrupted-0 --site-policy policy.toml",
        "join experiment.invitations/device-1.invitation --folder interrupted-1",
    ]
    finish(*(commands.start(*line.split(), cwd=folder) for line in lines))
    assert_resumed(folder)
    assert record.read_text().startswith(before)
    assert record.read_text() != before
    assert_awaits_approval(site)
    assert invoke("approve", site).exit_code == 0
    assert_predicts(site, ROWS, folder / "personal-0.csv")
