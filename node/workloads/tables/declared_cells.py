"""Reads the cells of a table as a data dictionary declares them, and counts those that do not fit."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from node.workloads.tables.cells import CellFault, Cells
from node.workloads.tables.notation import UNIT
from node.workloads.tables.parsing import ColumnParser
from protocol.arrays import Bools, Floats
from protocol.data.columns import FEW_CELLS, Column
from protocol.data.declared_schema import feature_fields, is_time_of_log, label_fields, text_names
from protocol.data.dictionary import Declared, DeclaredData
from protocol.data.spelling import list_name, listed, match_names, name_key, shown, value_key
from protocol.errors import BadInput, PrivateInput
from protocol.experiment.sections.learning import Data
from protocol.experiment.site_policy.policy import RestrictedData, refusal
from protocol.host.progress import report_progress

FEW_ODD_CELLS = 5
MAX_ODD_FEATURES = 0.2
MAX_ODD_CLASSES = 0.02
"""Beyond these shares of a column's cells, and beyond a few, the site has another unit or other codes."""
MAX_TAILS = 0.02
SMALL_PART = 0.02
"""Numbers that all lie within this part of their range suggest a larger unit."""
MISFIT = "its table does not fit the data dictionary; the site's own output says where"
"""All that other hosts learn of a refusal."""


@dataclass(frozen=True)
class _Read:
    """A column in the form that the dictionary declares, with what was odd about it."""

    name: str
    cells: pa.Array
    finding: str = ""
    """How many cells do not fit, and why."""
    effect: str = ""
    is_misfit: bool = False
    num_in_tails: int = 0
    """The cells outside the range, if they are so few that they are no finding."""
    is_empty: bool = False


def for_training(cells: Cells, data: DeclaredData, *, numeric_labels: bool) -> tuple[Cells, Data]:
    """Return only the columns that a run uses, and the settings that read them; raises BadInput."""
    dictionary = data.dictionary
    if cells.other_arrays or cells.arrays:
        raise BadInput(f"{cells.source}: has arrays, and a data dictionary declares columns; use a CSV file")
    labels, features = label_fields(dictionary, data), feature_fields(dictionary, data)
    fields = [*features, *labels]
    _require_listed([field.name for field in fields], data)
    found = _find(cells, fields)
    read = [
        _read(cells, found[field.name], field, data, is_label=field in labels)
        for field in _with_open_times(fields, data)
    ]
    if misfits := [f"column {shown(one.name)}: {one.finding}" for one in read if one.is_misfit]:
        raise PrivateInput(
            f"{cells.source}: does not fit the data dictionary: {'; '.join(misfits[:20])}; convert the unit "
            "or the codes, or have the dictionary corrected (codes of missing cells go in its missingValues)",
            MISFIT,
        )
    taken = set(found.values())
    others = [name for name in cells.columns if name not in taken]
    named_by_settings = [data.group, data.test, data.time, *text_names(data)]
    roles = [others[k] for k in match_names(named_by_settings, others).values()]
    columns = {one.name: pa.chunked_array([one.cells]) for one in read}
    columns |= {name: cells.columns[name] for name in roles}
    if unread := [name for name in others if name not in roles]:
        cells.notes.append(f"not read, since the run does not use them: {listed(unread)}")
    cells.warnings.extend(_warnings(read))
    if empty := [one.name for one in read if one.is_empty]:
        cells.warnings.append(f"all cells are missing: {listed(empty)}")
    known = match_names(data.ignore, [*cells.columns, *(field.name for field in dictionary.fields)])
    named = [*features, *(one for one in labels if not (numeric_labels or one.are_integers))]
    changes = {
        "ignore": tuple(name for name in data.ignore if name not in known),  # the reader reports these
        "label": tuple(field.name for field in labels),
        "categories": tuple(field.name for field in named if field.categories),
    }
    return replace(cells, columns=columns, has_header=True), data.model_copy(update=changes)


def for_prediction(cells: Cells, data: DeclaredData, columns: Sequence[Column]) -> Cells:
    """Return the declared ones among some columns; raises BadInput."""
    declared = data.dictionary.fields
    places = match_names([column.name for column in columns], [field.name for field in declared])
    fields = [declared[place] for place in places.values()]
    found = _find(cells, fields)
    read = [_read(cells, found[field.name], field, data) for field in _with_open_times(fields, data)]
    cells.warnings.extend(_warnings(read))
    return replace(cells, columns={one.name: pa.chunked_array([one.cells]) for one in read})


def _with_open_times(fields: Sequence[Declared], data: DeclaredData) -> Iterator[Declared]:
    """Yield the declarations, those of a log's times without their range, since a log goes on beyond it."""
    times = list(map(data.dictionary.find, [data.time, *data.dictionary.with_role("time")]))
    for field in fields:
        is_open = any(is_time_of_log(field, time) for time in times)
        yield field.model_copy(update={"limits": None}) if is_open else field


def _require_listed(names: Sequence[str], data: Data) -> None:
    if isinstance(data, RestrictedData):
        needed = dict.fromkeys(map(list_name, names))
        if unlisted := [name for name in needed if not match_names([name], data.allowed_columns)]:
            raise refusal("columns", f"the model needs {listed(unlisted)}")


def _find(cells: Cells, fields: Sequence[Declared]) -> dict[str, str]:
    """Return the name that each declared column has in the table."""
    names = list(cells.columns)
    places = match_names([field.name for field in fields], names)
    if lacking := [field.name for field in fields if field.name not in places]:
        remedy = "rename or add it, with empty cells if necessary"
        if not places:
            remedy = "check data.header, data.columns and data.separator"
        problem = f"has no column {listed(lacking)}, which the data dictionary declares"
        raise BadInput(f"{cells.source}: {problem}; {remedy}")
    return {name: names[place] for name, place in places.items()}


def _warnings(read: Sequence[_Read]) -> Iterator[str]:
    yield from (f"column {shown(one.name)}: {one.finding}; {one.effect}" for one in read if one.finding)
    if tails := [f"{one.name} ({one.num_in_tails:,})" for one in read if one.num_in_tails]:
        yield f"a few values lie outside the dictionary's range, and count as its ends: {listed(tails)}"


def _read(cells: Cells, name: str, field: Declared, data: DeclaredData, *, is_label: bool = False) -> _Read:
    report_progress()
    changes = {"missing": (*data.missing, *field.missing), "decimal": field.decimal or data.decimal}
    parser = _Parser(
        cells.columns[name], data.model_copy(update=changes), decimal=cells.decimal, is_declared=False
    )
    try:
        if field.kind == "categories":
            return _categories(parser, field, is_label=is_label)
        return _quantities(parser, field, is_label=is_label)
    except CellFault as fault:
        place = f"{cells.source}: {cells.place(fault.row)}, column {shown(name)}"
        raise PrivateInput(f"{place}: {fault.cell} {fault.problem}; {fault.remedy}", MISFIT) from fault


def _categories(parser: "_Parser", field: Declared, *, is_label: bool) -> _Read:
    texts, is_odd = parser.declared_texts(field)
    num_odd, num_filled = int(is_odd.sum()), int(np.count_nonzero(is_odd | (texts != "")))
    cells = pa.array(texts, pa.string())
    if not num_odd:
        return _Read(field.name, cells, is_empty=not num_filled)
    is_many = num_odd > max(FEW_ODD_CELLS, (MAX_ODD_CLASSES if is_label else MAX_ODD_FEATURES) * num_filled)
    # With 1 and 2 in place of 0 and 1, the frequent code fits, and has the opposite meaning.
    is_shifted = len(field.categories) == 2 and len(set(texts) - {""}) < 2
    return _Read(
        field.name,
        cells,
        f"{num_odd:,} of {num_filled:,} cells have {parser.examples(is_odd)}, and the dictionary has "
        f"{listed(field.categories, 10)}",
        "their rows are left out" if is_label else "they count as missing",
        is_many or _are_most(num_odd, num_filled) or (is_shifted and (is_label or num_odd > FEW_ODD_CELLS)),
    )


def _quantities(parser: "_Parser", field: Declared, *, is_label: bool) -> _Read:
    """Read numbers or dates. Those outside the range stay, and the encoding moves them to its ends."""
    x, is_unread = parser.declared_days(field) if field.kind == "dates" else parser.declared_numbers(field)
    low, high = field.limits or (-np.inf, np.inf)
    if field.kind == "dates" and field.has_clock:
        high += 1  # a limit without a time of day includes its day
    slack = 1e-6 * max(abs(low), abs(high))  # of numbers that were stored as float32
    is_outside = (x < low - slack) | (x > high + slack)
    is_odd = is_unread | is_outside
    # Zero is the same in every unit.
    num_odd, num_telling = int(is_odd.sum()), int(np.count_nonzero(is_odd | (np.abs(x) > 0)))
    num_filled = int(np.count_nonzero(is_unread | ~np.isnan(x)))
    written = iso_day if field.kind == "dates" else "{:.12g}".format
    declared = f"{field.kind}{f' in {shown(field.unit)}' * bool(field.unit)}"
    if field.limits:
        declared += f" from {written(low)} to {written(field.limits[1])}"
    effects = ["what cannot be read counts as missing"] * bool(is_unread.any())
    effects += ["values outside the range count as its ends"] * bool(is_outside.any())
    if is_label:
        x = np.where((x < 2 * low - high) | (x > 2 * high - low), np.nan, x)
        effects = ["rows whose label is unreadable, or far outside the range, are left out"]
    cells = pa.array([_iso(day) for day in x], pa.string()) if field.kind == "dates" else pa.array(x)
    is_many = num_odd > max(FEW_ODD_CELLS, min(MAX_ODD_FEATURES * num_filled, num_telling / 2))
    are_tails = 0 < num_odd <= MAX_TAILS * num_filled and not (is_many or is_label or is_unread.any())
    if are_tails:
        return _Read(field.name, cells, *_doubt(parser, field, x), num_in_tails=num_odd)
    if num_odd:
        finding = (
            f"{num_odd:,} of {num_filled:,} cells have {parser.examples(is_odd)}, and the dictionary has "
            f"{declared}"
        )
        return _Read(
            field.name, cells, finding, "; ".join(effects), is_many or _are_most(num_odd, num_filled)
        )
    if field.limits and field.kind == "numbers" and num_telling >= FEW_CELLS:
        part = SMALL_PART**1.5 if field.is_skewed else SMALL_PART
        if (largest := np.nanmax(np.abs(x))) < part * (high - low):
            finding = (
                f"all {num_filled:,} cells are within {largest:g} of 0, and the dictionary has {declared}"
            )
            return _Read(field.name, cells, finding, "check their unit")
    return _Read(field.name, cells, *_doubt(parser, field, x), is_empty=not num_filled)


def _doubt(parser: "_Parser", field: Declared, x: Floats) -> tuple[str, str]:
    """Return a finding and its effect if numbers may not mean what they were read as; else empty texts."""
    if field.is_whole and (is_fraction := x % 1 > 0).any():
        return (
            f"{is_fraction.sum():,} cells have {parser.examples(is_fraction)}, which are no integers",
            "they count as fractions; if they have separators of thousands, declare its groupChar",
        )
    if field.kind == "numbers" and field.date_format and ":" not in field.date_format:
        return (
            f"the format {shown(field.date_format)} of its times is not used",
            "numbers count as hours; write the cells as 14:30",
        )
    return "", ""


def _are_most(num_odd: int, num_filled: int) -> bool:
    """Return whether odd cells are too many even for a tiny table."""
    return num_odd > max(2, num_filled / 2)


def iso_day(days: float) -> str:
    """Return the date of some days since 1970."""
    return _iso(days).partition("T")[0]


def _iso(days: float) -> str:
    return "" if np.isnan(days) else str(np.datetime64(round(days * 86_400_000), "ms"))


class _Parser(ColumnParser):
    """Marks the cells that cannot be read as declared, where its base class refuses them."""

    def declared_texts(self, field: Declared) -> tuple[npt.NDArray[np.object_], Bools]:
        """Return the category of each row as the dictionary spells it, or nothing; and the odd rows."""
        pairs = [*field.spellings, *zip(field.categories, field.categories, strict=True)]
        exact = {name_key(text, match_case=True): category for text, category in pairs}
        similar = {self._key(text): category for text, category in pairs}
        missing = set(map(self._key, self._missing))
        found = [
            ""
            if text in self._missing
            else exact.get(name_key(text, match_case=True)) or similar.get(self._key(text), "")
            for text in self._texts
        ]
        is_odd = np.array(
            [
                not one and self._key(text) not in missing
                for one, text in zip(found, self._texts, strict=True)
            ],
            bool,
        )
        # Among texts, a word such as `none` may be a category that the dictionary lacks.
        is_gap = self._is_gap if field.are_integers else self._is_missing_text
        return np.array(found, object)[self._codes], (is_odd & ~is_gap)[self._codes]

    def declared_numbers(self, field: Declared) -> tuple[Floats, Bools]:
        """Return the number of each row or NaN, and the rows without a number in the declared unit."""
        x = self._plain
        is_unread = np.zeros(len(self._cells), bool)
        if x is None:
            units = np.array(self._units, str)
            # A Table Schema reads 95% as 95.
            numbers = np.where(units == "%", 100, 1) * self._numbers
            is_wrong = np.isnan(numbers) | ~np.isin(units, ["", self._expected_unit(field)])
            is_unread = (is_wrong & ~self._is_gap)[self._codes]
            x = numbers[self._codes]
        is_code = np.isin(x, [key for key in map(self._key, self._missing) if not isinstance(key, str)])
        is_unread |= np.abs(x) > np.finfo(np.float32).max
        return np.where(is_unread | is_code, np.nan, x), is_unread & ~is_code

    def declared_days(self, field: Declared) -> tuple[Floats, Bools]:
        """Return the days since 1970 of each row or NaN, and the rows that have no date."""
        days, _ = self._dates(field.date_format or self._data.date_format)
        return days[self._codes], (np.isnan(days) & ~self._is_gap)[self._codes]

    def examples(self, rows: Bools) -> str:
        """Return the most frequent texts of some rows."""
        codes, counts = np.unique(self._codes[rows], return_counts=True)
        texts = [shown(self._texts[code], 30) for code in codes[np.argsort(-counts, kind="stable")[:3]]]
        return "values such as " * (len(codes) > len(texts)) + ", ".join(texts)

    def _expected_unit(self, field: Declared) -> str:
        """Return the declared unit if cells can have it; a dictionary may also spell it out, as `years`."""
        return field.unit if UNIT.search(f"1 {field.unit}") else self.unit

    def _key(self, text: str) -> str | float:
        """Return what the spellings of a value share: `07`, `7` and `7,0` are the same."""
        key = value_key(text, match_case=self._data.match_case)
        if isinstance(key, str) and re.fullmatch(r"-?\d{1,9}[.,]\d{1,9}", key):
            return float(key.replace(",", "."))
        return key
