"""A half-done tuned sweep, stopped scripts and half-done runs of release 0.8 end as they did there."""

import os
import shutil
from pathlib import Path

import pandas as pd
import pytest

import hearsay
from tests.support.cli import invoke
from tests.support.runs import contents
from tests.support.stored_study import (
    assert_reports_again,
    assert_reports_as_written,
    assert_resumed,
    assert_sweep_ends_as,
    copy_study,
    finish,
    read_json,
    repeat_sweep,
    resume,
)

STORED = Path(__file__).with_name("stored") / "format8"
RATE = "training.learning_rate"
CHOSEN_RATES = [2, 2, 0.1, 0.1]
"""By point. The conditions differ in their choice, so no single candidate passes for a tuning."""
FINISHED_POINT = "points/training.local_steps=1,seed=2"


@pytest.fixture
def study(tmp_path):
    return copy_study(STORED, tmp_path)


def assert_batteries(run, *, is_resumed=False):
    expected = pd.read_csv(STORED / "batteries/rounds.csv")
    if is_resumed:  # release 0.8 also counted a device as a sender while its only neighbour rested
        expected["sends"] = expected.groupby("round")["sends"].transform("all")
    pd.testing.assert_frame_equal(
        run.rounds[expected.columns], expected, check_dtype=False, rtol=1e-9, atol=0
    )


def continue_sweep(shell, study, candidates):
    """Repeat the command of the sweep, and return the sweep; finished runs must stay as they are."""
    folder = study / "sweep/interrupted"
    finished = [folder / FINISHED_POINT, *folder.glob("tuning/points/*")]
    axes = "training.local_steps=1,8", "seed=2:3", f"--tune={RATE}={candidates}"
    return repeat_sweep(shell, study / "sweep", *axes, keeps=finished)


@pytest.mark.parametrize("name", ["channel", "batteries", "privacy", "script"])
def test_run_opens_and_reports_the_numbers_that_it_wrote(study, name):
    assert_reports_as_written(study, name)


@pytest.mark.processes
def test_channel_resumes_with_its_memory(shell, study):
    """Its attenuation adds up over the rounds, so a channel that began anew would lose fewer packets."""
    rounds = resume(shell, study / "channel").rounds
    assert list(rounds["packets_lost"]) == [0, 0, 0, 4, 9, 8] * 2


def test_run_has_the_charges_that_its_release_read(study):
    assert_batteries(hearsay.load(study / "batteries/run"))


@pytest.mark.processes
def test_batteries_resume_with_their_charge(shell, study):
    """One battery is full at the interruption, and each device rests at some time after it."""
    assert_batteries(resume(shell, study / "batteries"), is_resumed=True)


def test_stopped_run_knows_its_spent_epsilon(study):
    fields = "epsilon_per_device", "private_steps_per_device", "epsilon_caveats"
    assert_reports_again(study / "privacy/interrupted", *fields)


@pytest.mark.processes
def test_private_run_resumes_with_its_noise_and_its_spent_epsilon(shell, study):
    resume(shell, study / "privacy")


@pytest.mark.processes
@pytest.mark.parametrize(
    "command",
    ["resume interrupted", "launch network.toml --resume --out interrupted"],
    ids=["resume", "launch"],
)
def test_scripts_continue_from_their_stored_models(commands, forked_python, study, monkeypatch, command):
    monkeypatch.setenv("PATH", str(Path(forked_python).parent), prepend=os.pathsep)
    folder = study / "script"
    finish(commands.start(*command.split(), "--no-figure", "--", "python", "train.py", cwd=folder))
    assert_resumed(folder)


@pytest.mark.processes
def test_moved_sweep_keeps_its_runs(shell, tmp_path):
    """Unlike in the other tests, the stored paths stay those of the host that has written them."""
    sweep = continue_sweep(shell, shutil.copytree(STORED, tmp_path / "moved"), "0.1,2")
    assert list(sweep.table["state"]) == ["finished"] * 4
    assert list(sweep.table[RATE]) == CHOSEN_RATES


def test_half_done_sweep_opens_and_is_drawn_without_its_data(tmp_path):
    """The folder was moved, so the paths in it lead nowhere."""
    folder = shutil.copytree(STORED / "sweep/interrupted", tmp_path / "moved")
    before = contents(folder)
    sweep = hearsay.load_sweep(folder)
    assert list(sweep.table["state"]) == ["finished", "waiting", "waiting", "waiting"]
    assert list(sweep.table[RATE]) == CHOSEN_RATES
    assert sweep.table["score_mean"][0] == read_json(folder / FINISHED_POINT / "summary.json")["score_mean"]
    scores = [point["numbers"]["score_mean"] for point in read_json(folder / "tuning/sweep.json")["points"]]
    assert list(sweep.tuning.table["score_mean"]) == scores
    for source, x in ((folder, "round"), (folder / "tuning", RATE)):
        figure = tmp_path / f"{x}.svg"
        result = invoke("plot", source, "--x", x, "--y", "accuracy", "--out", figure)
        assert result.exit_code == 0, result.output
        assert figure.is_file()
    assert contents(folder) == before


@pytest.mark.processes
@pytest.mark.parametrize(
    ("candidates", "num_tuning_runs"), [("0.1,2", 12), ("0.001,0.1,2", 18)], ids=["same", "one more"]
)
def test_sweep_keeps_its_finished_runs_and_its_choices(shell, study, candidates, num_tuning_runs):
    """The further candidate loses in both conditions."""
    sweep = continue_sweep(shell, study, candidates)
    assert len(sweep.tuning.runs) == num_tuning_runs
    assert list(sweep.table[RATE]) == CHOSEN_RATES
    assert_sweep_ends_as(sweep, study / "sweep/finished")
