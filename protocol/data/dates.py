"""Dates in tables and traces: all cells of a column together decide on the order of day and month.

Only the standard library parses them, since the rules of pandas and dateutil depend on their versions and on
today's date.
"""

import re
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta, timezone, tzinfo
from functools import cache
from typing import NamedTuple
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import numpy as np
import numpy.typing as npt

from protocol.data.spelling import shown
from protocol.errors import BadInput

_SECOND_NS = 10**9
_DAY_NS = 86_400 * _SECOND_NS
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_NUM_SAMPLED = 100
_MONTHS = "january february march april may june july august september october november december"
_WEEKDAYS = "monday tuesday wednesday thursday friday saturday sunday"
_ZONES_BY_OFFSET_H = {
    -10: "HST",
    -9: "AKST",
    -8: "PST AKDT",
    -7: "MST PDT",
    -6: "MDT",
    -5: "EST CDT",
    -4: "EDT",
    0: "Z UT UTC GMT WET",
    1: "CET MEZ WEST BST",
    2: "CEST MESZ EET",
    3: "EEST MSK",
    8: "HKT SGT AWST",
    9: "JST KST",
    10: "AEST",
    11: "AEDT",
    12: "NZST",
    13: "NZDT",
}
"""CST and IST are missing, since each stands for several zones in wide use."""
_OFFSETS_H = {name: hours for hours, names in _ZONES_BY_OFFSET_H.items() for name in names.split()}
_DATE = re.compile(
    r"(?P<day>\d{4}[-/.]\d\d?[-/.]\d\d?|\d\d?(?P<mark>[-/.])\d\d?(?P=mark)(?P<year>\d{4}|\d\d)|\d{4}-[01]\d"
    r"|(?P<named>(?:[a-z]{3,9},? )?(?:\d\d?\w{0,2}\.?[ -]?MONTH|MONTH \d\d?\w{0,2}\b),?[ -]?(?:\d{4}|\d\d)))"
    r"(?:(?:T|,? +)(?P<clock>\d\d?:\d\d.{0,30}))?".replace(
        "MONTH", r"(?:jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)[a-z]{0,6}\.?"
    ),
    re.IGNORECASE,
)
_CLOCK = re.compile(
    r"(?P<h>\d\d?):(?P<min>[0-5]\d)(?::(?P<s>[0-5]?\d)(?:[.,](?P<fraction>\d+))?)?"
    r"\s*(?:(?P<half>[ap])\.?(?:m\.?)?(?![a-z]))?\s*(?P<zone>[a-z]{1,5})?"
    r"\s*(?:(?P<sign>[-+])(?P<zone_h>[01]?\d|2[0-3])(?::?(?P<zone_min>[0-5]\d))?(?: \(?[a-z]+\)?)?)?",
    re.IGNORECASE,
)


class Moment(NamedTuple):
    """A time as the sum of whole days since 1970 and nanoseconds, in UTC."""

    days: int
    ns: int

    @property
    def us(self) -> int:
        """Microseconds since 1970."""
        return (self.days * _DAY_NS + self.ns) // 1000


class AmbiguousDate(ValueError):
    """A date that may begin with the day or with the month."""

    def __init__(self, index: int, text: str, formats: Sequence[str]) -> None:
        """Take the index of the text in its column, and the formats with the day and the month first."""
        super().__init__(f"{shown(text)} may begin with the day or the month")
        self.index, self.formats = index, formats


def is_date(text: str) -> bool:
    """Return whether a text has the form of a date."""
    return bool(_DATE.fullmatch(text))


def read_dates(texts: Sequence[str], given: str) -> tuple[npt.NDArray[np.float64], str]:
    """Return the result of `read_moments` for a table, as days since 1970; NaN if a text is no date."""
    moments, form = read_moments(texts, given, setting="data.date_format")
    return np.array([one.days + one.ns / _DAY_NS if one else np.nan for one in moments], np.float64), form


def read_moments(texts: Sequence[str], given: str, *, setting: str) -> tuple[list[Moment | None], str]:
    """Return the time of each text, None if it is no date, and the format if the order needed one.

    given: the format of `strptime` to try first, which is the value of this setting. Raises BadInput if it is
    no format, and AmbiguousDate if both orders of day and month fit.
    """
    _check_format(given, setting)
    fits = bool(given) and any(_formatted(text, given) for text in texts[:_NUM_SAMPLED])
    moments = [_formatted(text, given) if fits else None for text in texts]
    if not any(map(is_date, texts[:_NUM_SAMPLED])):
        return moments, given
    dates = {k: found for k, text in enumerate(texts) if not moments[k] and (found := _DATE.fullmatch(text))}
    clear = {k: found for k, found in dates.items() if not found["mark"]}
    unclear = {k: found for k, found in dates.items() if found["mark"]}
    read, form = _moments(clear, day_first=False), given if fits else ""
    if unclear:
        in_order, form = _in_one_order(unclear, given, fits=fits)
        read |= in_order
    return [read.get(k, moment) for k, moment in enumerate(moments)], form


def _in_one_order(
    dates: dict[int, re.Match[str]], given: str, *, fits: bool
) -> tuple[dict[int, Moment], str]:
    """Read dates that end with the year in the order that fits most of them; also return its format."""
    first = next(iter(dates.values()))
    year = "%Y" if len(first["year"]) == 4 else "%y"
    formats = [first["mark"].join([*order, year]) for order in (("%m", "%d"), ("%d", "%m"))]
    orders = [_moments(dates, day_first=one) for one in (False, True)]
    is_tie, day_first = len(orders[0]) == len(orders[1]), len(orders[1]) >= len(orders[0])
    if given.startswith(("%d", "%m", "mixed")) and (fits or is_tie):
        day_first = given.startswith("%d")
    elif is_tie and first["mark"] != ".":
        for k, moment in orders[0].items():
            if orders[1].get(k, moment) != moment:
                raise AmbiguousDate(k, dates[k].string, formats[::-1])
    return orders[day_first], formats[day_first]


def _moments(dates: dict[int, re.Match[str]], *, day_first: bool) -> dict[int, Moment]:
    """Return the valid dates. Days and clocks are read apart, since few of either differ."""
    written = {found["day"]: found for found in dates.values()}
    days, clock_ns = {text: _day(found, day_first) for text, found in written.items()}, cache(_clock_ns)
    both = ((k, days[found["day"]], clock_ns(found["clock"] or "0:00")) for k, found in dates.items())
    return {k: Moment(day, ns) for k, day, ns in both if day is not None and ns is not None}


def _day(found: re.Match[str], day_first: bool) -> int | None:
    """Return the days since 1970; None if there is no such day."""
    numbers = re.findall(r"\d+", found["day"])
    try:
        if found["named"]:
            day, year = numbers
            if len(year) == 2 and int(day) > 31:  # as in 99-Jan-31
                day, year = year, day
            month = _month(found["named"])
        elif found["mark"]:
            day, year, month = numbers[not day_first], numbers[2], int(numbers[day_first])
        else:
            year, month, day = numbers[0], int(numbers[1]), [*numbers, "1"][2]
        century = 0 if len(year) == 4 else 1900 if int(year) >= 69 else 2000  # as in POSIX's strptime
        return (date(century + int(year), month, int(day)) - _EPOCH.date()).days
    except ValueError:
        return None


def _month(text: str) -> int:
    """Return the month that a date names; raises ValueError for any other word but a weekday."""
    words = re.findall(r"[a-z]+", re.sub(r"(?<=\d)(?:st|nd|rd|th)", "", text.lower()))
    *weekday, month = (word for word in words if word not in ("on", "at"))
    if not all(any(name.startswith(word) for name in _WEEKDAYS.split()) for word in weekday):
        raise ValueError(text)
    return [name.startswith(month) for name in _MONTHS.split()].index(True) + 1


def _clock_ns(text: str) -> int | None:
    """Return the nanoseconds since midnight in UTC; None if the text is no time of day."""
    if not (clock := _CLOCK.fullmatch(text.strip())):
        return None
    hours, half, offset_h = int(clock["h"]), clock["half"], _OFFSETS_H.get((clock["zone"] or "Z").upper())
    if hours > 23 or offset_h is None or (clock["sign"] and offset_h):
        return None
    if half and hours <= 12:
        hours = hours % 12 + 12 * (half.lower() == "p")
    elif half and half.lower() == "a":
        return None
    offset_min = 60 * offset_h
    if clock["sign"]:  # UTC+2 is two hours ahead of UTC, as in ISO 8601
        offset_min = int(f"{clock['sign']}1") * (60 * int(clock["zone_h"]) + int(clock["zone_min"] or 0))
    seconds = 60 * (60 * hours + int(clock["min"]) - offset_min) + int(clock["s"] or 0)
    return seconds * _SECOND_NS + int((clock["fraction"] or "")[:9].ljust(9, "0"))


def _check_format(given: str, setting: str) -> None:
    try:
        datetime.strptime("", given.replace("%Z", ""))
    except (ValueError, re.error) as error:
        if not str(error).startswith("time data"):  # which says that the format is one
            raise BadInput(f'{setting} = {given}: {error}; write it like "%d/%m/%Y"') from error


def _formatted(text: str, form: str) -> Moment | None:
    """Return the time of a text in this format; pandas's `ISO8601` is one, too."""
    zone: tzinfo = UTC
    if "%Z" in form:  # strptime knows only the zone of this host
        zones = ((word, _zone(word)) for word in re.findall(r"[A-Za-z][\w/]*", text))
        word, zone = next(((word, one) for word, one in zones if one), ("UTC", UTC))
        form = form.replace("%Z", word)
    if "%f" in form:  # strptime reads no more than microseconds
        text = re.sub(r"(?<=[.,]\d{6})\d{1,3}(?!\d)", "", text)
    try:
        time = datetime.fromisoformat(text) if form == "ISO8601" else datetime.strptime(text, form)
    except ValueError:
        return None
    return Moment(0, (time.replace(tzinfo=time.tzinfo or zone) - _EPOCH) // timedelta(microseconds=1) * 1000)


def _zone(name: str) -> tzinfo | None:
    if name.upper() in _OFFSETS_H:
        return timezone(timedelta(hours=_OFFSETS_H[name.upper()]))
    with suppress(ZoneInfoNotFoundError, ValueError, OSError):
        return ZoneInfo(name) if "/" in name else None
    return None
