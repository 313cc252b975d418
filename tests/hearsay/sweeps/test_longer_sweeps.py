"""More rounds continue the points of a sweep to the bits of new ones, or start them again with a reason."""

import json
import os
import shutil
import signal

import numpy as np
import pandas as pd
import pytest

import hearsay
from protocol.errors import BadInput
from tests.runs.test_combinations import COMMON, FEATURES, combine, draw
from tests.support.cli import invoke
from tests.support.runs import RUN_WALL_S, contents, end_session, events, parameters, wait_until
from tests.support.sampling import sampled
from tests.support.studies import assert_same_sweep, run_ids, write_study

pytestmark = pytest.mark.processes

OF_THE_HOST = {"run_id", "run_dir", "pids", "waiting", "stragglers", "bytes_sent", "real_traffic", "warnings"}
"""With the wall-clock times, all that may differ. Real bytes include the greetings of each start, and
warnings may concern the host or the rounds of the first start."""
ENDINGS = [
    {},
    {"validation.fraction": 0.2, "validation.every_rounds": 3},
    {"aggregation.final_average": True},
    {"aggregation.overlap_steps": 1},
    {"aggregation.participation": 0.5, "policy.kind": "random"},
    {"validation.fraction": 0.2, "validation.verdict": True, "validation.patience_rounds": 2},
]
"""Settings that treat the last round specially."""
VARIANTS = """\
[validation]
fraction = 0.2
every_rounds = 100
[variants.Tracking]
method = "gradient_tracking"
"""


@pytest.fixture
def sweep(shell):
    """Return a function that runs a sweep with so many rounds, and returns its stderr."""

    def sweep(file, out, rounds, *arguments):
        code, _, stderr = shell(
            "sweep", file, *arguments, f"--set=rounds={rounds}", "--out", out, draws=False
        )
        assert code == 0, stderr
        return stderr

    return sweep


def portable(table):
    return [key for key in table if key not in OF_THE_HOST and "wall_s" not in key]


def assert_same_runs(out, new):
    assert run_ids(out).keys() == run_ids(new).keys() != set()
    for name in run_ids(out):
        np.testing.assert_equal(parameters(out / name), parameters(new / name))
        found, expected = (hearsay.load(folder / name) for folder in (out, new))
        for table in ("rounds", "devices", "links"):
            frames = (getattr(run, table) for run in (found, expected))
            pd.testing.assert_frame_equal(*(frame[portable(frame)] for frame in frames), check_exact=True)
        summaries = [run.summary.model_dump() for run in (found, expected)]
        np.testing.assert_equal(*({key: one[key] for key in portable(one)} for one in summaries))


def draw_settings(seed):
    """Return a combination of features, with an ending if they allow it, and some kind of evaluation."""
    rng = np.random.default_rng(seed)
    names = draw(seed)[: rng.integers(4)]
    evaluation = {"training.evaluate_every": int(rng.choice([0, 1, 2, 3]))}
    for choices in (
        [ENDINGS[seed % len(ENDINGS)]],
        [{"training.evaluate": one} for one in ("split", "mean", 2)],
    ):
        choice = choices[rng.integers(len(choices))]
        try:
            combine(names, seed=seed, **evaluation, **choice)
        except BadInput:
            continue
        evaluation |= choice
    settings = COMMON | evaluation | {"resources.gpus": "none"}
    for name in names:
        settings |= FEATURES[name]
    return settings


@pytest.mark.parametrize("seed", sampled(range(48), in_ci=[0, 2]))
def test_longer_point_equals_a_new_one(sweep, tmp_path, seed):
    settings = draw_settings(seed)
    file = tmp_path / "experiment.toml"
    lines = (f"{key} = {json.dumps(value, separators=(',', '='))}\n" for key, value in settings.items())
    file.write_text("".join(lines))
    sweep(file, tmp_path / "out", 4, f"seed={seed}")
    before = run_ids(tmp_path / "out")
    stderr = sweep(file, tmp_path / "out", 7, f"seed={seed}")
    sweep(file, tmp_path / "new", 7, f"seed={seed}")
    assert_same_runs(tmp_path / "out", tmp_path / "new")
    reasons = ("staleness_rounds", "budget.joules", "epoch_rounds", "ended early", "twice in epsilon")
    is_explained = any(
        reason in line for line in stderr.splitlines() if "again" in line for reason in reasons
    )
    assert (run_ids(tmp_path / "out") == before) != is_explained, stderr


def test_copied_tuned_study_continues_in_parts(shell, sweep, tmp_path):
    """The copy has a method with state, a data file and validation, and its original is gone."""
    file = write_study(tmp_path / "laptop")
    text = (
        file.read_text().replace('"lab:model"', '"mlp"\nhidden = [4]').replace("devices = 4", "devices = 2")
    )
    file.write_text(text + VARIANTS)
    axes = ("variant=all", "seed=1", "--tune=training.learning_rate=0.3", "--tune-on=validation")
    sweep(file, file.with_name("out"), 3, *axes)
    copy = shutil.copytree(file.parent, tmp_path / "cluster", copy_function=shutil.copyfile)
    shutil.rmtree(file.parent)
    file = copy / file.name
    before = run_ids(copy / "out")
    stderr = sweep(file, copy / "out", 5, *axes, "--part=1/1")
    assert "tuning/points: points that continue from their checkpoints: 3" in stderr
    assert "again" not in stderr + sweep(file, copy / "out", 5, *axes)
    assert run_ids(copy / "out") == before
    assert [event["round"] for name in before for event in events(copy / "out" / name, "resumed")] == [2] * 4
    sweep(file, copy / "new", 5, *axes)
    assert_same_runs(copy / "out", copy / "new")
    assert_same_sweep(copy / "out", copy / "new")

    longer = contents(copy / "out")
    code, _, stderr = shell("sweep", file, *axes, "--set=rounds=4", "--out", copy / "out")
    assert (code, stderr.count("\n")) == (2, 1)
    assert "with 5 rounds, not 4; ask for 5 or more" in stderr
    assert contents(copy / "out") == longer


def test_points_that_start_again_are_named(sweep, small, tmp_path):
    axes = ("training.schedule=constant,cosine", "seed=1:2", "--set=devices=2")
    out = tmp_path / "out"
    sweep(small, out, 2, *axes)
    before = run_ids(out)
    damaged = "points/training.schedule=constant,seed=2"
    next((out / damaged).glob("checkpoints/*")).write_bytes(b"damaged")
    stderr = sweep(small, out, 3, *axes)
    assert (
        "points that start again: 2 (training.schedule=cosine, seed=1; training.schedule=cosine, seed=2), "
        "since with training.schedule = cosine, a longer run does not begin like a shorter one"
    ) in stderr
    assert "training.schedule=constant, seed=2: starts again" in stderr
    assert dict(run_ids(out).items() & before.items()).keys() == {"points/training.schedule=constant,seed=1"}
    assert [run.summary.rounds for run in hearsay.load_sweep(out).runs] == [3] * 4
    assert len(list((out / "points").iterdir())) == 4


def has_new_round(run):
    return any(report["round"] == 4 for report in events(run, "report"))


def test_results_outlast_an_interrupt(commands, hold, sweep, small, tmp_path):
    out = tmp_path / "out"
    sweep(small, out, 3, "seed=1")
    point = out / "points/seed=1"
    before = contents(point)
    table = invoke("table", out).stdout
    assert f"{hearsay.load(point).summary.score_mean:.3f}" in table
    hold.after(4)
    process = commands.start("sweep", small, "seed=1", "--set=rounds=8", "--out", out)
    try:
        wait_until(lambda: any(map(has_new_round, out.glob("points/*.partial"))), process)
        os.killpg(process.pid, signal.SIGINT)
        process.communicate(timeout=RUN_WALL_S)
    finally:
        end_session(process)
    assert process.returncode == 130
    assert contents(point) == before
    assert invoke("table", out).stdout == table
    run_id = run_ids(out)
    sweep(small, out, 8, "seed=1")
    assert run_ids(out) == run_id
    assert list((out / "points").iterdir()) == [point]
    assert hearsay.load(point).summary.rounds == 8
