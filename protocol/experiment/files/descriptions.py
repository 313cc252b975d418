"""The help text of each setting, and its short form for comments and lists."""

import re
from inspect import getdoc

from protocol.experiment.files import methods
from protocol.experiment.files.fields import all_fields, choices_of, settings_of, table_of
from protocol.experiment.files.profiles import catalogue

_PRESETS = {methods.KEY: methods.HELP, catalogue.KEY: catalogue.HELP}
_END_OF_SUMMARY = re.compile(r"\.(?: |$)|[:;] | \(see |, (?:such as|which|whose|in which|for|as in|each|or) ")


def description(key: str) -> str:
    """Return the help text of a setting or a section as one line; empty for an unknown name."""
    field = all_fields().get(key)
    text = _PRESETS.get(key, "") if field is None else field.description or ""
    if field is not None and settings_of(key):
        text = f"{getdoc(table_of(field.annotation))} {text}"
    return " ".join(text.split())


def summary(key: str) -> str:
    """Return the first clause of a help text, as plain text."""
    return _END_OF_SUMMARY.split(description(key), maxsplit=1)[0].replace("`", "")


def choices(key: str) -> list[str]:
    """Return the words that a setting accepts."""
    if key == methods.KEY:
        return list(methods.METHODS)
    if key == catalogue.KEY:
        return list(catalogue.by_name())
    return choices_of(all_fields()[key].annotation)
