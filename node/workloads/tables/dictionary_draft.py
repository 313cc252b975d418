"""Drafts a data dictionary from one table, without its rare values, identifiers and remarks."""
# See docs/decisions/data.md#data-dictionaries

import json
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from decimal import ROUND_CEILING, ROUND_FLOOR, Context, Decimal
from math import ceil, floor
from typing import TypeAlias

import numpy as np

from node.host.array_cache import Array
from node.workloads.tables.roles import counts_lines
from node.workloads.tables.table import Table, read_table
from node.workloads.tables.values import Values
from protocol.arrays import Floats
from protocol.data.identifiers import FREQUENT_CATEGORY_ROWS, is_sentence, without_identifiers
from protocol.data.spelling import list_pattern, listed, name_key, shown, usual_spellings
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.learning import Data

Field: TypeAlias = dict[str, object]

MIN_ROWS = 5
"""The fewest rows, or groups if there are any, behind a category or an end of a range."""
MIN_COVERAGE = 0.9
"""A column of texts is declared only if its frequent ones fill this share of its cells."""
SKEWED_MEDIAN = 0.15
"""A column is skewed if its median lies within this lowest part of its range."""
MIN_SKEWED_VALUES = 10
MAX_EXACT_STEPS = 60
"""Whole numbers that span no more, such as hours or grades, keep frequent ends without rounding."""
MAX_MONTHS = 36
TAIL_MARGIN = 0.2
_FLAGS = {
    "type": "boolean",
    "trueValues": ["1", "true", "True", "TRUE", "yes"],
    "falseValues": ["0", "false", "False", "FALSE", "no"],
}


def draft_dictionary(experiment: Experiment) -> tuple[str, list[str]]:
    """Return a Table Schema in JSON for the table of an experiment, and notes on it; raises BadInput."""
    data, task = experiment.data, experiment.task.kind
    table = read_table(data.file, data, numeric_labels=task in ("regression", "multilabel"))
    if table.samples is not None or data.is_array:
        raise BadInput(f"{data.file}: has arrays, and a data dictionary declares columns; use a CSV file")
    texts, table = table.split_texts() if data.has_encoder else ({}, table)
    draft = _Draft(table, data)
    fields = [*draft.features(), *draft.labels(task)]
    fields += [{"name": name, "type": "string", "role": "text"} for name in texts]
    if data.group:
        fields.append({"name": data.group, "type": "string", "role": "group"})
    head = {
        "public": False,
        "fieldsMatch": "subset",
        "missingValues": list(dict.fromkeys(["", *data.missing])),
    }
    lines = [f"  {json.dumps(name)}: {_json(value)}," for name, value in head.items()]
    lines += ['  "fields": [', ",\n".join(f"    {_json(one)}" for one in fields), "  ]"]
    notes = [f"{why}: {listed(names)}" for why, names in draft.omitted.items()]
    return "\n".join(["{", *lines, "}", ""]), notes


def _json(value: object) -> str:
    return json.dumps(value, ensure_ascii=False)


@dataclass
class _Draft:
    """Declares the columns of a table, and notes what it leaves out."""

    table: Table
    data: Data
    omitted: dict[str, list[str]] = field(default_factory=dict)
    """The names of columns by what is left out of them."""

    def features(self) -> Iterator[Field]:
        """Yield the declarations of the columns that give features."""
        counts = self.table.count(slice(None))
        for values, sent in zip(self.table.values, without_identifiers(counts, self.data)[0], strict=True):
            is_time = name_key(values.name) == name_key(self.data.time)
            if list_pattern(values.name):
                declared = self._omit("not declared, since they are lists", values.name.partition("[")[0])
            elif not is_time and (sent.is_withheld or counts_lines(values)):
                declared = self._omit("not declared, as identifiers or free text", values.name)
            elif values.kind == "categories":
                declared = self._categories(values, [text for text, _ in sent.categories])
            else:
                declared = self._quantity(values)
            if declared:
                yield {"name": values.name, **declared} | ({"role": "time"} if is_time else {})

    def labels(self, task: str) -> Iterator[Field]:
        """Yield the declarations of the labels; raises BadInput."""
        table = self.table
        for name, labels in zip(
            table.label_names, table.labels.reshape(len(table.labels), -1).T, strict=True
        ):
            if task == "multilabel" or (labels.dtype == np.bool_ and task == "regression"):
                declared: Field = dict(_FLAGS)
            elif task == "regression":
                values = Values(name, "numbers", labels.astype(np.float64), unit=table.label_unit)
                declared = self._quantity(values)
            else:
                declared = self._classes(name, labels)
            if not declared:
                raise BadInput(
                    f"{table.file}: the label {shown(name)} has too few values that {MIN_ROWS} rows share; "
                    "draft from a larger table, or write the dictionary yourself"
                )
            yield {"name": name, **declared, "role": "label"}

    def _omit(self, why: str, name: str) -> Field:
        if name not in (names := self.omitted.setdefault(why, [])):
            names.append(name)
        return {}

    def _support(self, rows: Array) -> int:
        """Return how many persons the marked rows may stand for."""
        groups = self.table.groups
        return (
            int(np.count_nonzero(rows)) if groups is None or self._has_few_groups else len(set(groups[rows]))
        )

    @property
    def _has_few_groups(self) -> bool:
        """Whether groups are too few to be persons, as machines or sites are."""
        return self.table.groups is not None and len(set(self.table.groups)) < 2 * MIN_ROWS

    def _categories(self, values: Values, released: Sequence[str]) -> Field:
        match_case = self.data.match_case
        keys = np.array([*(name_key(text, match_case=match_case) for text in values.texts()), ""], object)
        codes = np.nan_to_num(values.array, nan=-1).astype(np.int64)
        sizes = np.bincount(codes[codes >= 0], minlength=len(keys))
        spelt = dict(zip(values.texts(), sizes.tolist(), strict=False))
        kept, num_covered = [], 0
        for key, text in sorted(
            usual_spellings({one: spelt[one] for one in released}, match_case=match_case).items()
        ):
            rows = (keys == key)[codes]
            least = min(FREQUENT_CATEGORY_ROWS, len(rows) / 20) if is_sentence(text) else 0
            if self._support(rows) >= max(MIN_ROWS, least):
                kept.append(text)
                num_covered += int(rows.sum())
        if num_covered < MIN_COVERAGE * sizes.sum():
            return self._omit("not declared, as identifiers or free text", values.name)
        if len(kept) < 2:
            return self._omit("not declared, since nearly constant or empty", values.name)
        if num_covered < sizes.sum():
            self._omit("declared without their rare values", values.name)
        return {"type": "string", "constraints": {"enum": kept}}

    def _classes(self, name: str, labels: Array) -> Field:
        is_text = labels.dtype.kind == "U"
        texts = labels if is_text else labels.astype(np.int64).astype(str)
        counts = Counter(texts.tolist())
        # Letters of an alphabet differ by case, as they do without a dictionary.
        match_case = self.data.match_case or (len(counts) > 20 and all(len(text) == 1 for text in counts))
        sizes = {}
        for key, text in usual_spellings(counts, match_case=match_case).items():
            rows = np.isin(texts, [one for one in counts if name_key(one, match_case=match_case) == key])
            if self._support(rows) >= MIN_ROWS:
                sizes[text] = int(rows.sum())
        sizes = {text: sizes.get(text, MIN_ROWS) for text in self.data.classes} or sizes
        if len(sizes) < 2:
            return {}
        if sum(sizes.values()) < len(labels):
            self._omit("declared without their rare values", name)
        are_texts = is_text or not all(text.lstrip("-").isdecimal() for text in sizes)
        classes = sorted(sizes) if are_texts else sorted(sizes, key=int)
        shares = _rounded_shares({text: sizes[text] for text in classes})
        if labels.dtype == np.bool_:
            return _FLAGS | {"shares": shares}
        enum = classes if are_texts else list(map(int, classes))
        return {"type": "string" if are_texts else "integer", "constraints": {"enum": enum}, "shares": shares}

    def _quantity(self, values: Values) -> Field:
        x = values.array.astype(np.float64) * (100 if values.unit == "%" else 1)
        low, high = self._frequent_end(x), -self._frequent_end(-x)
        if not low < high:
            return self._omit("not declared, since nearly constant or empty", values.name)
        x = x[~np.isnan(x)]
        if values.kind == "dates":
            return _dates(low, high, values.date_format, has_clock=bool((x % 1).any()))
        are_whole = not (x % 1).any()
        if not (are_whole and high - low <= MAX_EXACT_STEPS and (low, high) == (x.min(), x.max())):
            least_step = 1 if are_whole else 0
            rounded = rounded_range(low, high, least_step)
            # Other sites will have such tails, too. A fixed margin tells nothing of the values in them.
            margin = TAIL_MARGIN * (high - low)
            if x.min() < rounded[0]:
                low = max(low - margin, low / 2) if low > 0 and x.min() > 0 else low - margin
                low = max(low, 0) if x.min() >= 0 else low
            high += margin if x.max() > rounded[1] else 0
            if are_whole:  # an end such as 0.4 would exclude the zeros that the margin is meant for
                low, high = floor(low), ceil(high)
            low, high = rounded_range(low, high, least_step)
        declared: Field = {"type": "number", "constraints": {"minimum": _short(low), "maximum": _short(high)}}
        if np.median(x) < low + SKEWED_MEDIAN * (high - low) and len(np.unique(x)) >= MIN_SKEWED_VALUES:
            declared["scale"] = "log"
        return declared | ({"unit": values.unit, "bareNumber": False} if values.unit else {})

    def _frequent_end(self, x: Floats) -> float:
        """Return the least value that `MIN_ROWS` rows or groups reach; NaN if there are fewer."""
        groups = None if self._has_few_groups else self.table.groups
        order = np.argsort(x)
        if groups is not None:
            order = order[np.sort(np.unique(groups[order], return_index=True)[1])]
        return float(x[order[MIN_ROWS - 1]]) if len(order) >= MIN_ROWS else np.nan


def rounded_range(low: float, high: float, least_step: int = 0) -> tuple[float, float]:
    """Return round numbers around two different ones. Ends beside 0 keep their sign, which shows a unit."""
    ends = [Decimal(f"{one:.15g}") for one in (low, high)]
    width = ends[1] - ends[0] or Decimal(1)
    step = Decimal(10) ** width.adjusted()
    step = max(step / 2 if width < 3 * step else step, Decimal(least_step))
    rounded = []
    for end, direction in zip(ends, (ROUND_FLOOR, ROUND_CEILING), strict=True):
        multiple = (end / step).to_integral_value(direction) * step
        rounded.append(float(multiple or Context(prec=1, rounding=direction).create_decimal(end)))
    return rounded[0], rounded[1]


def _short(number: float) -> float:
    return int(number) if number.is_integer() and abs(number) < 2**53 else number


def _rounded_shares(sizes: Mapping[str, int]) -> list[float]:
    shares = [size / sum(sizes.values()) for size in sizes.values()]
    return [round(20 * share) / 20 if share > 0.1 else float(f"{share:.1g}") for share in shares]


def _dates(low: float, high: float, date_format: str, *, has_clock: bool) -> Field:
    """Declare dates by whole months, or by whole years if they span several."""
    days = [np.datetime64(int(np.floor(one)), "D") for one in (low, high)]
    period = "datetime64[Y]" if high - low > 30 * MAX_MONTHS else "datetime64[M]"
    first = days[0].astype(period).astype("datetime64[D]")
    following = (days[1].astype(period).astype(np.int64) + 1).astype(period)
    last = following.astype("datetime64[D]") - np.timedelta64(1, "D")
    ends = [datetime.fromisoformat(str(day)) for day in (first, last)]
    declared: Field = {"type": "datetime" if has_clock else "date"}
    if "%" in date_format:
        declared["format"] = date_format
        limits = [end.strftime(date_format) for end in ends]
    else:
        limits = [end.isoformat() if has_clock else end.date().isoformat() for end in ends]
    return declared | {"constraints": {"minimum": limits[0], "maximum": limits[1]}}
