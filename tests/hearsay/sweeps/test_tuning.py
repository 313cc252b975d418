"""Tuning: the choice among candidates, and tuned sweeps, whole and in parts."""

import json
import os
import shutil
import signal
from math import nan

import numpy as np
import pytest

import hearsay
from hearsay.sweeps.points.axes import parse_axes
from hearsay.sweeps.points.tuned_grid import lay_out_sweep
from hearsay.sweeps.tuning import FIRST_SEED, choice_warnings, run_warnings, tuning_seeds
from tests.support.cli import invoke
from tests.support.fake_runs import summary
from tests.support.runs import RUN_WALL_S, end_session, parameters, wait_until
from tests.support.studies import assert_same_sweep, record, run_ids, write_study

RATE = "training.learning_rate"
SWEEP = ("graph.kind=ring", "seed=1:2", "--tune", f"{RATE}=0.0001,0.3")


@pytest.mark.parametrize(
    ("scores", "higher_is_better", "best", "is_at_end"),
    [
        ([(0.1, 0.2), (0.5, 0.6), (0.9, 0.1)], True, 3, True),
        ([(0.1, 0.2), (0.5, 0.6), (0.9, 0.1)], False, 2, False),
        ([(0.1, 0.2), (nan, 0.9), (None, 0.9)], True, 2, False),
        ([(0.1, 0.1), (0.5, 0.5), (0.5, 0.5)], True, 3, False),
        ([(None, 0.1), (nan, nan), ()], True, None, False),
    ],
)
def test_choice(scores, higher_is_better, best, is_at_end):
    """The ends are those of the values, and not of the list."""
    tuning = hearsay.Tuning([{"a": 2}, {"a": 3}, {"a": 1}], scores, higher_is_better)
    assert tuning.best == (best and {"a": best})
    ties = ["several candidates are equally good for b=1; the first of them is used"] * (
        scores[1] == scores[2]
    )
    assert choice_warnings({"b=1": tuning}) == ties + is_at_end * [
        "the best a lies at an end of its range: 3 for b=1; if possible, add candidates beyond it"
    ]


def test_only_numbers_have_a_range():
    candidates = [{"a": a, "kind": kind, "on": kind == "x", "b": 1} for a in (1, 2) for kind in "xy"]
    assert hearsay.Tuning(candidates, [[4], [3], [2], [1]]).keys_at_end == ["a"]


def test_each_kind_has_its_own_range():
    candidates = [
        {"kind": kind, "a": a} for kind, values in {"x": (2, 3), "y": (1, 2)}.items() for a in values
    ]
    assert hearsay.Tuning(candidates, [[4], [3], [2], [1]]).keys_at_end == ["a"]


def test_runs_with_faults_are_named():
    runs = {
        "sound": summary(),
        "diverged": summary(valid=False, devices_diverged={0: 1}),
        "lossy": summary(devices_lost=(1,)),
    }
    assert run_warnings(runs, {}) == [
        "tuning runs that count although they had faults: 1, first lossy: devices were lost, or frames were "
        "not delivered"
    ]


def test_tuning_seeds_are_never_reported():
    assert tuning_seeds([1, 2]) == tuning_seeds(range(10_000))
    assert tuning_seeds([FIRST_SEED + 1]) == (FIRST_SEED, FIRST_SEED + 2, FIRST_SEED + 3)


@pytest.mark.parametrize(
    ("axes", "tuned", "overrides", "message"),
    [
        ("rounds=1,2", "seed=1:3", [], "seed: cannot be tuned"),
        ("rounds=1,2", "rounds=3,4", [], "rounds: is both swept and tuned"),
        ("seed=1", f"{RATE}=0.1,-1", [], f"{RATE}=-1"),
        ("seed=1", f"{RATE}=0.1,1", [f"{RATE}=2"], "this setting is also swept"),
        ("rounds=1:100", "devices=2:100", [], "tuning takes 29,700 runs"),
    ],
)
def test_bad_candidates(small, axes, tuned, overrides, message):
    with pytest.raises(hearsay.BadInput, match=message):
        lay_out_sweep(small, overrides, parse_axes([axes]), parse_axes([tuned]))


def test_seed_that_is_no_axis(small):
    grid = lay_out_sweep(small, ["seed=7"], parse_axes(["rounds=1"]), parse_axes([f"{RATE}=0.1,1"]))
    small.write_text("half edi")  # while the tuning runs
    assert grid.points[0].experiment.origins.leaves_placement_open
    assert [point.experiment.seed for point in grid.points] == [7]
    assert [point.experiment.seed for point in grid.tuning.points] == 2 * list(tuning_seeds([7]))


@pytest.fixture(scope="module")
def tuned(shell, once):
    def build(folder):
        code, stdout, stderr = shell(
            "sweep", write_study(folder), *SWEEP, "--out", folder / "sweep", "--jobs=2"
        )
        assert code == 0, stderr
        return stdout

    folder, stdout = once(build)
    return folder / "study.toml", folder / "sweep", stdout


@pytest.mark.processes
def test_tuned_sweep(tuned, tmp_path):
    file, out, stdout = tuned
    assert f"{RATE} (tuned)" in stdout
    assert "on held-out training rows, with 3 other seeds" in stdout
    assert f"warning: the best {RATE} lies at an end of its range: 0.3 for graph.kind=ring" in stdout
    sweep = hearsay.load_sweep(out)
    scores = sweep.tuning.table.groupby(RATE)["score_mean"].mean()
    assert list(sweep.table[RATE]) == [scores.idxmax()] * 2 == [0.3] * 2
    assert len(set(sweep.tuning.table["seed"]) - {1, 2}) == 3
    settings = {RATE: 0.3, "seed": 2, "graph.kind": "ring"}
    assert sweep.runs[1].experiment.training == hearsay.load_experiment(file, settings).training
    alone = hearsay.run(file, settings, out=tmp_path / "run", progress=False)
    np.testing.assert_equal(parameters(sweep.runs[1].folder), parameters(alone.folder))


@pytest.mark.processes
def test_further_candidate_that_diverges(tuned, shell, tmp_path):
    """Only its runs are new, and the choice, which is now inside the range, stays."""
    file, out = tuned[0], shutil.copytree(tuned[1], tmp_path / "sweep")
    before = run_ids(out)
    for options, message in [
        (SWEEP[:2], f"contains a sweep that tunes {RATE}, and this one tunes nothing"),
        ((*SWEEP, "--tune=training.local_steps=1,2"), f"tunes {RATE}, and this one tunes {RATE}, "),
    ]:
        code, _, stderr = shell("sweep", file, *options, "--out", out)
        assert (code, message in stderr) == (2, True), stderr
    code, stdout, stderr = shell("sweep", file, *SWEEP[:3], f"{SWEEP[3]},3e38", "--out", out, draws=False)
    assert code == 0, stderr
    assert (stderr.count("diverged, so this candidate loses"), "warning" in stdout) == (3, False)
    assert run_ids(out).items() > before.items()
    assert len(run_ids(out)) == len(before) + 3


@pytest.mark.processes
def test_stopped_attempt_with_more_candidates_hides_nothing(tuned, commands, shell, tmp_path):
    file, out = tuned[0], shutil.copytree(tuned[1], tmp_path / "sweep")

    def results():
        assert invoke("export", out).exit_code == 0
        return record(out), (out / "rounds.csv").read_text(), invoke("table", out).stdout

    before, runs = results(), run_ids(out)
    process = commands.start("sweep", file, *SWEEP[:3], f"{RATE}=0.1:0.9:0.01", "--out", out)
    try:
        wait_until(lambda: len(run_ids(out)) > len(runs), process)
        assert record(out) == before[0], "a killed attempt would hide nothing either"
        os.killpg(process.pid, signal.SIGINT)
        stdout, _ = process.communicate(timeout=RUN_WALL_S)
    finally:
        end_session(process)
    assert (process.returncode, "keeps its earlier results" in stdout) == (130, True)
    assert results() == before
    more = run_ids(out)
    code, _, stderr = shell("sweep", file, *SWEEP, "--out", out, draws=False)
    assert (code, f"tuning: this grid omits {len(more) - len(runs)} finished run" in stderr) == (0, True), (
        stderr
    )
    assert (results(), run_ids(out)) == (before, more)


@pytest.mark.processes
def test_export_has_the_runs_that_a_stopped_sweep_has_not_compared(tuned, tmp_path):
    out = shutil.copytree(tuned[1], tmp_path / "sweep")
    stored = record(out)
    stored["points"] = [point | {"state": "waiting", "numbers": None} for point in stored["points"]]
    (out / "sweep.json").write_text(json.dumps(stored))
    exported = invoke("export", out)
    assert (exported.exit_code, "2 runs may be outdated" in exported.stderr) == (0, True), exported.output


@pytest.mark.processes
def test_condition_without_a_candidate(shell, small, tmp_path):
    arguments = ("radio.tx_power_dbm=-60", "--tune", f"{RATE}=0.1", "--out", tmp_path / "sweep", "--json")
    code, stdout, stderr = shell("sweep", small, *arguments, draws=False)
    assert code == 1
    [point] = json.loads(stdout)["points"]
    assert (point["state"], point["tuned"]) == ("failed", {})
    assert "no candidate has a finite score" in point["reason"]
    assert "so that their candidates have lost: 3, first " in stderr


@pytest.mark.processes
def test_parts_equal_the_whole(tuned, shell, tmp_path):
    file, out = tuned[0], tmp_path / "sweep"

    def sweep(*options):
        code, stdout, stderr = shell("sweep", file, *SWEEP, "--out", out, *options, draws=False)
        assert code == 0, stderr
        return stdout

    assert sweep("--part=2/2", "--tune-only").startswith("part 2/2: 3 of 3 runs finished; ")
    assert len(run_ids(out)) == 3
    sweep("--part=2/2")  # the other part has not tuned, so this one must
    assert [name for name in run_ids(out) if name.startswith("points")] == ["points/graph.kind=ring,seed=2"]
    assert sweep("--part=3/3").startswith("part 3/3: 0 of 0 runs")
    written = {file.name for file in (*out.iterdir(), *(out / "tuning").iterdir())}
    assert written == {"points", "tuning", ".study.json"}
    before = run_ids(out)
    for options, message in [
        (SWEEP[:2], "contains a tuned sweep"),
        ((*SWEEP, "--set", "rounds=2"), "with 3 rounds, not 2; ask for 3 or more"),
        ((*SWEEP, "--set", "rounds=2", "--part=1/2"), "with 3 rounds, not 2"),
        (("graph.kind=ring", "seed=3", *SWEEP[2:]), "graph.kind=ring,seed=2, which is missing"),
    ]:
        code, _, stderr = shell("sweep", file, *options, "--out", out)
        assert (code, message in stderr) == (2, True), stderr
    assert "contains parts of a sweep; collect them" in shell("export", out)[2]
    sweep()
    assert "contains a sweep; name one of its runs" in shell("report", out)[2]
    assert run_ids(out).items() > before.items()
    assert_same_sweep(out, tuned[1])
    assert record(out)["warnings"] == record(tuned[1])["warnings"]

    points = {name: run for name, run in run_ids(out).items() if name.startswith("points")}
    sweep("--set", "rounds=4", "--part=2/2", "--tune-only")  # like an attempt that is stopped while it tunes
    sweep()
    assert run_ids(out).items() > points.items()
    assert_same_sweep(out, tuned[1])


@pytest.mark.processes
def test_compare_tunes_each_variant(tuned, tmp_path):
    variants = {"ring": {"graph.kind": "ring"}}
    arguments = {"seeds": [2], "out": tmp_path, "jobs": 2, "progress": False}
    with pytest.warns(UserWarning, match="lies at an end of its range: 0.3 for ring") as caught:
        compared = hearsay.compare(tuned[0], variants, tune={RATE: np.array([0.3, 3e38])}, **arguments)
    assert len(caught) == 1
    assert (compared.tuning["ring"].best, compared.tuning["ring"].means[1]) == ({RATE: 0.3}, None)
    assert f"{RATE} (tuned)" in repr(compared)
    assert "held-out training rows" in repr(compared)
    expected = parameters(tuned[1] / "points" / "graph.kind=ring,seed=2")
    np.testing.assert_equal(parameters(compared.runs["ring"][0].folder), expected)
    with pytest.raises(hearsay.BadInput, match=r"variant 'ring': sets graph\.kind, which is tuned"):
        hearsay.compare(tuned[0], variants, tune={"graph.kind": "ring,complete"}, **arguments)
