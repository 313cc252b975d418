"""Stages of an experiment file: runs in turn. Each has a `[[stage]]` table over the common settings."""

from collections.abc import Mapping, Sequence
from os.path import normpath, relpath
from pathlib import Path

from pydantic import TypeAdapter

from protocol.errors import BadInput
from protocol.experiment.files.custom_options import Table
from protocol.experiment.files.toml_text import key_of
from protocol.host.storage.files import atomic_file, read_stored
from protocol.host.storage.run_files import EXPERIMENT

KEY = "stage"
EARLIER = "earlier-stages.json"
"""File in the run folder of a stage, which names the folders of the stages before it."""
_FOLDERS = TypeAdapter(dict[str, str])


def split_stage(overrides: Sequence[str]) -> tuple[str, list[str]]:
    """Return the stage that `--set stage=NAME` chooses, empty for none, and the other overrides."""
    named = [one.partition("=")[2].strip(" \"'") for one in overrides if key_of(one) == KEY]
    return (named or [""])[-1], [one for one in overrides if key_of(one) != KEY]


def stages_of(table: Mapping[str, object], source: str) -> dict[str, Table]:
    """Return the settings of each stage by its name; empty if the file has no stages.

    Raises BadInput that begins with source.
    """
    found: object = table.get(KEY, [])
    tables = [one for one in found if isinstance(one, dict)] if isinstance(found, list) else []
    stages = {str(one["name"]): one for one in tables if one.get("name") and "/" not in str(one["name"])}
    if KEY in table and (not isinstance(found, list) or len(stages) < len(found)):
        raise BadInput(f"{source}: stage: expected [[stage]] tables, each with a unique name")
    return stages


def stage_folders(folder: Path) -> dict[str, Path]:
    """Return the run folder of each stage by its name, in order; empty if the folder has no stages."""
    found: list[tuple[int, str, Path]] = []
    for file in folder.glob(f"*-*/{EXPERIMENT}"):
        number, _, name = file.parent.name.partition("-")
        if number.isdecimal():
            found.append((int(number), name, file.parent))
    return {name: place for _, name, place in sorted(found)}


def earlier_stages(point: Path) -> dict[str, Path]:
    """Return the run folders of the stages before a run, by name; raises BadInput."""
    names = read_stored(point / EARLIER, _FOLDERS.validate_json, "delete it, and repeat the study") or {}
    return {name: Path(normpath(point.resolve() / folder)) for name, folder in names.items()}


def record_earlier_stages(run: Path, folders: Mapping[str, Path]) -> None:
    """Record in a run's folder where the runs of its preceding stages are, if any; raises OSError."""
    if folders:
        with atomic_file(run / EARLIER) as draft:
            relative = {name: relpath(folder, run.resolve()) for name, folder in folders.items()}
            draft.write_bytes(_FOLDERS.dump_json(relative, indent=2))


def last_stage(folder: Path) -> Path:
    """Return the run that a folder stands for: with stages, the last one, else the folder itself."""
    return next(reversed(stage_folders(folder).values()), folder)
