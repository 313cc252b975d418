"""Runs with stages: their folder, and their part of the schema."""

import json
import shutil
import tomllib

import jsonschema
import pytest

import hearsay
from hearsay.sweeps.analysis.frames import read_frames
from protocol.experiment.files.toml_file import schema
from protocol.stored.earlier_run import parameters_file
from tests.support import ROOT

EXPERIMENTS = ROOT / "experiments"


@pytest.mark.processes
def test_folder_with_stages_stands_for_the_last(whole_run, tmp_path):
    """The tenth stage is after the second."""
    for name, settings in {"2-first": (), "10-second": ("training.evaluate_every=2",)}.items():
        shutil.copytree(whole_run(*settings).out, tmp_path / name)
    last = hearsay.load(tmp_path)
    assert last.folder == tmp_path / "10-second"
    assert list(last.stages) == ["first", "second"]
    assert not last.stages["first"].stages
    assert set(read_frames([tmp_path]).rounds["run"]) == {last.summary.run_id}
    assert parameters_file("task.teacher", str(tmp_path), 5) == tmp_path / "10-second/device-1.safetensors"


@pytest.mark.processes
def test_runs_with_the_same_stages_are_alike(whole_run, tmp_path):
    """A run of a second stage names the folder of the first, which is another one for each seed."""
    for seed in (1, 2):
        shutil.copytree(whole_run().out, stage := tmp_path / f"seed-{seed}" / "2-second")
        (stage.parent / "1-first").mkdir()
        file = stage / "experiment.toml"
        text = file.read_text().replace('start_from = ""', f'start_from = "{stage.parent}/1-first"')
        file.write_text(text.replace("seed = 1", f"seed = {seed}"))
        assert "1-first" in file.read_text()
    rounds = read_frames([*tmp_path.iterdir()]).rounds
    assert set(rounds["seed"]) == {1, 2}
    assert "model.start_from" not in rounds


def test_schema_has_stages():
    """Editors check the settings of each stage, too."""
    experiment = tomllib.loads((EXPERIMENTS / "deepseek-r1.toml").read_text())
    jsonschema.validate(experiment, json.loads(schema()))
    experiment["stage"][1]["model"] = {"sise": "tiny"}
    with pytest.raises(jsonschema.ValidationError, match="sise"):
        jsonschema.validate(experiment, json.loads(schema()))
