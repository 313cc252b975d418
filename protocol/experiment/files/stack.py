"""The settings of a request while its layers are merged, and what the higher layers have dropped."""

from collections.abc import Iterable, Iterator, Mapping
from copy import deepcopy
from dataclasses import dataclass, field
from typing import NamedTuple

from protocol.errors import BadInput
from protocol.experiment.base.origins import Rank, Setting
from protocol.experiment.files.fields import all_fields, fields_in, names_key, settings_in
from protocol.experiment.files.inactive import defaults, is_default, is_equal, nested
from protocol.experiment.files.toml_text import dotted_items, format_value

METHOD = "method"
PROFILE = "radio.profile"
_OF_EXCHANGE = ("aggregation.rule", "aggregation.secure", "policy.kind", "policy.power")
PROTECTED = (*_OF_EXCHANGE, "attack", "privacy", "budget")
"""The keys and sections that no setting about something else may drop, since results depend on them."""


class Drop(NamedTuple):
    """A user's setting that was discarded because other settings replaced it or made it ineffective."""

    setting: Setting
    causes: Mapping[str, object]
    """The values of those others, by key."""


@dataclass
class Stack:
    """The settings merged from several layers (sources, such as the file or the command line).

    Each key has the value from the layer with the highest priority that sets it.
    """

    settings: dict[str, Setting] = field(default_factory=dict)
    names: dict[str, Setting] = field(default_factory=dict)
    """The method and the profile, which stand for other settings."""
    optional: set[str] = field(default_factory=set)
    """The keys that a method or a profile sets in case they apply. Without an effect, they are ignored."""
    suggested: dict[str, Setting] = field(default_factory=dict)
    """The method's values for its tunable settings, which apply if those of a recipe give way."""
    sections: dict[str, Rank] = field(default_factory=dict)
    """The sections that a layer has replaced as a whole."""
    dropped: dict[str, Drop] = field(default_factory=dict)

    @property
    def values(self) -> dict[str, object]:
        """The value of each key."""
        return {key: setting.value for key, setting in self.settings.items()}

    def put(self, key: str, setting: Setting) -> None:
        """Set a key, a whole section, or a part of a value such as `device.cpu_hz.low`; raises BadInput."""
        outer = key.rpartition(".")[0]
        if outer in self.settings or outer in defaults():
            self.settings[outer] = setting._replace(value=self._edited(outer, key, setting.value))
            return
        for inner in [one for one in self.settings if one.startswith(f"{key}.")]:
            self.drop(inner, {key: setting.value})
        values = {key: setting.value}
        if key in all_fields() and fields_in(all_fields()[key].annotation):
            self.sections[key] = setting.rank
            values = dict(settings_in(nested(values)))
        for name, value in values.items():
            self.settings[name] = setting._replace(value=value)
            self.dropped.pop(name, None)

    def _edited(self, outer: str, key: str, value: object) -> object:
        whole = part = deepcopy(self.settings[outer].value) if outer in self.settings else {}
        if outer == "attack" and isinstance(whole, list):
            if len(whole) != 1:
                raise BadInput(
                    f"--set {key}={value}: needs one [[attack]], not {len(whole)}; set attack=[...]"
                )
            part = whole[0]
        if not isinstance(part, dict):
            raise BadInput(f"--set {key}={value}: {outer} is a value, not a section")
        part[key.rpartition(".")[2]] = value
        return whole

    def is_below(self, key: str, rank: Rank) -> bool:
        """Return whether `key` is unset or has a priority below `rank`. Replacing its section sets a key."""
        is_replaced = any(its >= rank and names_key([one], key) for one, its in self.sections.items())
        return not is_replaced and (key not in self.settings or self.settings[key].rank < rank)

    def drop(self, key: str, causes: Mapping[str, object]) -> None:
        """Remove `key` because of the settings in `causes`, and record the removal if the user chose it."""
        setting = self.settings.pop(key, None) or self.names.pop(key)
        is_chosen = setting.is_written and not is_equal(setting.value, defaults().get(key))
        if setting.origin.by == METHOD and setting.rank is Rank.FILE:
            is_chosen = key not in self.optional and not is_default(key, setting.value)
        if is_chosen and causes:  # without causes, it is the default of an earlier release
            self.dropped[key] = Drop(setting, causes)

    def overruling(self, setting: Setting, keys: Iterable[str]) -> dict[str, object]:
        """Return the settings among `keys` with a higher priority than both `setting` and the file.

        An implied setting is reported as the one that the user wrote, such as `method`.
        """
        found = {}
        for key in keys:
            if key in self.settings and self.settings[key].rank > max(setting.rank, Rank.FILE):
                root = self.root(key)
                found[root] = (self.settings.get(root) or self.names.get(root) or self.settings[key]).value
        return found

    def root(self, key: str) -> str:
        """Return the setting that ultimately implied `key`, such as `method`, or `key` if none did."""
        by = self.settings[key].origin.by if key in self.settings else ""
        return self.root(by) if by else key

    def drop_note(self) -> str:
        """Return one line with all dropped settings; empty if there are none."""
        by_cause: dict[str, list[str]] = {}
        for key, drop in self.dropped.items():
            by_cause.setdefault(_listed(drop.causes), []).append(key.replace(".options.", "."))
        return "; ".join(f"{cause} drops {', '.join(keys)}" for cause, keys in by_cause.items())

    def refused_drops(self) -> Iterator[str]:
        """Yield an error for each important setting, such as privacy, that an unrelated setting dropped."""
        for key, (setting, causes) in self.dropped.items():
            if not is_protected(key, causes):
                continue
            off = f"{key} = {format_value(defaults()[key])}"
            lines = [f"{name} = {format_value(one)}" for name, one in dotted_items(causes)]
            remedy = f"write {' and '.join([*lines, off])} together, in overrides or a table [variants.NAME]"
            cause = (self.names | self.settings).get(next(iter(causes), ""))
            if cause and cause.origin.table:
                remedy = f"add {off} to {cause.origin.place}"
            yield (
                f"{_listed({key: setting.value})} would be dropped by {_listed(causes)}; to do without it on "
                f"purpose, {remedy}"
            )


def rank_of_values(name: Setting) -> Rank:
    """Return the priority of the settings that a named method or radio profile expands to.

    A value that the user has spelled out in a variant, with `--set` or on an axis wins over these settings.
    """
    return Rank.NAME if name.rank in (Rank.VARIANT, Rank.OVERRIDE, Rank.SWEPT) else name.rank


def is_protected(key: str, causes: Mapping[str, object]) -> bool:
    """Return whether `key` affects results too much to be dropped as a side effect of setting `causes`."""
    values = dict(dotted_items(causes))
    if key in _OF_EXCHANGE and (values.get("aggregation.kind") == "none" or values.get(METHOD) == "local"):
        return False
    return any(names_key([topic], key) and not names_key([topic], *causes) for topic in PROTECTED)


def _listed(settings: Mapping[str, object]) -> str:
    texts = {key: value if isinstance(value, str) else format_value(value) for key, value in settings.items()}
    return " and ".join(f"{key} = {text}" for key, text in texts.items())
