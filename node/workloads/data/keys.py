"""Finds the column that identifies the persons or machines of a table, and the one that makes it a log."""
# See docs/decisions/data.md#test-rows

from collections.abc import Iterator
from typing import NamedTuple

import numpy as np

from node.workloads.data.reader import Array, RawSamples
from node.workloads.data.resemblance import Labels, is_clearly_smaller
from node.workloads.tables.values import GROUP_ARRAYS, Values
from protocol.data.key_names import Identifies, holds_categories, identifies, names_life_event, names_time

MIN_VALUES = {Identifies.PERSONS: 2, Identifies.MACHINES: 2, Identifies.SOMETHING: 10}
"""With fewer different values, a column is a constant or a category."""
MIN_REPEATED = 0.05
"""The fraction of rows that must repeat the identifier of an earlier one."""
MAX_SENSORS = 30
"""With more different numbers, a column `sensor` holds readings, and `bearing` holds degrees."""
MIN_TIMES = 20
LIFETIME_DAYS = 15 * 365
"""Whole days that spread over more are usually dates of birth."""
UNIX_1980_S = 315_532_800


class Identifier(NamedTuple):
    """A column in which identifiers repeat."""

    values: Values
    kind: Identifies


def find_identifiers(raw: RawSamples) -> list[Identifier]:
    """Return the identifiers that repeat: persons first, and within a kind those with the largest groups."""
    ranked = sorted(_identifiers(raw), key=lambda pair: (-pair[0].kind, pair[1]))
    return [identifier for identifier, _ in ranked]


def _identifiers(raw: RawSamples) -> Iterator[tuple[Identifier, int]]:
    for values in (*raw.columns, *raw.unused):
        kind = identifies(values.name)
        if values.name.casefold() in GROUP_ARRAYS and values in raw.unused:
            kind = Identifies.PERSONS
        if not kind or values.kind == "dates":
            continue
        x = values.array[~np.isnan(values.array)]
        distinct = np.unique(x)
        is_property = (distinct % 1).any() or (values not in raw.unused and _is_property(values, distinct))
        repeats = MIN_VALUES[kind] <= len(distinct) <= (1 - MIN_REPEATED) * len(x)
        if repeats and not is_property:
            yield Identifier(values, kind), len(distinct)


def _is_property(values: Values, distinct: Array) -> bool:
    """Return whether a column of features holds categories, a flag or readings, in spite of its name."""
    if values.kind == "categories":
        return holds_categories(values.name, values.texts())
    is_reading = values.name.casefold() in ("sensor", "bearing") and len(distinct) > MAX_SENSORS
    return is_reading or distinct.tolist() == [0, 1]


def find_time(raw: RawSamples, labels: Labels) -> Values | None:
    """Return the column with the time at which the rows were recorded; None unless they are a log."""
    columns = sorted((*raw.columns, *raw.unused), key=lambda one: (not names_time(one.name), one.kind))
    return next((one for one in columns if _is_time_of_log(one, labels)), None)


def _is_time_of_log(values: Values, labels: Labels) -> bool:
    is_date = values.kind == "dates"
    is_named = names_time(values.name) if values.kind != "categories" else False
    if not (is_date or is_named) or names_life_event(values.name):
        return False
    rows = np.flatnonzero(~np.isnan(values.array))
    x = values.array[rows].astype(np.float64)
    times, sizes = np.unique(x, return_counts=True)
    if len(times) < MIN_TIMES or len(x) < 0.9 * len(values.array):
        return False
    is_regular = _is_mostly_constant(np.diff(times)) and _is_mostly_constant(sizes)
    if not is_date and times[0] < UNIX_1980_S and not _are_compact_days(times):
        # Small numbers may be durations, times of day, or the ages of machines. All of these repeat.
        return is_regular and sizes.max() == 1
    is_lifelong = is_date and times[-1] - times[0] > LIFETIME_DAYS and len(np.unique(times % 1)) <= 3
    steps = np.diff(x)
    is_sorted = bool(min(np.mean(steps < 0), np.mean(steps > 0)) < 0.1 * np.mean(steps != 0))
    is_evident = (is_sorted and is_named) if is_lifelong else (is_sorted or is_named)
    return is_regular or is_evident or _labels_drift(rows[np.argsort(x, kind="stable")], labels)


def _is_mostly_constant(x: Array) -> bool:
    """Return whether most numbers are near their median, as the intervals of a clock are."""
    return bool(np.mean(np.abs(x / np.median(x) - 1) < 0.11) > 0.7)


def _are_compact_days(x: Array) -> bool:
    """Return whether all numbers have the form of 20240131."""
    month = x // 100 % 100
    return bool(((x > 19e6) & (x < 21e6) & (month >= 1) & (month <= 12) & (x % 100 <= 31)).all())


def _labels_drift(rows: Array, labels: Labels) -> bool:
    """Return whether neighbours in this order have closer labels than a smooth trend explains."""
    lag = max(2, len(rows) // 20)
    near = labels.differences(rows[:-lag], rows[1 : 1 - lag])
    return is_clearly_smaller(near, labels.differences(rows[:-lag], rows[lag:]), 0.5)
