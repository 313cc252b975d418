"""What the name of a column says about whose row it is, or when the row was recorded."""

import re
from collections.abc import Sequence
from enum import IntEnum

_PERSONS = "patient person subject participant customer client user member employee student speaker writer"
_PERSONS += " author driver player athlete respondent volunteer child individual household pat pt cust emp"
_MACHINES = "machine device sensor turbine vehicle robot meter serial unit engine motor pump bearing battery"
_MACHINES += " asset equipment animal recording session"
_AMBIGUOUS = "child individual household pat pt cust emp engine motor pump battery equipment animal meter"
"""Without a suffix such as `id`, these often name a property or a measurement."""
_PROPERTIES = "type category class kind status state gender sex race zip zipcode postal postcode country"
_PROPERTIES += " region city colour color level label target mode method source reason day month hour weekday"
_PROPERTIES += " season year weather language currency activity diagnosis product brand"
_IDS = "id ids uuid guid"
_SUFFIXES = f"{_IDS} no nr nbr num number code key name idx index identifier"
_TIMES = "date time datetime timestamp timestamps times dates stamp ts t dt ds day epoch unix utc local"
_TIMES += " s ms ns sec seconds at of event log logged measured measurement recorded observed observation"
_TIMES += " reading sample"
_TIME_STEM = re.compile(r"date|time|^(ts?|dt|ds|day|epoch|unix|utc|seconds)$|(measured|logged|recorded)at")
_LIFE_EVENT = re.compile(r"birth|born|\bdob\b|\bbday\b|built|founded|manufactur|expir|hire")


class Identifies(IntEnum):
    """What the values of a column stand for. The larger, the surer it is that new samples have new ones."""

    NOTHING = 0
    SOMETHING = 1
    MACHINES = 2
    PERSONS = 3


def identifies(name: str) -> Identifies:
    """Return what a column identifies, as `patient_id`, `Subject` and `machineNo` do."""
    words = _words(name)
    letters = "".join(words)
    if letters in ("mrn", "ssn"):
        return Identifies.PERSONS
    for kind, nouns in (Identifies.PERSONS, _PERSONS), (Identifies.MACHINES, _MACHINES):
        noun = f"({'|'.join(nouns.split())})"
        has_suffix = re.fullmatch(f"{noun}({'|'.join(_SUFFIXES.split())})|id{noun}", letters)
        if has_suffix or (letters in nouns.split() and letters not in _AMBIGUOUS.split()):
            return kind
    has_id = bool(words) and (words[-1] in _IDS.split() or words[0] == "id")
    return Identifies(has_id and set(words).isdisjoint(_PROPERTIES.split()))


def holds_categories(name: str, texts: Sequence[str]) -> bool:
    """Return whether a column that is named like an identifier holds a few words instead.

    Examples are `device` with desktop and mobile, `student` with Y and N, and `unit` with kg and m.
    """
    noun = name.casefold()
    most = 4 if noun in _PERSONS.split() else 9 if noun in _MACHINES.split() else 0
    are_letters = len(texts) > 2 and all(len(text) == 1 for text in texts)
    return noun == "unit" or (len(texts) <= most and not are_letters and not re.search(r"\d", "".join(texts)))


def names_time(name: str) -> bool:
    """Return whether a name means the time of the row itself, as `timestamp` does and `due_date` does not."""
    words = _words(name)
    return set(words) <= set(_TIMES.split()) and bool(_TIME_STEM.search("".join(words)))


def names_life_event(name: str) -> bool:
    """Return whether a date describes a person or a thing, as a date of birth does."""
    return bool(_LIFE_EVENT.search(" ".join(_words(name))))


def _words(name: str) -> list[str]:
    return re.findall(r"[^\W_]+", re.sub(r"(?<=[a-z])(?=[A-Z])", " ", name).casefold())
