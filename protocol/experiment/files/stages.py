"""Stages of an experiment file: runs in turn. Each has a `[[stage]]` table over the common settings."""

from collections.abc import Mapping, Sequence
from pathlib import Path

from protocol.errors import BadInput, nearest
from protocol.experiment.files.custom_options import Table
from protocol.experiment.files.toml_text import dotted_items, parse_value
from protocol.host.storage.run_files import EXPERIMENT

KEY = "stage"


def split_stage(overrides: Sequence[str]) -> tuple[str, list[str]]:
    """Return the stage that `--set stage=NAME` chooses, empty for none, and the other overrides."""
    named = [one.partition("=")[2].strip(" \"'") for one in overrides if one.partition("=")[0].strip() == KEY]
    return (named or [""])[-1], [one for one in overrides if one.partition("=")[0].strip() != KEY]


def stages_of(table: Table, source: str) -> dict[str, Table]:
    """Return the settings of each stage by its name; empty if the file has no stages.

    Raises BadInput that begins with source.
    """
    found: object = table.get(KEY, [])
    tables = [one for one in found if isinstance(one, dict)] if isinstance(found, list) else []
    stages = {str(one["name"]): one for one in tables if one.get("name") and "/" not in str(one["name"])}
    if KEY in table and (not isinstance(found, list) or len(stages) < len(found)):
        raise BadInput(f"{source}: stage: expected [[stage]] tables, each with a unique name")
    return stages


def with_stage(table: Table, name: str, source: str) -> Table:
    """Return the settings of a stage: its own ones over the common ones, key by key; raises BadInput."""
    stages = stages_of(table, source)
    common = {key: value for key, value in table.items() if key != KEY}
    if name in stages:
        if isinstance(listed := common.get("recipe"), list):  # what a stage sets is the user's choice
            own = dict(dotted_items(stages[name]))
            common["recipe"] = [one for one in listed if not _is_set_by(own, str(one))]
        validation = common.get("validation", {})
        if isinstance(validation, dict) and name != list(stages)[-1]:  # later stages need unseen test rows
            common["validation"] = validation | {"final_rounds": 0}
        return _merged(common, stages[name]) | {"name": f"{common.get('name', 'run')}-{name}"}
    if not stages and name:
        raise BadInput(f"{source}: stage = {name}: the file has no [[stage]]")
    if name:
        raise BadInput(f"{source}: stage = {name}: unknown stage; {nearest(name, stages)}")
    if stages:
        raise BadInput(f"{source}: has stages; choose one by --set stage=NAME: {', '.join(stages)}")
    return common


def _is_set_by(settings: Mapping[str, object], entry: str) -> bool:
    key, _, text = entry.partition("=")
    return settings.get(key) == parse_value(text)


def stage_folders(folder: Path) -> dict[str, Path]:
    """Return the run folder of each stage by its name, in order; empty if the folder has no stages."""
    found: list[tuple[int, str, Path]] = []
    for file in folder.glob(f"*-*/{EXPERIMENT}"):
        number, _, name = file.parent.name.partition("-")
        if number.isdecimal():
            found.append((int(number), name, file.parent))
    return {name: place for _, name, place in sorted(found)}


def last_stage(folder: Path) -> Path:
    """Return the run that a folder stands for: with stages, the last one, else the folder itself."""
    return next(reversed(stage_folders(folder).values()), folder)


def _merged(common: Table, own: Table) -> Table:
    """Return a table in which values of `own` replace those of `common`, in nested tables, too."""
    merged = dict(common)
    for key, value in own.items():
        before = merged.get(key)
        merged[key] = (
            _merged(before, value) if isinstance(before, dict) and isinstance(value, dict) else value
        )
    return merged
