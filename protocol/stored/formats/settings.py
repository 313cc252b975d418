"""How the settings have changed between releases, and the conversion of stored settings to today's names.

The loader of users' files reads these tables too, so this module imports nothing of Hearsay.
"""

import re
from collections.abc import Mapping
from typing import Any, NamedTuple, TypeAlias

Object: TypeAlias = dict[str, Any]
"""An object of JSON or TOML, before its reader has checked it."""


class Release(NamedTuple):
    """The first two numbers of a version. Defaults change only between releases."""

    major: int
    minor: int

    def __str__(self) -> str:
        return f"{self.major}.{self.minor}"


RELEASE = Release(0, 12)
STAMP = f"hearsay {RELEASE}"
"""The first comment of stored settings. Run folders add the whole version and the commit."""
FIRST_RELEASE = Release(0, 1)
_LAST_WITHOUT_STAMP = Release(0, 10)
"""Up to this release, the settings in site folders did not name the release that wrote them."""

RENAMED_KEYS: Mapping[Release, Mapping[str, str]] = {
    FIRST_RELEASE: {
        "aggregation.scheme": "aggregation.kind",
        "aggregation.sweeps": "aggregation.gossip_steps",
        "data.dataset": "data.kind",
        "radio.scheme": "radio.kind",
        "runtime.pace": "runtime.time_scale",
        "runtime.pace_slack_wall_s": "runtime.deadline_slack_wall_s",
        "training.local_rounds": "training.local_steps",
        "training.pilot_rounds": "training.calibration_rounds",
    },
}
"""The keys that were renamed after each release, each with its new key in the same section."""
RENAMED_VALUES: Mapping[tuple[str, str], str] = {
    ("aggregation.kind", "isolated"): "none",
    ("device.frequency", "just_in_time"): "deadline",
}
"""Today's key with a former value, and today's name for that value."""
REMOVED_KEYS: Mapping[str, object] = {"log.former_fields": False}
"""Settings that no longer exist, each with its last default."""
REMOVED_SCHEMA_FIELDS = ("has_single_sample_class", "unequal_lists")
"""Entries of a stored schema that no longer exist. They had no effect on the encoding."""
FORMER_DEFAULTS: Mapping[Release, Mapping[str, object]] = {
    FIRST_RELEASE: {
        "aggregation.correction": "none",
        "radio.interference": "none",
        "runtime.coordinator_grace_s": 5.0,
        "runtime.restarts": 0,
    },
    Release(0, 10): {
        "device.cycles_per_sample": 2e6,
        "device.tx_circuit_power_w": 0.0,
        "model.scale_labels": False,
        "privacy.noise_for": "all_rounds",
        "privacy.secret": False,
        "privacy.statistics": "coordinator",
        "privacy.test_scores": "coordinator",
        "radio.grid": "continuous",
        "radio.sensing": "graph",
        "training.channels_last": False,
        "training.evaluate": "all",
        "validation.cap_loss": False,
    },
    Release(0, 11): {"data.test_mix": "common"},
}
"""The defaults that changed after each release, with the values that they had until then.

A new setting whose default changes results also has a row, with the value that gives the earlier results.
"""


def former_defaults(release: Release) -> Object:
    """Return the defaults of a release that differ from today's."""
    found: Object = {}
    for last in sorted(FORMER_DEFAULTS, reverse=True):
        if release <= last:
            found |= FORMER_DEFAULTS[last]
    return found


def was_default(key: str, value: object) -> bool:
    """Return whether a setting had this default in an earlier release."""
    return any(key in changed and changed[key] == value for changed in FORMER_DEFAULTS.values())


def current_key(key: str, release: Release = FIRST_RELEASE) -> str:
    """Return today's name for a key of a release."""
    for last in sorted(RENAMED_KEYS):
        if release <= last:
            key = RENAMED_KEYS[last].get(key, key)
    return key


def renamed(key: str, value: object, release: Release = FIRST_RELEASE) -> tuple[str, object]:
    """Return a setting of a release with today's key and value."""
    key = current_key(key, release)
    return key, RENAMED_VALUES.get((key, str(value)), value)


def parse_release(version: str) -> Release:
    """Return the release of a version such as `0.10.0`; raises ValueError."""
    major, minor, *_ = version.split(".")
    return Release(int(major), int(minor))


def stamp_of(text: str) -> Release | None:
    """Return the release that the first line of stored settings names; None for a user's own file."""
    found = re.match(r"# hearsay (\d{1,4}\.\d{1,4})(\.\S+, git |\n)", text)
    return parse_release(found[1]) if found else None


def release_of(table: Object, stamp: Release | None) -> Release:
    """Return the release whose defaults apply to the keys that stored settings lack."""
    data = table.get("data")
    if isinstance(data, dict) and "dataset" in data and "kind" not in data:
        return FIRST_RELEASE
    return max(stamp or _LAST_WITHOUT_STAMP, Release(0, 2))  # 0.2 and 0.3 call themselves 0.1.0


def convert_settings(table: Object, release: Release | None, prefix: str = "") -> Object:
    """Return nested tables with today's names, and without the settings that no longer exist.

    Args:
        table: The settings.
        release: The release that stored them, or None for a user's file. That loses a removed setting only at
            its default, as copied from a run folder; the loader refuses any other value.
        prefix: The beginning of the dotted keys of this table, such as `radio.`.
    """
    converted = {}
    if release and release <= Release(0, 11) and prefix == "graph." and table.get("weights") == "uniform":
        # These releases accepted only regular graphs, on which both rules give the same symmetric weights.
        is_known = table.get("kind", "ring") in ("ring", "torus", "complete", "expander")
        table = table | {"weights": "uniform" if is_known else "max_degree"}
    for name, value in table.items():
        key = prefix + name
        if key in REMOVED_KEYS and (release or value == REMOVED_KEYS[key]):
            continue
        if release:
            key, value = renamed(key, value, release)
        is_table = isinstance(value, dict)
        converted[key.removeprefix(prefix)] = (
            convert_settings(value, release, f"{key}.") if is_table else value
        )
    return converted
