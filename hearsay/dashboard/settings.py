"""The settings of a run as text for the dashboard, which users pass on to others."""

import re
from collections.abc import Mapping
from functools import lru_cache
from pathlib import PurePath

from pydantic_core import to_json

from hearsay.dashboard.run_files import as_text
from protocol.experiment.base.custom_component import PARTS
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.inactive import defaults, find_inactive, flat
from protocol.experiment.files.origins import StoredOrigin
from protocol.experiment.files.paths import FILE_KEYS
from protocol.stored.formats.settings import Object

HIDDEN = "(hidden)"
MAX_CHARACTERS = 300
"""A list may have a value for each of thousands of devices."""
OMITTED = ("name", "folder", "recipe")
"""Settings that change no result."""
_CREDENTIAL = re.compile(r"secret|passw|credential|(key|token|auth|pwd|pin)(_|$)", re.IGNORECASE)


@lru_cache(maxsize=64)  # the document of a running run is made several times per second
def setting_rows(experiment: Experiment) -> tuple[Object, ...]:
    """Return the settings that have an effect, first those that differ from their defaults.

    Files lose their folders. No built-in setting holds a secret, but any text that a custom component gets
    may be one, so it is hidden.
    """
    settings = flat(experiment)
    rows: list[Object] = []
    for key, value in settings.items():
        section, _, last = key.rpartition(".")
        if key in OMITTED or find_inactive(settings, key):
            continue
        if last == "options" and section in PARTS:
            for name, option in getattr(experiment, section).options:
                shown = HIDDEN if _has_text(option) or _CREDENTIAL.search(name) else option
                rows.append(_row(f"{section}.{name}", shown, None))
        else:
            rows.append(_row(key, value, defaults()[key]))
    return tuple(sorted(rows, key=lambda row: not row["is_changed"]))


def with_origins(rows: tuple[Object, ...], origins: Mapping[str, StoredOrigin]) -> list[Object]:
    """Add each value's source to the rows of a run's settings, and prepend rows for method and profile."""
    names = [_row(key, one.name, None) for key, one in origins.items() if one.name]
    return [
        row | {"origin": _cell(origins[row["name"]].origin), "is_changed": True}
        if row["name"] in origins
        else row
        for row in (*names, *rows)
    ]


def setting_text(value: object) -> str:
    """Return a string as it is, and any other value as JSON."""
    return as_text(value) if isinstance(value, str) else to_json(value, fallback=str).decode()


def without_credentials(key: str, value: object) -> object:
    """Hide the options of custom components that are URLs, or are named like credentials.

    The list of runs needs their other text, since runs may differ in nothing else.
    """
    if not key.endswith(".options") or not isinstance(value, tuple):
        return value
    return [(name, HIDDEN if _CREDENTIAL.search(name) or "://" in str(one) else one) for name, one in value]


def _row(key: str, value: object, default: object) -> Object:
    return {
        "name": as_text(key),
        "value": _cell(without_folders(key, value)),
        "default": _cell(default),
        "is_changed": value != default,
    }


def _cell(value: object) -> str:
    text = "" if value is None else str(value) if isinstance(value, float) else setting_text(value)
    return text if len(text) <= MAX_CHARACTERS else f"{text[:MAX_CHARACTERS]}…"


def without_folders(key: str, value: object) -> object:
    """Return the value of a setting with only the last part of each path."""
    if isinstance(value, tuple):
        return tuple(without_folders(key, one) for one in value)
    if isinstance(value, str) and (key in FILE_KEYS or value.startswith("/")):
        return PurePath(value).name or value
    return value


def _has_text(value: object) -> bool:
    return any(map(_has_text, value)) if isinstance(value, tuple) else isinstance(value, str)
