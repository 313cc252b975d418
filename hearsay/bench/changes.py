"""Tries a setting on an experiment, for advice and for predictions."""

from pathlib import Path

from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.overrides import with_overrides
from protocol.experiment.files.toml_file import dump
from protocol.experiment.files.toml_text import parse_toml


def changed(experiment: Experiment, override: str) -> Experiment | None:
    """Return the experiment with a setting, given as `KEY=VALUE`; None if it would be refused."""
    table = parse_toml(dump(experiment))
    folder = Path(experiment.folder)
    try:
        return with_overrides(table, [override], source="bench", folder=folder, tell=lambda _: None)
    except BadInput:
        return None
