"""From the cells of one column to its values: numbers, dates or categories."""

import json
import re
from contextlib import suppress
from functools import cached_property

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

from node.host.array_cache import Array, as_array
from node.workloads.tables.cells import CellFault
from node.workloads.tables.notation import MISSING, NO_NUMBER, UNIT, decimal_marks, is_code, number
from node.workloads.tables.values import FEW_CATEGORIES, Values
from protocol.arrays import Bools, Floats
from protocol.data.columns import MAX_CATEGORIES, Column
from protocol.data.dates import AmbiguousDate, read_dates
from protocol.data.spelling import shown
from protocol.experiment.sections.learning import Data

MAX_NAME_CHARACTERS = 1000
"""Of a class, a group, or a category in `data.categories`."""
FEW_LEVELS = 12
_TRUTH = {"true": 1.0, "false": 0.0}
_WHOLE = re.compile(r"^(-?\d+)\.0$")
_ONE_UNIT = "use one unit in a column, or name it in data.categories or data.ignore"
_REMEDY = "correct it, or list the value in data.missing, or the column in data.categories or data.ignore"


class ColumnParser:
    """Reads the cells of a column; its methods raise CellFault.

    Plain numbers are converted at once; of other columns, each different text is looked at once.
    """

    def __init__(self, cells: pa.ChunkedArray, data: Data, *, decimal: str, is_declared: bool) -> None:
        self._cells, self._data, self._is_declared = cells, data, is_declared
        self._decimal = decimal if data.decimal == "auto" else data.decimal
        self._missing = {"", *(str(word).strip() for word in data.missing)}

    def values(self, name: str) -> Values:
        """Return the values of the kind that the cells suggest."""
        if self._is_declared:
            self._refuse_long()
            too_many = np.cumsum(~self._is_missing_text) > MAX_CATEGORIES
            self._refuse(too_many, f"is one more than {MAX_CATEGORIES:,} categories", "use data.ignore")
            return self._categories(name)
        if not self._may_be_compact_dates and (self._plain is not None or self._is_mostly(self._numbers)):
            return Values(name, "numbers", _compact(self.numbers()), unit=self.unit)
        days, form = self._dates(self._data.date_format)
        return self._date_values(name, days, form) if self._is_mostly(days) else self._categories(name)

    def texts(self, name: str) -> Values:
        """Return one text for each row, as it stands."""
        texts = self._cells.cast(pa.string()).fill_null("").to_pylist()
        return Values(name, "categories", np.arange(float(len(texts))), as_array(json.dumps(texts).encode()))

    def values_for(self, column: Column) -> Values:
        """Return the values of the kind that the column had in training."""
        if column.kind == "numbers":
            x = self.numbers("correct or empty it")
            if column.unit and self.unit:
                self._refuse_units(column.unit, "use the unit of the training rows")
            return Values(column.name, "numbers", x)
        if column.kind == "dates":
            return self._date_values(column.name, *self._dates(column.date_format or self._data.date_format))
        return self._categories(column.name, known=column.categories)

    def numbers(self, remedy: str = _REMEDY) -> Floats:
        """Return a number for each row, NaN if it is missing."""
        x = self._plain
        if x is None:
            self._refuse(np.isnan(self._numbers) & ~self._is_gap, "is not a number", remedy)
            self._refuse_units(self.unit, _ONE_UNIT)
            is_share = (np.array(self._units) == "%") & ~self._is_gap
            if is_share.any():  # 30 beside 12% would be 250 times as much
                is_bare = ~is_share & (
                    np.abs(self._numbers) > max(1, 10 * np.abs(self._numbers[is_share]).max())
                )
                self._refuse(is_bare, "has no %, unlike other cells", _ONE_UNIT)
            colons = np.array([text.count(":") for text in self._texts])
            is_unclear = (colons == 1) & (self._numbers > 24) & (colons == 2).any()  # 59:30 beside 1:02:10
            self._refuse(is_unclear, "may begin with hours or minutes", "write all times as h:mm:ss")
            x = self._numbers[self._codes]
        if self._data.missing:
            x = np.where(np.isin(x, [number(word, ".") for word in self._missing]), np.nan, x)
        if (large := np.abs(x) > np.finfo(np.float32).max).any():
            row = int(large.argmax())
            raise CellFault(row, "is not a finite float32", remedy, str(x[row]))
        return x

    def gaps(self, *, numeric: bool) -> Bools:
        """Return the rows without a label."""
        if not self._is_declared and self._are_numbers:
            return np.isnan(self.numbers("correct it, or list the value in data.missing"))
        return (self._is_gap if numeric else self._is_missing_text)[self._codes]

    def labels(self) -> Array:
        """Return labels or groups as the file has them: texts, booleans, whole numbers or floats."""
        if not self._is_declared and self._are_numbers and not np.isnan(x := self.numbers()).any():
            if self._plain is None and self._texts[0].lower() in _TRUTH:
                return x.astype(np.bool_)
            if pa.types.is_floating(self._cells.type):
                return x
            with suppress(pa.ArrowInvalid):
                return np.asarray(self._trimmed.cast(pa.int64()))
            if np.abs(x).max() < 2**53:  # longer identifiers would merge
                return x
        self._refuse(np.array([not text for text in self._texts]), "is empty", "fill it, or remove the line")
        self._refuse_long()
        texts: Array = np.array(self._texts, str)[self._codes]
        return texts

    def marks(self) -> Bools:
        """Return the rows that are marked as test set."""
        texts = [text.lower() for text in self._texts]
        is_test = np.array([text in ("1", "1.0", "true", "yes", "test", "testing") for text in texts])
        is_train = np.array([text in ("0", "0.0", "false", "no", "train", "training") for text in texts])
        self._refuse(~is_test & ~is_train, "is not a valid test-set marker", "use test and train, or 1 and 0")
        return np.asarray(is_test[self._codes])

    @cached_property
    def _plain(self) -> Floats | None:
        """The numbers of all rows, if Arrow can read them."""
        cells = self._cells
        if not pa.types.is_string(cells.type):
            return np.asarray(cells.cast(pa.float64(), safe=False))
        if self._decimal != ",":
            with suppress(pa.ArrowInvalid):
                return np.asarray(cells.cast(pa.float64()))
        # The end of a row stays in its last cell when another program converts the file.
        cells = pc.utf8_rtrim(self._trimmed, ";") if self._data.decoding_version > 1 else self._trimmed
        cells = pc.if_else(pc.is_in(cells, pa.array([*MISSING, *self._missing])), None, cells)
        if self._decimal == ",":
            if pc.any(pc.match_substring(cells, ".")).as_py():
                return None
            cells = pc.replace_substring(cells, ",", ".")
        with suppress(pa.ArrowInvalid):
            return np.asarray(cells.cast(pa.float64()))
        return None

    @cached_property
    def _trimmed(self) -> pa.ChunkedArray:
        return pc.utf8_trim_whitespace(self._cells.cast(pa.string())).fill_null("")

    @cached_property
    def _texts(self) -> list[str]:
        """The different texts, in the order of their first rows."""
        return list(self._trimmed.unique().to_pylist())

    @cached_property
    def _codes(self) -> npt.NDArray[np.int32]:
        return np.asarray(pc.index_in(self._trimmed, pa.array(self._texts, pa.string())))

    @cached_property
    def _is_gap(self) -> Bools:
        """For each text, whether it means a missing number or date."""
        return np.array([text in self._missing or text.lower() in NO_NUMBER for text in self._texts], bool)

    @cached_property
    def _is_missing_text(self) -> Bools:
        usual = set() if self._is_declared else MISSING - {"NA"} if is_code(self._texts) else MISSING
        return np.array([text in self._missing or text in usual for text in self._texts], bool)

    @cached_property
    def _numbers(self) -> Floats:
        """The number of each text, or NaN."""
        texts = ["" if gap else text for text, gap in zip(self._texts, self._is_gap, strict=True)]
        if all(text.lower() in _TRUTH for text in texts if text):
            return np.array([_TRUTH.get(text.lower(), np.nan) for text in texts])
        if not any(map(decimal_marks, texts[:1000])):
            return np.full(len(texts), np.nan)
        point, comma = (np.array([number(text, mark) for text in texts]) for mark in ".,")
        if self._data.decimal == "auto" and np.isnan(point).sum() != np.isnan(comma).sum():
            return min(point, comma, key=lambda x: np.isnan(x).sum())
        if self._decimal in (".", ","):
            return point if self._decimal == "." else comma
        unclear = (np.abs(point) > np.abs(comma)) & self._is_mostly(point)
        if self._decimal == ";" and unclear.any():
            return comma
        self._refuse(unclear, "may have a decimal comma or thousands", 'set data.decimal = "," or "."')
        return point

    @cached_property
    def _units(self) -> list[str]:
        return [unit[0] if (unit := UNIT.search(text)) else "" for text in self._texts]

    @property
    def unit(self) -> str:
        """The first unit that stands beside a number."""
        return next(filter(None, self._units), "") if self._plain is None else ""

    @property
    def _are_numbers(self) -> bool:
        if self._plain is not None:
            return True
        if any(UNIT.search(text) or ":" in text or "(" in text for text in self._texts):
            return False  # as a class, 10 mg keeps its name
        return bool((np.isnan(self._numbers) == self._is_gap).all() and not self._is_gap.all())

    @property
    def _may_be_compact_dates(self) -> bool:
        """Whether numbers are dates such as 20240131, which only `data.date_format` can say."""
        form = self._data.date_format
        if not re.fullmatch(r"(%[YymdHMS]){3,}", form):
            return False
        lengths = {len(text) for text, gap in zip(self._texts, self._is_gap, strict=True) if not gap}
        return lengths == {len(form) + 2 * ("Y" in form)} and self._is_mostly(self._dates(form)[0])

    def _is_mostly(self, read: Floats) -> bool:
        """Return whether the texts that were not read are faults, and no sign of categories."""
        cells = np.bincount(self._codes)
        good, bad = cells[~np.isnan(read)], cells[np.isnan(read) & ~self._is_gap]
        if not len(good) or not len(bad):
            return bool(len(good))
        # As 1, 2, 3+; as 11, 12, A, B, C; as 113803, PC 17599.
        are_few = len(good) + len(bad) <= FEW_LEVELS or (len(good) <= FEW_CATEGORIES and (bad > 1).sum() > 2)
        are_levels = are_few and bad.sum() > max(len(bad), good.sum() / 20)
        are_codes = len(bad) > max(FEW_LEVELS, len(good) / 10)
        return not are_levels and not are_codes and bool(good.sum() >= bad.sum() or len(good) > FEW_LEVELS)

    def _dates(self, form: str) -> tuple[Floats, str]:
        try:
            days, form = read_dates(self._texts, form)
        except AmbiguousDate as error:
            remedy = 'set data.date_format = "{}" or "{}", or write the year first'.format(*error.formats)
            row = int((self._codes == error.index).argmax())
            cell = shown(self._texts[error.index])
            raise CellFault(row, "may begin with the day or the month", remedy, cell) from error
        return np.where(self._is_gap, np.nan, days), form

    def _date_values(self, name: str, days: Floats, form: str) -> Values:
        remedy = "correct it, or set data.date_format, data.missing, data.categories or data.ignore"
        self._refuse(np.isnan(days) & ~self._is_gap, "is not a date like the others", remedy)
        return Values(name, "dates", days[self._codes], date_format=form)

    def _categories(self, name: str, known: tuple[str, ...] = ()) -> Values:
        texts: dict[str, int] = {}
        places = [  # pandas writes 3 as 3.0 in a column with a gap
            np.nan if gap and text not in known else texts.setdefault(_WHOLE.sub(r"\1", text), len(texts))
            for text, gap in zip(self._texts, self._is_missing_text, strict=True)
        ]
        array, packed = np.array(places, np.float64)[self._codes], as_array(json.dumps(list(texts)).encode())
        return Values(name, "categories", array, packed, is_declared=self._is_declared)

    def _refuse_units(self, unit: str, remedy: str) -> None:
        self._refuse(~np.isin(self._units, ["", unit]), f"is not in {unit}", remedy)

    def _refuse_long(self) -> None:
        too_long = np.array([len(text) > MAX_NAME_CHARACTERS for text in self._texts], bool)
        self._refuse(too_long, f"has over {MAX_NAME_CHARACTERS:,} characters", "shorten it")

    def _refuse(self, wrong: Bools, problem: str, remedy: str) -> None:
        """Raise CellFault for the first row with one of the marked texts."""
        if wrong.any():
            k = int(wrong.argmax())
            raise CellFault(int((self._codes == k).argmax()), problem, remedy, shown(self._texts[k]))


def _compact(x: Floats) -> npt.NDArray[np.floating]:
    """Return numbers as float32 if that loses nothing, which halves their size in the cache."""
    rounded = x.astype(np.float32)
    return rounded if np.array_equal(x, rounded, equal_nan=True) else x
