"""Tuning on held-out rows, the default: only the tuning runs hold rows out, in sweeps and in comparisons."""

import json
import shutil

import numpy as np
import pandas as pd
import pytest

import hearsay
from coordinator.launch.scripts.user_script import UserScript
from hearsay.sweeps.points.axes import parse_axes
from hearsay.sweeps.points.tuned_grid import lay_out_sweep, with_choices
from hearsay.sweeps.tuning import tuning_of
from tests.support import ROOT
from tests.support.fake_runs import summary
from tests.support.runs import parameters
from tests.support.studies import record, run_ids

RATE = "training.learning_rate"
ASKS = r"; to choose by the test score, pass --tune-on test \(in Python, tune_on=\"test\"\)$"
QUADRATIC = 'data.kind = "quadratic"\nmodel.kind = "vector"\ntask.kind = "quadratic"\n'


def lay_out(file, overrides=(), tuned=f"{RATE}=0.1", script=None, **options):
    return lay_out_sweep(file, overrides, parse_axes(["seed=1"]), parse_axes([tuned]), script, **options)


@pytest.mark.parametrize(("overrides", "fraction"), [([], 0.15), (["data.holdout=0.3"], 0.3)])
def test_only_tuning_runs_hold_rows_out(small, overrides, fraction):
    grid = lay_out(small, overrides)
    assert [run.experiment.data.holdout for run in grid.tuning.points] == [fraction] * 3
    [point] = with_choices(grid, {"": hearsay.Tuning([{RATE: 0.1}], [[1]])}).points
    assert point.experiment == hearsay.load_experiment(small, {RATE: 0.1, "seed": 1})


def test_best_score_wins():
    runs = [[summary(score_mean=score, metrics_mean={"validation_loss": score})] for score in (0.5, 0.9)]
    assert tuning_of([{"a": 1}, {"a": 2}], runs, "holdout").best == {"a": 2}


def test_script_needs_an_explicit_criterion(tmp_path):
    file = tmp_path / "experiment.toml"
    file.write_text("")
    options = {"tuned": "devices=4,5", "script": UserScript(("python", "train.py"), tmp_path)}
    with pytest.raises(hearsay.BadInput, match=f"a script reads its own data.*{ASKS}"):
        lay_out(file, **options)
    assert lay_out(file, tune_on="test", **options).tune_on == "test"


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (QUADRATIC, "data.kind = quadratic has none to spare"),
        (
            'data = {kind = "table", file = "{device}.csv", test_file = "test.csv"}\n'
            'model.kind = "mlp"\ntraining.evaluate = "mean"',
            "training.evaluate",
        ),
    ],
    ids=["quadratic", "averaged model of sites"],
)
def test_other_experiments_without_spare_rows_need_an_explicit_criterion(tmp_path, text, reason):
    file = tmp_path / "experiment.toml"
    file.write_text(text)
    with pytest.raises(hearsay.BadInput, match=f"{reason}.*{ASKS}"):
        lay_out(file)
    with pytest.raises(hearsay.BadInput, match=f"{reason}.*{ASKS}"):
        hearsay.compare(file, {"a": {}}, seeds=[1], out=tmp_path / "out", tune={RATE: [0.1]})
    assert lay_out(file, tune_on="test").tune_on == "test"


def test_invalid_candidate_is_not_blamed_on_held_out_rows(small, tmp_path):
    with pytest.raises(hearsay.BadInput, match=f"{RATE} = -1: must be finite and > 0$"):
        hearsay.compare(small, {"a": {}}, seeds=[1], out=tmp_path / "out", tune={RATE: [0.1, -1]})


@pytest.mark.parametrize("holdout", [0.0, 0.15])
@pytest.mark.parametrize("runs", ["tuning/points", "tuning"], ids=["parts", "comparison"])
def test_folder_of_0_10_without_a_record_keeps_its_criterion(tmp_path, runs, holdout):
    stored, out = ROOT / "tests/releases/stored/format10/sweep", tmp_path / "out"
    shutil.copytree(stored / "interrupted/tuning/points", out / runs)
    for file in out.rglob("experiment.toml"):
        file.write_text(file.read_text().replace("holdout = 0.0", f"holdout = {holdout}"))
    assert lay_out(stored / "experiment.toml", out=out).tune_on == ("holdout" if holdout else "test")


def test_slurm_script_continues_a_sweep_of_0_10_on_the_test_set(shell, tmp_path):
    study = shutil.copytree(ROOT / "tests/releases/stored/format10/sweep", tmp_path / "study")
    options = "radio.snr_db=12,20", "seed=1:3", f"--tune={RATE}=0.02,0.3", "--folder", study / "interrupted"
    code, stdout, stderr = shell("render", "slurm", study / "experiment.toml", *options)
    assert (code, "--tune-on=test" in stdout) == (0, True), stderr


@pytest.mark.processes
@pytest.mark.filterwarnings("ignore:the best training.learning_rate lies at an end")
@pytest.mark.parametrize(
    ("split", "num_rows"),
    [
        ({}, 510),
        ({"data.group": "person", "data.test_by": "groups"}, 420),  # 14 whole persons
        ({"data.time": "day", "data.test_by": "time"}, 408),
    ],
    ids=["rows", "groups", "time"],
)
def test_choice_ignores_the_test_rows_with_validation(tmp_path, split, num_rows):
    """The labels of the test rows are inverted, so they would favour a model that has learned nothing."""
    rows = pd.DataFrame(np.random.default_rng(0).normal(size=(600, 2)), columns=["a", "b"])
    rows["label"] = (rows["a"] > 0).astype(int)
    data = {"data.kind": "table", "data.file": str(tmp_path / "rows.csv"), "data.label": "label", **split}
    if "data.time" in split:
        rows["day"] = rows.index
        rows.loc[480:, "label"] = 1 - rows["label"]
    elif split:
        rows["person"] = rows.index % 20  # each seed draws its own test persons
    else:
        data["data.test_file"] = str(tmp_path / "test.csv")
        rows.assign(label=1 - rows["label"]).to_csv(data["data.test_file"], index=False)
    rows.to_csv(data["data.file"], index=False)
    settings = {"devices": 2, "rounds": 5, "model.kind": "mlp", "model.hidden": [], **data}
    settings |= {"validation.fraction": 0.15}
    options = {"tune": {RATE: [1e-6, 0.5]}, "out": tmp_path / "out", "progress": False}
    sweep = hearsay.sweep(settings, {"seed": [1]}, **options)
    [reported] = sweep.runs
    assert reported.experiment.training.learning_rate == 0.5
    assert (reported.summary.score_mean > 0.5) == ("data.group" in split)
    assert sweep.tuning.table.groupby(RATE)["score_mean"].min()[0.5] > 0.85
    for run in sweep.tuning.runs:
        assert json.loads((run.folder / "data.json").read_text())["encoding"]["num_train"] == num_rows


def test_function_with_a_parameter_of_that_name_is_refused(tmp_path):
    (tmp_path / "own.py").write_text("def data(holdout=0.5): ...")
    (tmp_path / "experiment.toml").write_text('data.kind = "own:data"')
    with pytest.raises(hearsay.BadInput, match="rename its parameter"):
        lay_out(tmp_path / "experiment.toml").check_spare_rows()


@pytest.mark.processes
def test_data_without_spare_rows_are_refused_before_any_run(shell, small, tmp_path):
    """The 320 training rows suffice only as long as none is held out."""
    out = tmp_path / "out"
    options = (
        small,
        "seed=1",
        f"--tune={RATE}=0.1",
        "--set=data.min_samples_per_device=80",
    )
    message = "hold out training rows: with data.holdout = 0.15, data: 272 training samples cannot give"
    for command in (
        ("sweep", *options, "--out", out),
        ("sweep", *options, "--out", out, "--part=1/2"),
        ("render", "slurm", *options, "--folder", out),
    ):
        code, _, stderr = shell(*command)
        assert (code, stderr.count("\n"), message in stderr) == (2, 1, True), stderr
    variants = {"a": {"data.min_samples_per_device": 80}}
    with pytest.raises(hearsay.BadInput, match=f"{message}.*{ASKS}"):
        hearsay.compare(small, variants, seeds=[1], out=out, tune={RATE: [0.1]})
    assert not out.exists()


@pytest.mark.processes
def test_sweep_switches_from_the_test_set_and_equals_a_comparison(shell, small, tmp_path):
    small.write_text(
        small.read_text().replace("rounds = 6", "rounds = 1").replace("devices = 4", "devices = 2")
    )
    out = tmp_path / "sweep"
    command = ("sweep", small, "seed=1", f"--tune={RATE}=0.3", "--out", out)
    assert shell(*command, "--tune-on=test", "--part=1/1", "--tune-only")[0] == 0
    assert "tuning and results share the test set" in shell(*command, draws=False)[1]
    [before] = record(out)["points"]
    code, stdout, stderr = shell(*command, "--tune-on=holdout", draws=False)
    assert (code, "by the final score on held-out training rows" in stdout) == (0, True), stderr
    assert record(out)["points"] == [before], "the reported run is the same, and is kept"
    runs = run_ids(out)
    assert "on held-out training rows" in shell(*command, draws=False)[1]
    assert run_ids(out) == runs

    for folder, is_noted in ((out, False), (out / "tuning", True)):
        caption = " ".join(shell("table", folder)[1].split())
        assert ("scored on held-out training rows: 3 of 3" in caption) == is_noted

    tuning = hearsay.load_sweep(out).tuning.runs
    assert [run.experiment.data.holdout for run in tuning] == [0.15] * 3
    options = {"seeds": [1], "out": tmp_path / "compared", "progress": False}
    compared = hearsay.compare(small, {"a": {}}, tune={RATE: [0.3]}, **options)
    assert compared.tuning["a"].scores == [[run.summary.score_mean for run in tuning]]
    assert compared.runs["a"][0].experiment.data.holdout == 0
    np.testing.assert_equal(parameters(compared.runs["a"][0].folder), parameters(out / before["folder"]))
