"""Dates: all cells of a column together decide on the order of day and month."""

import re
from collections.abc import Sequence

import numpy as np
import numpy.typing as npt
import pandas as pd

from protocol.data.spelling import shown
from protocol.errors import BadInput

ISO = "ISO8601"
_DATE = re.compile(
    r"(?P<day>\d{4}[-/.]\d\d?[-/.]\d\d?|\d\d?(?P<mark>[-/.])\d\d?(?P=mark)(?P<year>\d{4}|\d\d)|\d{4}-[01]\d"
    r"|(?P<named>(?:[a-z]{3,9},? )?(?:\d\d?\w{0,2}\.?[ -]?MONTH|MONTH \d\d?\w{0,2}\b),?[ -]?(?:\d{4}|\d\d)))"
    r"(?:(?:T|,? +)(?P<clock>\d\d?:\d\d.{0,30}))?".replace(
        "MONTH", r"(?:jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)[a-z]{0,6}\.?"
    ),
    re.IGNORECASE,
)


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
    """Return the days since 1970 of each text, NaN if it is no date, and the format if the order needed one.

    given: the format to try first. Raises AmbiguousDate if both orders fit.
    """
    try:
        fits = bool(given) and not np.isnan(_days(texts[:100], given)).all()
    except (ValueError, re.error) as error:
        raise BadInput(f'data.date_format = {given}: {error}; write it like "%d/%m/%Y"') from error
    days = _days(texts, given) if fits else np.full(len(texts), np.nan)
    if not any(map(is_date, texts[:100])):
        return days, given
    unread = map(int, np.flatnonzero(np.isnan(days)))
    dates = {k: date for k in unread if (date := _DATE.fullmatch(texts[k]))}
    clear = [k for k, date in dates.items() if not date["mark"]]
    days[clear] = _days_of([dates[k] for k in clear], day_first=False)
    unclear = [k for k, date in dates.items() if date["mark"]]
    if not unclear:
        return days, given if fits else ""
    first = dates[unclear[0]]
    year = "%Y" if len(first["year"]) == 4 else "%y"
    formats = [first["mark"].join([*order, year]) for order in (("%m", "%d"), ("%d", "%m"))]
    orders = [_days_of([dates[k] for k in unclear], day_first=one) for one in (False, True)]
    misfits = [np.isnan(order).sum() for order in orders]
    day_first = bool(misfits[1] <= misfits[0])
    if given.startswith(("%d", "%m")) and (fits or misfits[0] == misfits[1]):
        day_first = given.startswith("%d")
    elif (
        misfits[0] == misfits[1] and first["mark"] != "." and (differ := abs(orders[0] - orders[1]) > 0).any()
    ):
        k = unclear[int(differ.argmax())]
        raise AmbiguousDate(k, texts[k], formats[::-1])
    days[unclear] = orders[day_first]
    return days, formats[day_first]


def _days_of(dates: Sequence[re.Match[str]], *, day_first: bool) -> npt.NDArray[np.float64]:
    """Read days and clocks apart: few of either differ, and pandas must not guess the order."""
    written = {date["day"]: date for date in dates}
    days = dict(zip(written, _days([_iso(one, day_first) for one in written.values()], ISO), strict=True))
    named = [day for day, date in written.items() if date["named"]]
    days.update(zip(named, _days(named, "mixed"), strict=True))
    clocks = list({date["clock"] for date in dates} - {None})
    times = dict(zip(clocks, _days([f"1970-01-01 {clock}" for clock in clocks], "mixed"), strict=True))
    return np.array([days[date["day"]] + times.get(date["clock"], 0) for date in dates], np.float64)


def _iso(date: re.Match[str], day_first: bool) -> str:
    if not date["mark"]:
        return date["day"]
    a, b, year = date["day"].split(date["mark"])
    century = "" if len(year) == 4 else "19" if year >= "69" else "20"  # as strptime
    return f"{century}{year}-{b}-{a}" if day_first else f"{century}{year}-{a}-{b}"


def _days(texts: Sequence[str], form: str) -> npt.NDArray[np.float64]:
    times = pd.to_datetime(list(texts), format=form, errors="coerce", utc=True).tz_localize(None).to_numpy()
    return np.asarray((times - np.datetime64("1970-01-01")) / np.timedelta64(1, "D"), np.float64)
