"""The experiment files that `hearsay init` of release 0.6 wrote keep their meaning."""

import json
from pathlib import Path

import pytest

import hearsay
from tests.releases.surface import broken

STORED = Path(__file__).with_name("stored") / "format6"
WITH_VALIDATION = ("classes", "regression", "sites", "images")


def flatten(table, prefix=""):
    """Yield the dotted name and the value of each setting."""
    for name, value in table.items():
        if isinstance(value, dict) and value:
            yield from flatten(value, f"{prefix}{name}.")
        else:
            yield prefix + name, value


@pytest.mark.parametrize("name", ["default", "private", *WITH_VALIDATION])
def test_file_gives_the_same_settings(name, notes):
    file = STORED / f"init/{name}.toml"
    text = file.with_suffix(".json").read_text()
    recorded = json.loads(text.replace('"/tmp/study', f'"{STORED.resolve()}'))
    today = json.loads(hearsay.load_experiment(file).model_dump_json())
    assert not broken(dict(flatten(recorded)), dict(flatten(today)))
    assert not notes()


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
