"""Times, numbers and names in the cells of a trace; a reader raises ValueError with what it expects."""

import re
from math import isfinite

from coordinator.network.cells import number

SECOND_US = 1_000_000
"""Times are whole microseconds, so that no rounding moves an event into another round."""
MAX_S = 1e11
"""Larger times count from 1970 in a smaller unit."""
_GROUPED = re.compile(r"[-+]?[1-9]\d{0,2},\d{3}")
_SPACE_IN_NUMBER = re.compile(r"(?<=\d)[\xa0\u202f](?=\d{3})")
_WHOLE = re.compile(r"\d+[.,]0+|\d\.\d+e\+\d\d")
_TIME = re.compile(r"[-+\N{MINUS SIGN}]?[\d.,]+([eE][-+]?\d+)?|\d+[-/.:]\d+[-/.:]\d+.*")
_NO_NAMES = ("", "nan", "na", "n/a", "null", "none")


def read_number(cell: str, *, separator: str) -> float:
    """Return a finite number; a comma is a decimal comma, unless it may separate thousands."""
    text = _SPACE_IN_NUMBER.sub("", cell.replace("\N{MINUS SIGN}", "-"))
    if separator != ";" and _GROUPED.fullmatch(text):
        raise ValueError("a number with a decimal point, and no comma between thousands")
    value = number(text.replace(",", "."))
    if value is None or not isfinite(value):
        raise ValueError("a number")
    return value


def is_time(cell: str) -> bool:
    """Say whether a cell is meant as a time: a number, or a date in digits."""
    return _TIME.fullmatch(cell) is not None


def read_seconds_us(cell: str, *, separator: str) -> int:
    """Return a number of seconds in microseconds."""
    try:
        seconds = read_number(cell, separator=separator)
    except ValueError as error:
        if _GROUPED.fullmatch(cell):
            raise
        raise ValueError(
            "seconds like 28820.5 in all lines, or dates like 2018-01-11T16:32:22 in all"
        ) from error
    if abs(seconds) >= MAX_S:
        power = 1 + sum(abs(seconds) >= MAX_S * factor for factor in (1e3, 1e6))
        unit = ("milliseconds", "microseconds", "nanoseconds")[power - 1]
        raise ValueError(f"seconds; if these are {unit} since 1970, divide them by {1000**power}")
    return round(seconds * SECOND_US)


def read_name(cell: str) -> str:
    """Return the name of a device; numpy and spreadsheets write 7 as 7.000e+00 or 7.0."""
    if cell.lower() in _NO_NAMES or cell.startswith("#"):
        raise ValueError("the name or number of a device")
    if _WHOLE.fullmatch(cell) and (value := float(cell.replace(",", "."))).is_integer():
        return str(int(value))
    return cell


def in_order(name: str) -> tuple[list[tuple[str, int, str]], str]:
    """Return a key that sorts numbers within names by their values: node2 before node10."""
    parts = re.findall(r"(?=.)([^0-9]*)0*([0-9]*)", name)
    return [(text, len(digits), digits) for text, digits in parts], name
