"""Dates, as tables and traces read them."""

from datetime import UTC, datetime, timedelta

import numpy as np
import pytest

from protocol.data.dates import read_dates, read_moments

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def in_utc(texts, given=""):
    moments, _ = read_moments(texts, given, setting="format")
    return [one and (EPOCH + timedelta(microseconds=one.us)).replace(tzinfo=None) for one in moments]


@pytest.mark.parametrize(
    ("text", "given", "wanted"),
    [
        ("2024-01-31 12:00 UTC+2", "", "2024-01-31 10:00"),
        ("Wed Jan 31 2024 12:00:00 GMT+0200 (EET)", "", "2024-01-31 10:00"),
        ("31/01/2024 12:00 GMT-3:30", "", "2024-01-31 15:30"),
        ("2024-01-31 12:00 CET", "", "2024-01-31 11:00"),
        ("1/31/24 9:00 PM EST", "", "2024-02-01 02:00"),
        ("1/31/24 12:30 a.m.", "", "2024-01-31 00:30"),
        ("31 Jan 70", "", "1970-01-31"),
        ("31/01/70", "", "1970-01-31"),
        ("January 5th, 68", "", "2068-01-05"),
        ("9999-12-31", "", "9999-12-31"),
        ("12h 31 01 2024 CET", "%Hh %d %m %Y %Z", "2024-01-31 11:00"),
        ("2024-07-01 12:00 Europe/Berlin", "%Y-%m-%d %H:%M %Z", "2024-07-01 10:00"),
        ("2024-01-31 12:00 IST", "", None),
        ("2024-01-31 13:00 AM", "", None),
        ("2023-02-29", "", None),
        ("Lot 31 Jan 2024", "", None),
    ],
)
def test_zones_centuries_and_limits(text, given, wanted):
    assert in_utc([text], given) == [wanted and datetime.fromisoformat(wanted)]


@pytest.mark.parametrize(
    "form", ["%Y-%m-%dT%H:%M:%S.%f", "%d/%m/%y %H:%M:%S,%f", "%a, %B %d, %Y %I:%M:%S.%f %p"]
)
def test_what_strftime_writes_is_read_back(form):
    seconds = np.random.default_rng(0).uniform(0, 3e9, 200).tolist()
    times = [EPOCH.replace(tzinfo=None) + timedelta(seconds=one) for one in seconds]
    texts = [time.strftime(form) for time in times]
    assert in_utc(texts) == in_utc(texts, form) == times
    assert read_dates(texts, "")[0] * 86_400 == pytest.approx(seconds, abs=1e-5)
