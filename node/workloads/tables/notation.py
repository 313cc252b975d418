"""How people write numbers, and that a cell is missing."""

import re
from collections.abc import Iterable
from math import nan

MISSING = frozenset(
    {"", "?", "NA", "N/A", "n/a", "N.A.", "n.a.", "NaN", "nan", "NAN", "NaT", "<NA>", "NULL", "null", "\\N"}
    | {"#N/A", "#NV", "#DIV/0!", "#VALUE!", "#REF!", "#NUM!", "#NAME?", "#NULL!"}
)
NO_NUMBER = frozenset(
    {word.lower() for word in MISSING}
    | {"none", "missing", "-", "--", ".", "..", "\N{EN DASH}", "\N{EM DASH}", "-nan"}
)
"""Words for a missing cell among numbers or dates, in lower case; among texts, some are categories."""
UNIT = re.compile(
    r"[$€£¥₹%]|\b(?:USD|EUR|GBP|CHF)\b|(?<=\d\s)[gmslhVW]$"
    r"|(?<=[\d\s])(?:[kmµ]g|[kcmµn]m|m[lLsVAW²]|km/h|m/s|mph|lbs?|ft|min|°[CF]?|[kMG]?Hz|dBm?|kWh?|[hk]Pa)$"
)

_PLAIN = str.maketrans("\N{MINUS SIGN}\N{EN DASH}\u00a0\u202f\u2009\u2019'", "--     ")
_NUMBER = {
    mark: re.compile(
        rf"[+-]?(?:(?:\d+|[1-9]\d{{0,2}}(?:[{other} ]\d{{3}})+|[1-9]\d?(?:[{other}]\d\d)+[{other}]\d{{3}})"
        rf"(?:[{mark}]\d*)?|[{mark}]\d+)(?:[eE][+-]?\d+)?|[+-]?(?ai:inf|infinity)"
    )
    for mark, other in (".,", ",.")
}
_CLOCK = re.compile(r"(\d{1,3}):([0-5]\d)(?::([0-5]\d(?:\.\d+)?))? ?([ap]m)?", re.IGNORECASE)
_DURATION = re.compile(r"(?:(-?\d+) days?,? \+?|(-))?(\d+):([0-5]\d):([0-5]\d(?:\.\d+)?)")
"""As Python, pandas and spreadsheets write them: `1 day, 0:27:00`, `-1 days +23:30:00`, `-1200:30:00`."""
_MAX_CHARACTERS = 400


def number(text: str, decimal: str) -> float:
    """Return the number that a text has with this decimal mark, else NaN; 12% is 0.12, and 6:30 is 6.5."""
    if len(text) > _MAX_CHARACTERS:
        return nan
    plain = UNIT.sub("", text, count=1).translate(_PLAIN).strip()
    if plain.startswith("(") and plain.endswith(")"):  # as accountants write
        plain = f"-{plain[1:-1].strip()}"
    elif plain.endswith("-") and decimal in plain:
        plain = f"-{plain[:-1]}"
    if _NUMBER[decimal].fullmatch(plain):
        value = float(plain.replace(" ", "").replace("," if decimal == "." else ".", "").replace(",", "."))
        return value / 100 if "%" in text else value
    if clock := _CLOCK.fullmatch(plain):
        hours = int(clock[1]) % 12 + 12 * (clock[4].lower() == "pm") if clock[4] else int(clock[1])
        return hours + int(clock[2]) / 60 + float(clock[3] or 0) / 3600
    if duration := _DURATION.fullmatch(plain):
        days, minus, *parts = duration.groups()
        span = float(parts[0]) + int(parts[1]) / 60 + float(parts[2]) / 3600
        return 24 * float(days or 0) + (-span if minus else span)
    return nan


def decimal_marks(text: str) -> str:
    """Return the decimal marks with which a text is a number."""
    return "".join(mark for mark in ".," if number(text, mark) is not nan)


def evident_decimal(texts: Iterable[str]) -> str:
    """Return the decimal mark that some texts need and none contradicts; else nothing."""
    marks = {decimal_marks(text) for text in texts} & {".", ","}
    return marks.pop() if len(marks) == 1 else ""


def is_code(texts: Iterable[str]) -> bool:
    """Return whether NA stands among regions or countries, where it is North America or Namibia."""
    return not {"EU", "EMEA", "APAC", "LATAM", "US", "GB", "ZA"}.isdisjoint(texts)
