"""The files that `hearsay init` of releases 0.6 and 0.8 wrote keep their meaning in their folders."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

import hearsay
from protocol.experiment.files.finding import read_experiment
from protocol.experiment.files.inactive import without_inactive
from protocol.experiment.files.toml_file import load
from protocol.stored.formats.settings import Release
from protocol.stored.reading import StoredSettings
from tests.support.stored_study import copy_study

STORED = Path(__file__).with_name("stored") / "format6"
WITH_RECIPES = STORED.with_name("format8")
WITH_VALIDATION = ("classes", "regression", "sites", "images")


def assert_same_settings(stored, name):
    file = stored / f"init/{name}.toml"
    text = file.with_suffix(".json").read_text()
    recorded = json.loads(text.replace('"/tmp/study', f'"{stored.resolve()}'))
    release = Release(0, 6 if stored == STORED else 8)
    today = load(replace(read_experiment(file), begun_by=release))
    assert without_inactive(today) == StoredSettings.of(recorded, release).restore()


@pytest.mark.parametrize("name", ["default", "private", *WITH_VALIDATION])
def test_file_gives_the_same_settings(name, notes):
    assert_same_settings(STORED, name)
    assert not notes()


@pytest.mark.parametrize("name", ["default", "sites", "log"])
def test_file_with_a_recipe_gives_the_same_settings(name, notes, tmp_path):
    assert_same_settings(copy_study(WITH_RECIPES, tmp_path), name)
    assert not notes()


@pytest.mark.parametrize("name", ["sites", "log"])
def test_recipe_gives_way(name, tmp_path):
    file = copy_study(WITH_RECIPES, tmp_path) / f"init/{name}.toml"
    assert hearsay.load_experiment(file).training.optimiser == "adamw"
    assert hearsay.load_experiment(file, {"training.momentum": 0.9}).training.optimiser == "sgd"


@pytest.mark.parametrize("name", WITH_VALIDATION)
@pytest.mark.parametrize(
    ("setting", "value", "conflict"),
    [
        ("privacy.noise_multiplier", 1, "validation"),
        ("training.momentum", 0.9, "optimiser"),
        ("method", "scaffold", "optimiser"),
    ],
)
def test_written_values_do_not_give_way(name, setting, value, conflict):
    with pytest.raises(hearsay.BadInput, match=conflict):
        hearsay.load_experiment(STORED / f"init/{name}.toml", {setting: value})
