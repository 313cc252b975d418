"""The table `[require]` of a site policy: the values that settings of an experiment must have."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, replace
from difflib import get_close_matches
from math import inf, isnan
from typing import Any

from pydantic import TypeAdapter, ValidationError

from protocol.components.loader import short
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import PART_KEYS
from protocol.experiment.base.section import is_table_file
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.fields import fields_in
from protocol.experiment.files.inactive import defaults
from protocol.experiment.files.paths import FILE_KEYS
from protocol.experiment.files.toml_text import dotted_items


@dataclass(frozen=True)
class Requirement:
    """The values that one setting may have."""

    setting: str
    one_of: tuple[object, ...] = ()
    min: float = -inf
    max: float = inf

    def is_met_by(self, value: object) -> bool:
        """Return whether a value is allowed. A word, such as `auto`, is in no range of numbers."""
        if self.one_of and self._plain(value) not in map(self._plain, self.one_of):
            return False
        if isinstance(value, int | float):
            return self.min <= value <= self.max
        return self.min == -inf and self.max == inf

    def __str__(self) -> str:
        parts = []
        if self.one_of:
            parts.append(" or ".join(map(as_text, self.one_of)))
        if self.min > -inf:
            parts.append(f"at least {self.min:g}")
        if self.max < inf:
            parts.append(f"at most {self.max:g}")
        return " and ".join(parts)

    def _plain(self, value: object) -> object:
        """Return a value without the folder of a custom component, which differs between hosts."""
        return short(value) if self.setting in PART_KEYS and isinstance(value, str) else value


def as_text(value: object) -> str:
    """Return the value of a setting for a message."""
    return json.dumps(value, ensure_ascii=False, default=str)


def read_requirements(table: Mapping[str, object]) -> tuple[Requirement, ...]:
    """Return the requirements in a table with dotted or nested names; raises BadInput."""
    found: dict[str, Requirement] = {}
    for name, value in dotted_items(table):
        setting, _, operator = name.rpartition(".")
        if name in defaults():
            setting = name
            operator = ""
        elif setting not in defaults():
            unknown = setting if operator in ("min", "max", "one_of") else name
            similar = get_close_matches(unknown, defaults(), n=1)
            hint = f"did you mean {similar[0]!r}?" if similar else "see `hearsay docs settings`"
            raise BadInput(f"require: there is no setting {unknown!r}; {hint}")
        found[setting] = _extended(found.get(setting, Requirement(setting)), operator, value)
        if found[setting].min > found[setting].max:
            raise BadInput(f"require: {setting} has a min above its max; swap them")
    return tuple(found.values())


def _extended(requirement: Requirement, operator: str, value: object) -> Requirement:
    setting = requirement.setting
    if not operator:
        return replace(requirement, one_of=(_validated(setting, value),))
    if operator == "one_of" and isinstance(value, list) and value:
        return replace(requirement, one_of=tuple(_validated(setting, one) for one in value))
    if operator in ("min", "max") and isinstance(value, int | float) and not isnan(value):
        if isinstance(_validated(setting, value), bool):
            raise BadInput(f"require: {setting} has no {operator}; use true or false")
        return replace(requirement, min=value) if operator == "min" else replace(requirement, max=value)
    raise BadInput(
        f"require: {setting} has {operator} = {as_text(value)}; expected a value, {{ one_of = [...] }}, or "
        "{ min = NUMBER, max = NUMBER }"
    )


def _validated(setting: str, value: object) -> object:
    """Return a value in the type that an experiment has; raises BadInput if the setting cannot have it."""
    if is_table_file(setting, value):
        raise BadInput(f"require: {setting} = {value} is a path; list it in files")
    if setting in FILE_KEYS and value != "":
        raise BadInput(f'require: {setting} is a path; list it in files, or require "" to forbid it')
    annotation: Any = Experiment
    for name in setting.split("."):
        annotation = fields_in(annotation)[name].annotation
    where = f"require: {setting} = {as_text(value)}"
    try:
        validated: object = TypeAdapter(annotation).validate_python(value)
    except ValidationError as error:
        raise BadInput(f"{where}: {error.errors()[0]['msg']}") from error
    if isinstance(value, bool) and not isinstance(validated, bool):
        raise BadInput(f"{where}: expected a number")
    return validated
