"""The settings that name files, and the folders in which their relative paths start."""

from os.path import isdir
from pathlib import Path

from protocol.components.loader import find_custom
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import PART_KEYS, is_custom
from protocol.experiment.base.section import is_table_file
from protocol.experiment.sections.trace import TRACE_KINDS

FILE_KEYS = (
    "folder",
    "data.file",
    "data.test_file",
    "data.schema_from",
    "model.start_from",
    "task.teacher",
    "graph.file",
    "radio.snr_file",
    *TRACE_KINDS,
)
"""Keys whose values are names of files."""
PRETRAINED_KEYS = ("model.name", "data.encoder_model")
"""Keys whose values are folders, or else names on the Hugging Face Hub."""


def names_folder(name: str, beside: Path) -> bool:
    """Say whether the name of a pretrained model is that of a folder, and not of a model of the hub."""
    return bool(name) and (name.startswith(("/", ".")) or isdir(beside / name))  # noqa: PTH112


def with_absolute_model(name: object, folder: Path) -> object:
    """Return the absolute path of a pretrained model that is a folder, and any other name as it is."""
    return str((folder / name).absolute()) if isinstance(name, str) and names_folder(name, folder) else name


def with_absolute_paths(key: str, value: object, folder: Path) -> object:
    """Return a value for a key or section with the absolute paths of its files, which start in a folder."""
    match value:
        case str() if (value and key in FILE_KEYS) or is_table_file(key, value):
            return str((folder / value).absolute())
        case str() if is_custom(value) and key in PART_KEYS:
            try:
                return find_custom(value, folder, key)
            except BadInput:  # it lies beside the experiment file
                return value
        case list() if key in PART_KEYS:
            return [str(with_absolute_paths(key, v, folder)) if isinstance(v, str) else v for v in value]
        case dict() if any(one.startswith(f"{key}.") for one in (*FILE_KEYS, *PART_KEYS)):
            return {name: with_absolute_paths(f"{key}.{name}", one, folder) for name, one in value.items()}
        case _:
            return value
