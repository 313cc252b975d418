"""`--tune-on holdout`: only the tuning runs hold rows out, in sweeps and in comparisons."""

import numpy as np
import pytest

import hearsay
from coordinator.launch.scripts.user_script import UserScript
from hearsay.sweeps.points.axes import parse_axes
from hearsay.sweeps.points.tuned_grid import lay_out_sweep, with_choices
from hearsay.sweeps.tuning import tuning_of
from tests.support.fake_runs import summary
from tests.support.runs import parameters
from tests.support.studies import record

RATE = "training.learning_rate"
QUADRATIC = 'data.kind = "quadratic"\nmodel.kind = "vector"\ntask.kind = "quadratic"\n'


def lay_out(file, overrides=(), tuned=f"{RATE}=0.1", script=None):
    return lay_out_sweep(
        file, overrides, parse_axes(["seed=1"]), parse_axes([tuned]), script, tune_on="holdout"
    )


@pytest.mark.parametrize(("overrides", "fraction"), [([], 0.15), (["data.holdout=0.3"], 0.3)])
def test_only_tuning_runs_hold_rows_out(small, overrides, fraction):
    grid = lay_out(small, overrides)
    assert [run.experiment.data.holdout for run in grid.tuning.points] == [fraction] * 3
    [point] = with_choices(grid, {"": hearsay.Tuning([{RATE: 0.1}], [[1]])}).points
    assert point.experiment == hearsay.load_experiment(small, {RATE: 0.1, "seed": 1})


def test_best_score_wins():
    runs = [[summary(score_mean=score, metrics_mean={"validation_loss": score})] for score in (0.5, 0.9)]
    assert tuning_of([{"a": 1}, {"a": 2}], runs, "holdout").best == {"a": 2}


def test_scripts_and_quadratics_are_refused(tmp_path):
    file = tmp_path / "experiment.toml"
    file.write_text(QUADRATIC)
    with pytest.raises(hearsay.BadInput, match=r"^--tune-on holdout: data.kind = quadratic has no rows"):
        lay_out(file)
    file.write_text("")
    with pytest.raises(hearsay.BadInput, match=r"^--tune-on holdout: a script has no rows"):
        lay_out(file, tuned="devices=4,5", script=UserScript(("python", "train.py"), tmp_path))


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
        "--tune-on=holdout",
        "--set=data.min_samples_per_device=80",
    )
    message = "--tune-on holdout: with data.holdout = 0.15, data: 272 training samples cannot give"
    for command in (
        ("sweep", *options, "--out", out),
        ("sweep", *options, "--out", out, "--part=1/2"),
        ("render", "slurm", *options, "--folder", out),
    ):
        code, _, stderr = shell(*command)
        assert (code, stderr.count("\n"), message in stderr) == (2, 1, True), stderr
    variants = {"a": {"data.min_samples_per_device": 80}}
    with pytest.raises(hearsay.BadInput, match=message):
        hearsay.compare(small, variants, seeds=[1], out=out, tune={RATE: [0.1]}, tune_on="holdout")
    assert not out.exists()


@pytest.mark.processes
def test_sweep_switches_from_the_test_set_and_equals_a_comparison(shell, small, tmp_path):
    small.write_text(
        small.read_text().replace("rounds = 6", "rounds = 1").replace("devices = 4", "devices = 2")
    )
    out = tmp_path / "sweep"
    command = ("sweep", small, "seed=1", f"--tune={RATE}=0.3", "--out", out)
    assert "--tune-on holdout chooses on held-out training rows" in shell(*command, draws=False)[1]
    [before] = record(out)["points"]
    code, stdout, stderr = shell(*command, "--tune-on=holdout", draws=False)
    assert (code, "by the final score on held-out training rows" in stdout) == (0, True), stderr
    assert record(out)["points"] == [before], "the reported run is the same, and is kept"
    assert "add --tune-on holdout" in shell(*command)[2]

    for folder, is_noted in ((out, False), (out / "tuning", True)):
        caption = " ".join(shell("table", folder)[1].split())
        assert ("scored on held-out training rows: 3 of 3" in caption) == is_noted

    tuning = hearsay.load_sweep(out).tuning.runs
    assert [run.experiment.data.holdout for run in tuning] == [0.15] * 3
    options = {"seeds": [1], "out": tmp_path / "compared", "progress": False}
    compared = hearsay.compare(small, {"a": {}}, tune={RATE: [0.3]}, tune_on="holdout", **options)
    assert compared.tuning["a"].scores == [[run.summary.score_mean for run in tuning]]
    assert compared.runs["a"][0].experiment.data.holdout == 0
    np.testing.assert_equal(parameters(compared.runs["a"][0].folder), parameters(out / before["folder"]))
