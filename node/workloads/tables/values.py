"""The values of a column: what is counted of them, and how they become features."""

import json
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import cast
from zlib import crc32

import numpy as np
import numpy.typing as npt

from node.host.array_cache import Array, Arrays, as_array
from protocol.data.columns import Column, ColumnCounts, ColumnKind
from protocol.data.identifiers import IDENTIFIER
from protocol.data.precision import Moments, needs_float64, pooled
from protocol.data.spelling import listed, name_key, shown
from protocol.host.memory import require_free_memory
from protocol.host.progress import report_progress

MAX_GUESSED_CATEGORIES = 1000
MAX_CATEGORY_CHARACTERS = 100
FEW_CATEGORIES = 100
"""Above this number, categories need ten cells on average to be told from identifiers."""
FEW_SINGLE_TEXTS = 20
FEW_WORDS = 3
GROUP_ARRAYS = ("group", "groups")
"""In an npz file these names mean what `data.group` does. In a table they often mean a category."""
_BLOCK_ROWS = 8192
_UNUSED = "unused"
_COMPACT_DATE = re.compile(r"(19|20)\d\d[01]\d[0-3]\dT\d{4}(\d\d([.,]\d+)?)?(Z|[-+]\d\d(\d\d)?)?")


@dataclass(frozen=True, eq=False)
class Values:
    """A column that has been read."""

    name: str
    kind: ColumnKind
    array: npt.NDArray[np.floating]
    """For each row a number, the days since 1970, or the index of a text; NaN if missing."""
    packed_texts: Array = field(default_factory=lambda: as_array(b"[]"))
    """JSON, which only the process that counts or encodes has to unpack."""
    date_format: str = ""
    is_declared: bool = False
    """Whether `data.categories` names the column."""
    unit: str = ""

    def texts(self) -> list[str]:
        """Return the different texts of a column of categories."""
        return list(json.loads(self.packed_texts.tobytes()))

    def comparable(self) -> npt.NDArray[np.float64]:
        """Return numbers that are equal for equal cells, also across files: a hash stands for each text."""
        if self.kind != "categories" or not (texts := self.texts()):
            return self.array.astype(np.float64)
        hashes = np.array([*(crc32(name_key(text).encode(errors="replace")) for text in texts), np.nan])
        return np.asarray(hashes[np.nan_to_num(self.array, nan=-1).astype(np.int64)])

    def as_unused(self) -> Arrays:
        """Return the form in which the cache keeps a column that gives no features; its key names a file."""
        return {f"{_UNUSED}-{self.kind}-{self.name.encode().hex()}": self.comparable()}

    def count(self, rows: npt.NDArray[np.int64]) -> ColumnCounts:
        """Return the counts and sums of some rows."""
        report_progress()
        x = self.array[rows]
        x = x[~np.isnan(x)].astype(np.float64)
        counts = ColumnCounts(
            name=self.name, kind=self.kind, num_filled=len(x), num_missing=len(rows) - len(x), unit=self.unit
        )
        if not len(x):
            return counts
        if self.kind == "categories":
            return counts.model_copy(update={"categories": self._categories(np.bincount(x.astype(np.int64)))})
        exact, x = x, _rounded(x) if self.kind == "numbers" else x
        # cumsum adds row by row, as numpy does for the mean and deviation of a matrix; sum rounds otherwise.
        total = float(x.cumsum()[-1])
        squares = float(np.square(x - total / len(x)).cumsum()[-1])
        has_clock = self.kind == "dates" and bool((x % 1).any())
        sums = {"total": total, "squares": squares, "has_clock": has_clock, "date_format": self.date_format}
        sums["is_binary"] = bool(((x == 0) | (x == 1)).all())
        return counts.model_copy(update={**sums, "unrounded": _unrounded(exact, x)})

    def _categories(self, cells: npt.NDArray[np.int64]) -> tuple[tuple[str, int], ...]:
        """Return the texts that may leave the device; cells: how many have each text."""
        limit = min(MAX_GUESSED_CATEGORIES, max(FEW_CATEGORIES, cells.sum() / 10))
        if not self.is_declared and (np.count_nonzero(cells) > limit or IDENTIFIER.search(self.name)):
            return ()
        found = sorted((text, int(n)) for text, n in zip(self.texts(), cells, strict=False) if n)
        if self.is_declared:
            return tuple(found)
        least = 2 if np.count_nonzero(cells == 1) > min(FEW_SINGLE_TEXTS, cells.sum() / 2) else 1
        short = ((text, n) for text, n in found if n >= least and len(text) <= MAX_CATEGORY_CHARACTERS)
        return tuple((text, n) for text, n in short if n > 1 or len(text.split()) <= FEW_WORDS)


def unused_values(arrays: Arrays) -> tuple[Values, ...]:
    """Return the columns that `Values.as_unused` has put among some arrays."""
    found = [(key.split("-"), array) for key, array in arrays.items() if key.startswith(_UNUSED)]
    return tuple(
        Values(bytes.fromhex(name).decode(), cast(ColumnKind, kind), np.asarray(array, np.float64))
        for (_, kind, name), array in found
    )


def has_compact_dates(values: Values) -> bool:
    """Return whether a column was read as texts, although they are times such as 20240131T120000."""
    if values.kind != "categories" or values.is_declared or b"T" not in values.packed_texts[:12].tobytes():
        return False
    return all(map(_COMPACT_DATE.fullmatch, values.texts()))


def moments_of(x: npt.NDArray[np.float64]) -> Moments:
    """Return the moments of some numbers; sums of their distances from the first lose no digits."""
    distances = x - x[0]
    shift = distances.mean()
    return Moments(mean=x[0] + shift, squares=np.square(distances - shift).sum())


def _rounded(x: npt.NDArray[np.float64]) -> npt.NDArray[np.float64]:
    return x.astype(np.float32).astype(np.float64)


def _unrounded(x: npt.NDArray[np.float64], rounded: npt.NDArray[np.float64]) -> Moments | None:
    """Return the moments of numbers if rounding may blur them, which the rows of all sites decide."""
    if np.array_equal(x, rounded):
        return None
    moments = moments_of(x)
    return moments if needs_float64(*pooled([(len(x), moments)])) else None


def encode(
    pairs: Sequence[tuple[Column, Values]], source: str, *, match_case: bool
) -> tuple[npt.NDArray[np.float32], list[str]]:
    """Return the features of all rows, and warnings of unknown categories; raises BadInput."""
    num_rows, widths = len(pairs[0][1].array), [column.num_features for column, _ in pairs]
    widest = pairs[int(np.argmax(widths))][0]
    remedy = "use fewer rows or columns"
    if widest.categories:
        remedy = (
            f"column {shown(widest.name)} has {widest.num_features:,}: merge some, or name it in data.ignore"
        )
    require_free_memory(
        4 * num_rows * sum(widths), f"{source}: {sum(widths):,} features of {num_rows:,} rows", remedy
    )
    features = np.zeros((num_rows, sum(widths)), np.float32)
    warnings, scaled = [], []
    for (column, values), out in zip(pairs, np.split(features, np.cumsum(widths)[:-1], axis=1), strict=True):
        if column.kind != "categories":
            scaled.append((column, values.array, out))
        elif unknown := _one_hot(column, values, out, match_case=match_case):
            warnings.append(
                f"column {shown(column.name)}: unseen in training, taken as missing: {listed(unknown, 5)}"
            )
    for start in range(0, num_rows, _BLOCK_ROWS):  # a block stays in the processor's cache
        block = slice(start, start + _BLOCK_ROWS)
        for column, array, out in scaled:
            report_progress()
            _scale(column, array[block].astype(np.float64), out[block])
    return features, warnings


def _scale(column: Column, x: npt.NDArray[np.float64], out: npt.NDArray[np.float32]) -> None:
    if column.kind == "numbers" and not column.is_float64:
        x = _rounded(x)
    if column.has_trend:
        trend = x.clip(*column.limits) if column.limits else x
        if column.limits and column.log_unit:
            trend = np.log1p((trend - column.limits[0]) / column.log_unit)
        out[:, 0] = (np.where(np.isnan(x), column.fill, trend) - column.mean) / column.deviation
    cycles = out[:, int(column.has_trend) :]
    for k, period in enumerate(column.periods_days):
        angle = 2 * np.pi * (x % period) / period
        cycles[:, 2 * k] = np.nan_to_num(np.sin(angle))
        cycles[:, 2 * k + 1] = np.nan_to_num(np.cos(angle))


def _one_hot(column: Column, values: Values, out: npt.NDArray[np.float32], *, match_case: bool) -> list[str]:
    """Set the feature of each row's category; return the texts that have none."""
    known = {name_key(text, match_case=match_case): k for k, text in enumerate(column.categories)}
    # pandas and spreadsheets turn the postal code 01067 into 1067.
    known = {key.lstrip("0") or "0": k for key, k in known.items() if key.isdigit()} | known
    texts = values.texts()
    places = np.array([known.get(name_key(text, match_case=match_case), -1) for text in texts], np.int64)
    rows = np.flatnonzero(~np.isnan(values.array))
    of_rows = places[values.array[rows].astype(np.int64)]
    out[rows[of_rows >= 0], of_rows[of_rows >= 0]] = 1
    return [text for text, place in zip(texts, places, strict=True) if place < 0]
