"""Runs that release 0.3 has written open, predict and resume as they did in it."""

import json
import shutil
import warnings
from pathlib import Path

import pandas as pd
import pytest
import torch
from safetensors.torch import load_file

import hearsay
from tests.support.preloaded import TRANSFORMERS
from tests.support.runs import contents, events
from tests.support.stored_study import (
    MODEL_TOLERANCE,
    assert_resumed,
    copy_study,
    read_json,
)

NAMES = ("table", "two-bits", "server", "privacy", "lora")
LIBRARIES = {"privacy": "opacus", "lora": TRANSFORMERS}


@pytest.fixture
def study(tmp_path):
    """Return a copy of the folders, in which runs find their tables and their pretrained model."""
    return copy_study(Path(__file__).with_name("stored") / "format3", tmp_path)


def written_summary(folder):
    return read_json(folder / "summary.json")


@pytest.mark.parametrize("name", NAMES)
def test_run_has_the_numbers_and_parameters_that_it_wrote(study, name):
    before, run = contents(study), hearsay.load(study / name / "run")
    written = written_summary(run.folder)
    assert run.summary.model_dump(mode="json", include=set(written)) == written
    assert len(run.rounds) == written["devices"] * written["rounds"]
    assert list(run.devices["joules"]) == pytest.approx(written["joules_per_device"])
    saved, state = load_file(run.folder / "device-1.safetensors"), run.model(1).state_dict()
    for key, values in saved.items():
        (found,) = (state[one] for one in state if one.endswith(key))
        torch.testing.assert_close(found, values, rtol=0, atol=0)
    assert contents(study) == before


@pytest.mark.parametrize(
    ("name", "table"), [("table", "machines.csv"), ("two-bits", "machines.csv"), ("lora", "reviews.csv")]
)
def test_run_predicts_as_it_did(study, name, table):
    run, expected = hearsay.load(study / name / "run"), pd.read_csv(study / name / "probabilities.csv")
    with warnings.catch_warnings(action="ignore", category=UserWarning):  # of empty cells and long texts
        found = run.predict_proba(study / table, 0)
    pd.testing.assert_frame_equal(found, expected, check_dtype=False, atol=MODEL_TOLERANCE)


@pytest.mark.processes
@pytest.mark.parametrize("name", NAMES)
def test_interrupted_run_ends_as_it_did(commands, study, name):
    done = commands.run(
        "resume", study / name / "interrupted", "--no-figure", preload=LIBRARIES.get(name, "")
    )
    assert done.returncode == 0, done.stderr
    assert_resumed(study / name)


@pytest.mark.processes
def test_finished_run_gets_more_rounds(commands, study):
    folder = study / "privacy/run"
    spent = written_summary(folder)["epsilon"]
    done = commands.run("resume", folder, "--rounds", "5", "--no-figure", preload="opacus")
    assert done.returncode == 0, done.stderr
    assert [event["round"] for event in events(folder, "resumed")] == [4]
    assert written_summary(folder)["epsilon"] > spent


@pytest.mark.processes
def test_sweep_opens_and_keeps_its_runs_when_it_is_repeated(shell, study):
    folder = study / "sweep"
    before, file = contents(folder / "points"), next(folder.glob("points/*gossip*/experiment.toml"))
    scores = [written_summary(point)["accuracy_mean"] for point in sorted(folder.glob("points/*"))]
    assert list(hearsay.load_sweep(folder).table["score_mean"]) == scores
    swept = "aggregation.kind=gossip,none", "training.local_steps=1"
    code, _, stderr = shell("sweep", file, *swept, "--out", folder, draws=False)
    assert code == 0, stderr
    assert list(hearsay.load_sweep(folder).table["score_mean"]) == scores
    assert contents(folder / "points") == before


@pytest.mark.processes
def test_sweep_sets_aside_a_server_that_ignored_the_rule_of_its_file(study, notes, monkeypatch):
    monkeypatch.setattr("hearsay.sweeps.recorder._draw", lambda *_: "")  # a figure costs as much as a run
    monkeypatch.setattr("hearsay.sweeps.points.runner._has_same_data", lambda *_: True)  # it starts a process
    folder, file = study / "sweep", study / "server/run/experiment.toml"
    record, point = json.loads((folder / "sweep.json").read_text()), "points/aggregation.kind=server"
    record["points"] = [record["points"][0] | {"folder": point, "settings": {"aggregation.kind": "server"}}]
    (folder / "sweep.json").write_text(json.dumps(record | {"keys": ["aggregation.kind"], "base": {}}))
    shutil.copytree(file.parent, folder / point)
    file.write_text(file.read_text().replace('rule = "weighted_mean"', 'rule = "median"'))
    before = contents(folder / point)
    [run] = hearsay.sweep(file, {"aggregation.kind": ["server"]}, out=folder, progress=False).runs
    assert run.experiment.aggregation.rule == "median"
    assert list(contents(folder / ".replaced/1" / run.folder.name).values()) == list(before.values())
    assert any("aggregation.rule has changed" in line for line in notes())
