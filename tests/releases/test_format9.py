"""A half-done sweep of variants, a loop over `peer.epochs` and a private run of 0.9 end as they did there."""

import os
import re
import shutil
from pathlib import Path

import pandas as pd
import pytest

import hearsay
from protocol.wording import APART
from tests.support.cli import invoke
from tests.support.runs import contents, events
from tests.support.stored_study import (
    MODEL_TOLERANCE,
    assert_reports_again,
    assert_reports_as_written,
    assert_resumed,
    assert_same_models,
    assert_sweep_ends_as,
    copy_study,
    finish,
    repeat_sweep,
)

STORED = Path(__file__).with_name("stored") / "format9"
RATE = "training.learning_rate"
SWEEP = "seed=1:2", "variant=all", f"--tune={RATE}=0.3,2", "--tune-on=validation"
CHOSEN_RATES = [0.3, 2, 0.3, 2]
"""By point. The test score would choose 0.3 for both variants."""


@pytest.fixture
def study(tmp_path):
    return copy_study(STORED, tmp_path)


def assert_ends_as_in_its_release(folder):
    """Compare with the uninterrupted run, including the losses and scores of every round."""
    found = assert_resumed(folder, at_round=4).rounds
    expected = hearsay.load(folder / "run").rounds.drop(columns=["wall_s", "bytes_sent"])
    pd.testing.assert_frame_equal(found[expected.columns], expected, rtol=0, atol=MODEL_TOLERANCE)


def assert_table_and_captions(folder, name, out):
    """Compare with what 0.9 wrote for the folder `name`. Further columns and clauses are allowed."""
    table = invoke("table", folder, "--band", "std", "--target", "0.75", "--out", out / "table.csv")
    plot = invoke("plot", folder, "--out", out / "figure.svg")
    captions = (STORED / f"sweep/{name}.txt").read_text().splitlines()
    for result, caption in zip((table, plot), captions, strict=True):
        assert result.exit_code == 0, result.output
        for clause in caption.partition(": ")[2].split("; "):
            # These runs are now named among the faults, and no longer only counted.
            expected = re.sub(r"runs whose devices did not all learn together.*", f"{APART}: [", clause)
            assert expected in " ".join(result.output.split())
    expected = pd.read_csv(STORED / f"sweep/{name}.csv")
    expected["faults"] = [APART if pd.isna(one) else f"{APART}, {one}" for one in expected["faults"]]
    pd.testing.assert_frame_equal(pd.read_csv(out / "table.csv")[expected.columns], expected)


def continue_sweep(shell, study, finished, *options, keeps=()):
    """Repeat the command of the sweep, and return the sweep, which must end as `finished` did."""
    sweep = repeat_sweep(shell, study / "sweep", *SWEEP, *options, keeps=keeps)
    assert list(sweep.table[RATE]) == CHOSEN_RATES
    assert_sweep_ends_as(sweep, STORED / "sweep" / finished)
    return sweep


@pytest.mark.parametrize("name", ["privacy", "script"])
def test_run_opens_and_reports_the_numbers_that_it_wrote(study, name):
    assert_reports_as_written(study, name)


def test_stopped_run_knows_the_epsilon_of_each_client(study):
    fields = "epsilon", "epsilon_per_device", "private_steps_per_device", "epsilon_caveats"
    assert_reports_again(study / "privacy/interrupted", *fields)


@pytest.mark.processes
def test_sampled_clients_resume_with_their_noise_and_their_spent_epsilon(shell, study):
    """Client 1 trains only before the stop, 3 only after it, 4 on both sides, and 2 never."""
    folder = study / "privacy"
    code, _, stderr = shell("resume", folder / "interrupted", "--no-figure")
    assert code == 0, stderr
    assert_ends_as_in_its_release(folder)


@pytest.mark.processes
def test_private_file_gets_its_former_noise_from_one_setting(shell, study):
    """The noise is that for all rounds, although a client trains in few of them."""
    folder = study / "privacy"
    options = "--set=privacy.noise_for=all_rounds", "--out", folder / "new", "--no-figure"
    code, _, stderr = shell("run", folder / "experiment.toml", *options)
    assert code == 0, stderr
    assert_same_models(folder / "new", folder / "run")


@pytest.mark.processes
@pytest.mark.parametrize(
    "command",
    ["resume interrupted", "launch network.toml --resume --out interrupted"],
    ids=["resume", "launch"],
)
def test_loop_repeats_only_its_unfinished_epoch(commands, forked_python, study, monkeypatch, command):
    monkeypatch.setenv("PATH", str(Path(forked_python).parent), prepend=os.pathsep)
    folder = study / "script"
    finish(commands.start(*command.split(), "--no-figure", "--", "python", "train.py", cwd=folder))
    assert_ends_as_in_its_release(folder)
    for device in range(2):
        log = (folder / f"interrupted/logs/device-{device}.log").read_text()
        assert re.findall(r"^epoch (\d)$", log, re.MULTILINE) == ["0", "1", "2", "2", "3"]


def test_half_done_sweep_has_its_choices_table_and_captions(tmp_path):
    """The folder was moved without its data and code, so the paths in it lead nowhere."""
    folder = shutil.copytree(STORED / "sweep/interrupted", tmp_path / "moved")
    before = contents(folder)
    sweep = hearsay.load_sweep(folder)
    assert list(sweep.table["state"]) == ["finished", "finished", "waiting", "waiting"]
    assert list(sweep.table["variant"]) == ["Ours", "Exact diffusion"] * 2
    assert list(sweep.table[RATE]) == CHOSEN_RATES
    assert_table_and_captions(folder, "interrupted", tmp_path)
    assert contents(folder) == before


@pytest.mark.processes
@pytest.mark.parametrize("copy", [copy_study, shutil.copytree], ids=["in place", "moved"])
def test_sweep_ends_without_repeating_a_run_or_its_tuning(shell, tmp_path, copy):
    """In the moved copy, the stored paths stay those of the host that wrote them."""
    study = copy(STORED, tmp_path / "copy")
    folder = study / "sweep/interrupted"
    finished = [*folder.glob("points/*seed=1"), folder / "tuning/points"]
    sweep = continue_sweep(shell, study, "finished", keeps=finished)
    assert len(sweep.tuning.runs) == 12
    assert_table_and_captions(folder, "finished", tmp_path)


@pytest.mark.processes
def test_sweep_gets_more_rounds(shell, study):
    """The finished points start again, since this release may compute other bits, and are kept."""
    sweep = continue_sweep(shell, study, "longer", "--set=rounds=6")
    name = "variant=Exact%20diffusion,seed=1"
    longer, shorter = (hearsay.load(sweep.folder / place / name) for place in ("points", ".replaced/1"))
    assert not events(longer.folder, "resumed")
    assert longer.summary.rounds == 6 > shorter.summary.rounds
