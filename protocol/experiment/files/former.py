"""Former names of settings, and the defaults that held in their time.

A file that has one of these names was written for the first release, and keeps the meaning that it had then.
"""

from collections.abc import Collection, Iterator
from copy import deepcopy
from typing import TypeVar

from protocol.errors import BadInput
from protocol.experiment.files.custom_options import Table, Value, named_parts

T = TypeVar("T")

RENAMED_KEYS = {
    "aggregation.scheme": "aggregation.kind",
    "aggregation.sweeps": "aggregation.gossip_steps",
    "data.dataset": "data.kind",
    "radio.scheme": "radio.kind",
    "runtime.pace": "runtime.time_scale",
    "runtime.pace_slack_wall_s": "runtime.deadline_slack_wall_s",
    "training.local_rounds": "training.local_steps",
    "training.pilot_rounds": "training.calibration_rounds",
}
"""Former key -> current key, which is in the same section."""
RENAMED_VALUES = {
    ("aggregation.kind", "isolated"): "none",
    ("device.frequency", "just_in_time"): "deadline",
}
"""Current key and former value -> current value."""
FORMER_DEFAULTS: dict[str, Value] = {
    "aggregation.correction": "none",
    "log.former_fields": True,
    "radio.interference": "none",
    "runtime.coordinator_grace_s": 5.0,
    "runtime.restarts": 0,
}
"""Settings with which a run behaves as in the first release."""


def current_key(key: str) -> str:
    """Return the current name of a dotted key."""
    return RENAMED_KEYS.get(key, key)


def current_value(key: str, value: T) -> T | str:
    """Return the current name of a value; the key may be a former one."""
    return RENAMED_VALUES.get((current_key(key), value), value) if isinstance(value, str) else value


def migrate(table: Table) -> Table:
    """Return nested tables with current names; if they had former ones, with the defaults of that time."""
    table = deepcopy(table)
    if rename_in_file_(table, "the experiment"):
        add_former_defaults_(table)
    return table


def rename_in_file_(table: Table, source: str) -> list[str]:
    """Rename the settings of a file like `rename_`; raises BadInput if one is there under both names."""
    own = named_parts(table)
    for key, section, _ in _settings(table, own):
        if key in RENAMED_KEYS and current_key(key).partition(".")[2] in section:
            raise BadInput(
                f"{source}: {key}: is the former name of {current_key(key)}; keep only one of them"
            )
    return rename_(table, own)


def rename_(table: Table, own: Collection[str]) -> list[str]:
    """Replace former keys and values in nested tables, and return a phrase for each.

    own: sections with components. A former key is left alone there, since it is an option of such a part.
    """
    phrases = []
    for key, section, name in _settings(table, own):
        if key in RENAMED_KEYS:
            phrases.append(f"{key} is now {current_key(key)}")
            section[current_key(key).partition(".")[2]] = section.pop(name)
    for key, section, name in _settings(table, ()):
        if isinstance(word := section[name], str) and (key, word) in RENAMED_VALUES:
            section[name] = RENAMED_VALUES[key, word]
            phrases.append(f"{key} = {word} is now {section[name]}")
    return phrases


def add_former_defaults_(table: Table) -> list[str]:
    """Add the former defaults that nested tables have no value for, and return their keys."""
    added = []
    for key, value in FORMER_DEFAULTS.items():
        title, _, name = key.partition(".")
        section = table.setdefault(title, {})
        if isinstance(section, dict) and name not in section:
            section[name] = value
            added.append(key)
    return added


def _settings(table: Table, skipped: Collection[str]) -> Iterator[tuple[str, Table, str]]:
    """Yield the dotted key of each setting, its section, and its name there."""
    for title, section in table.items():
        if isinstance(section, dict) and title not in skipped:
            yield from ((f"{title}.{name}", section, name) for name in list(section))
