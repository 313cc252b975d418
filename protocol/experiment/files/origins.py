"""Describes where the settings of an experiment came from, for plans and the dashboard."""

from pathlib import Path, PurePath

from pydantic import BaseModel, TypeAdapter

from protocol.experiment.base.origins import Origins, Rank
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.inactive import defaults, find_inactive, flat, is_equal
from protocol.experiment.files.stack import METHOD, PROFILE
from protocol.experiment.files.toml_text import key_lines
from protocol.host.storage.files import read_stored

ORIGINS = "origins.json"
NAMES = (METHOD, PROFILE)
"""The settings that stand for others, and that an experiment does not keep."""


class StoredOrigin(BaseModel):
    """An entry of a run's `origins.json`, which says where the value of one setting came from."""

    origin: str
    name: str = ""
    """The value of `method` or `radio.profile`."""


_STORED = TypeAdapter(dict[str, StoredOrigin])


def describe_origins(experiment: Experiment) -> dict[str, tuple[object, str]]:
    """Return each effective setting that is not a plain default, with its value and its origin in words."""
    origins, values = experiment.origins, flat(experiment)
    lines = key_lines(origins.text)
    order = {key: number for number, key in enumerate([*NAMES, *values])}
    found = {}
    for key in sorted(origins.settings, key=lambda one: order.get(one, len(order))):
        setting = origins.settings[key]
        if key in values:
            is_usual = is_equal(setting.value, defaults()[key])
            is_plain = setting.rank is Rank.STORED or (setting.origin.by and is_usual)
            is_reset = values[key] == defaults()[key] and not is_usual  # by an evaluation
            if is_plain or is_reset or find_inactive(values, key):
                continue
        written = key.replace(".options.", ".")
        found[written] = setting.value, _origin(origins, key, written, lines)
    return found


def _origin(origins: Origins, key: str, written: str, lines: dict[str, int]) -> str:
    _, place, table, by = origins.settings[key].origin
    if by in NAMES and by in origins.settings:
        return f"{by} = {_name(origins, by)}"
    if by:
        return f"implied by {by}"
    parts = f"{table}{written}".split(".") if table is not None else []
    enclosing = (".".join(parts[:length]) for length in range(len(parts), 0, -1))  # such as an inline table
    inner = (one for one in lines if parts and one.startswith(f"{table}{written}."))  # the ends of a range
    line = next((f"line {lines[one]}" for one in (*enclosing, *inner) if one in lines), "")
    return ", ".join(filter(None, (place, line))) or "given in Python"


def _name(origins: Origins, key: str) -> str:
    """Return the name of the method or radio profile. Folders are omitted, since reports get shared."""
    return PurePath(str(origins.settings[key].value)).name


def dump_origins(experiment: Experiment) -> str:
    """Return the content of a run folder's `origins.json`."""
    stored = {
        key: StoredOrigin(origin=origin, name=_name(experiment.origins, key) if key in NAMES else "")
        for key, (_, origin) in describe_origins(experiment).items()
    }
    return _STORED.dump_json(stored, indent=2, exclude_defaults=True).decode() + "\n"


def read_origins(folder: Path) -> dict[str, StoredOrigin]:
    """Return where each setting of a stored run came from; empty if not recorded. Raises BadInput."""
    return read_stored(folder / ORIGINS, _STORED.validate_json, "delete it") or {}
