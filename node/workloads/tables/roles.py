"""What each column is for: labels, groups, marks of the test set, or features."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field

import numpy as np
import pyarrow as pa

from node.host.array_cache import Array
from node.workloads.tables import declared_cells
from node.workloads.tables.cells import USUAL_LABELS, CellFault, Cells, numbered_names
from node.workloads.tables.collapse import is_squeezed, merged_by_float32
from node.workloads.tables.frames import from_arrow
from node.workloads.tables.header_evidence import has_certain_header, has_row_as_header
from node.workloads.tables.key_columns import may_be_key, read_times, unused_arrays
from node.workloads.tables.layout import MAX_FOOTER_ROWS
from node.workloads.tables.notation import decimal_marks
from node.workloads.tables.parsing import ColumnParser
from node.workloads.tables.text_lists import parse_lists
from node.workloads.tables.values import MAX_GUESSED_CATEGORIES, Values, has_compact_dates
from protocol.data.columns import Column
from protocol.data.dictionary import DeclaredData
from protocol.data.identifiers import IDENTIFIER
from protocol.data.labels import FEW_NUMBERS
from protocol.data.spelling import as_setting, list_name, list_pattern, listed, match_names, name_key, shown
from protocol.errors import BadInput, PrivateInput, nearest
from protocol.experiment.base.site_files import is_per_device
from protocol.experiment.sections.learning import Data
from protocol.experiment.site_policy.policy import RestrictedData, refusal
from protocol.host.notes import say
from protocol.host.progress import report_progress

_NEEDS_NUMBERS = "the task needs numbers as labels: correct it, or list the value in data.missing"


@dataclass
class Reader:
    """Reads the columns of a table for their roles; raises one BadInput for the faults of all."""

    cells: Cells
    data: Data
    label_unit: str = ""
    """What stands beside labels that are numbers; known after `for_training`."""
    unmatched_ignores: list[str] = field(default_factory=list)
    """The names in `data.ignore` that the table lacks; known after `for_training`."""
    _dropped: list[str] = field(default_factory=list)
    _declared: set[str] = field(default_factory=set)
    _faults: dict[str, CellFault] = field(default_factory=dict)

    @property
    def _is_private(self) -> bool:
        """Whether each device has its own table, whose cells no message to another host may quote."""
        return is_per_device(self.data.file)

    def for_training(self, *, numeric_labels: bool, as_texts: bool = False) -> tuple[list[str], list[Values]]:
        """Return the names of the labels, and the features; labels, groups and marks join the arrays."""
        data, source = self.data, self.cells.source
        self.cells = self.cells.without([""] * len(self.cells.columns))
        if not len(self.cells.lines):
            raise BadInput(f"{source}: has no rows; add samples")
        self._name_columns()
        has_texts = as_texts or (
            data.encoder not in ("none", "signal") and "samples" not in self.cells.arrays
        )
        if isinstance(data, RestrictedData):
            self._drop_unlisted(data.allowed_columns, as_texts=has_texts)
        if isinstance(data, DeclaredData):
            self.cells, self.data = declared_cells.for_training(
                self.cells, data, numeric_labels=numeric_labels
            )
            data = self.data
        labels = [] if "labels" in self.cells.arrays else self._label_names(numeric=numeric_labels)
        group, test = self._find("data.group", [data.group]), self._find("data.test", [data.test])
        self._declared = set(self._find("data.categories", self._not_dropped(data.categories)))
        ignored = self._ignored()
        time = self._find("data.time", [data.time])
        time_array = [name for name in time if name in self.cells.other_arrays]
        others = dict.fromkeys([*labels, *group, *test, *time_array, *ignored])
        features = [name for name in self.cells.columns if name not in others]
        texts = self._find("data.text", data.text_columns) if has_texts else []
        features = texts if as_texts else [name for name in features if name not in texts] + texts
        if self._is_private:
            self._refuse_disclosing_roles(labels, features, ignored)
        if not features and "samples" not in self.cells.arrays:
            raise BadInput(f"{source}: has no columns besides {listed(others)}; add features")
        if labels == list(self.cells.columns)[:1] and features:
            self._drop_footer(labels[0])
        self._drop_unlabelled(labels, numeric=numeric_labels)
        # In an npz file, the type says that "7" is a name.
        self._declared |= {n for n in labels if n in self.cells.other_arrays and self.cells.is_text(n)}
        needs_numbers = numeric_labels or len(labels) > 1
        read = self._each(labels, lambda _, parser: self._labels(parser, numeric=needs_numbers))
        arrays = self.cells.arrays
        for groups in self._each([] if "groups" in arrays else group, lambda _, parser: parser.labels()):
            names, places = np.unique(groups, return_inverse=True)
            arrays["groups"] = np.array(names.astype(str).tolist())[places]
        for times in self._each(time, read_times):
            arrays["times"] = times
        keys = {name: self.cells.columns[name] for name in ignored if name not in group and may_be_key(name)}
        arrays |= unused_arrays(keys, data, self.cells.decimal)
        for marks in self._each(test, lambda _, parser: parser.marks()):
            if marks.all() or not marks.any():
                which = "all" if marks.all() else "none"
                raise BadInput(
                    f"{source}: data.test marks {which} of the samples; mark some, or leave it out"
                )
            arrays["is_test"] = marks
        plain = [name for name in features if name not in texts]
        features = [
            part for name in plain for part in self._split_lists(name, may_be_categories=True)
        ] + texts
        values = self._each(
            features, lambda name, parser: parser.texts(name) if name in texts else parser.values(name)
        )
        self.cells.refuse(self._faults, is_private=self._is_private)
        if labels:
            arrays["labels"] = read[0] if len(read) == 1 else np.stack(read, axis=1)
        self._remark(values, ignored)
        return labels or list(data.label_columns) or ["y"], values

    def for_prediction(self, columns: Sequence[Column]) -> list[tuple[Column, Values]]:
        """Return each column that gives features, with its values."""
        used = {column.name: column for column in columns if column.num_features}
        wanted = [column.name for column in columns]
        if not self.cells.has_header:
            is_flat = len(self._numbered) >= len(used)
            self._name_by_place(
                *(
                    list(dict.fromkeys(one if is_flat else map(list_name, one)))
                    for one in (wanted, list(used))
                )
            )
        if isinstance(self.data, DeclaredData):
            self.cells = declared_cells.for_prediction(self.cells, self.data, list(used.values()))
        self._fit_lists(wanted)
        names = list(self.cells.columns)
        places = match_names(wanted, names)
        if lacking := [name for name in used if name not in places]:
            raise BadInput(
                f"{self.cells.source}: lacks columns of the training table: {listed(lacking)}; add them, "
                "with empty cells if necessary"
            )
        found = {names[places[name]]: column for name, column in used.items()}
        values = self._each(found, lambda name, parser: parser.values_for(found[name]))
        self.cells.refuse(self._faults, is_private=self._is_private)
        return list(zip(used.values(), values, strict=True))

    def texts(self) -> list[Values]:
        """Return the columns that `data.text` names."""
        self._name_columns()
        return self._each(self._find("data.text", self.data.text_columns), lambda n, parser: parser.texts(n))

    def _split_lists(self, name: str, *, may_be_categories: bool) -> list[str]:
        """Return the names of the columns that hold a column's values: several if its texts are lists."""
        cells, column = self.cells, self.cells.columns[name]
        is_free = self.data.decoding_version > 1 and cells.is_text(name) and name not in self._declared
        if not is_free or (lists := parse_lists(column)) is None:
            return [name]
        if may_be_categories and len(column.unique()) <= min(
            MAX_GUESSED_CATEGORIES, len(lists.drop_null()) / 2
        ):
            return [name]  # such as the intervals [0, 10] and [10, 20]
        split = from_arrow(pa.table({name: lists}), cells.source, self.data)
        cells.columns |= split.columns
        cells.lists |= split.lists
        return list(split.columns)

    def _fit_lists(self, wanted: Sequence[str]) -> None:
        """Pad lists to the length that they had in training, and warn of longer ones."""
        cells, names = self.cells, list(self.cells.columns)
        for k in match_names([list_name(name) for name in wanted if list_pattern(name)], names).values():
            self._split_lists(names[k], may_be_categories=False)
        found, known = match_names(wanted, list(cells.columns)), cells.lists & set(map(list_pattern, wanted))
        taken, blank = set(found.values()), pa.chunked_array([pa.nulls(len(cells.lines), pa.float64())])
        if cut := [
            name for k, name in enumerate(cells.columns) if k not in taken and list_pattern(name) in known
        ]:
            cells.warnings.append(f"lists are longer than in training; left out: {listed(cut, 5)}")
        cells.columns |= {name: blank for name in wanted if name not in found and list_pattern(name) in known}

    def _each[T](self, names: Iterable[str], read: Callable[[str, ColumnParser], T]) -> list[T]:
        results = []
        for name in names:
            report_progress()
            cells, is_declared = self.cells.columns[name], name in self._declared
            parser = ColumnParser(cells, self.data, decimal=self.cells.decimal, is_declared=is_declared)
            try:
                results.append(read(name, parser))
            except CellFault as fault:
                self._faults[name] = fault
        return results

    @property
    def _numbered(self) -> list[str]:
        return [name for name in self.cells.columns if name not in self.cells.other_arrays]

    def _rename(self, names: Sequence[str]) -> None:
        self.cells.add(names, [self.cells.columns.pop(name) for name in self._numbered])

    def _name_columns(self) -> None:
        names, width = self.data.columns, len(self._numbered)
        if names and self.cells.has_header:
            self.cells.notes.append("has a header, which is used instead of data.columns; see data.header")
        elif names and len(names) != width:
            raise BadInput(
                f"data.columns: {len(names)} names, but {self.cells.source} has {width} columns; correct "
                "them, or set data.separator"
            )
        elif names:
            self._rename(names)

    def _name_by_place(self, features: list[str], used: list[str]) -> None:
        """Name columns without a header: they are the features, or those of a training file without one."""
        data, width = self.data, len(self._numbered)
        others = {*data.ignore, data.group, data.test, *(data.label_columns or ["label"])} - {""}
        whole = list(data.columns) or numbered_names(len(features) + len(others))
        labels = match_names(data.label_columns or USUAL_LABELS, whole).values() or [len(whole) - 1]
        unlabelled = [name for k, name in enumerate(whole) if k not in labels]
        for names in features, used, whole, unlabelled:
            if len(names) == width and set(used) <= set(names):
                self._rename(names)
                return
        raise BadInput(
            f"{self.cells.source}: has {width} columns without names; name them, or give these "
            f"{len(features)} in order: {listed(features)}"
        )

    def _find(self, key: str, wanted: Sequence[str]) -> list[str]:
        names, wanted = list(self.cells.columns), [name for name in wanted if name]
        places = match_names(wanted, names)
        if lacking := [name for name in wanted if name not in places]:
            known = [*self.cells.other_arrays, *names][:1000]
            hint = shown(nearest(lacking[0], known), 300) if self.cells.has_header else self._choices(key)
            hint += "; it has one column, so see data.separator" * (len(known) == 1)
            raise self._missing_column(
                f"{key} = {listed(lacking)}: {self.cells.source} has no such column", hint
            )
        return [names[places[name]] for name in wanted]

    def _drop_unlisted(self, allowed: Sequence[str], *, as_texts: bool) -> None:
        """Drop the columns that a site policy does not list, before any of them is parsed or named."""
        cells = self.cells
        if cells.other_arrays or cells.arrays:
            raise refusal("columns", "the file has arrays without column names")
        named = {
            "data.label": self.data.label_columns,
            "data.group": (self.data.group,),
            "data.time": (self.data.time,),
            "data.test": (self.data.test,),
            "data.text": self.data.text_columns if as_texts else (),
        }
        for key, names in named.items():
            if unlisted := [name for name in names if name and not match_names([name], allowed)]:
                raise refusal("columns", f"{key} = {listed(unlisted)} is not listed")
        written = list(dict.fromkeys([*cells.columns, *map(list_name, cells.columns)]))
        places = match_names(allowed, written)
        kept = {written[k] for k in places.values()}
        if not kept:
            raise refusal("columns", "the file has none of them; check data.header and data.separator")
        self._dropped = [name for name in cells.columns if not kept & {name, list_name(name)}]
        for name in self._dropped:
            del cells.columns[name]
        if self._dropped:
            say(f"the site policy drops these columns of {cells.source}: {listed(self._dropped)}")
        if absent := [name for name in allowed if name not in places and not match_names([name], written)]:
            say(f"warning: {cells.source} has no column {listed(absent)}, which the site policy lists")

    def _not_dropped(self, names: Sequence[str]) -> list[str]:
        dropped = match_names(names, self._dropped).keys() - match_names(names, list(self.cells.columns))
        return [name for name in names if name not in dropped]

    def _missing_column(self, problem: str, hint: str) -> BadInput:
        """Return an error whose hint, which lists names, leaves the device only if they are no cells."""
        if self._is_private and not has_certain_header(self.cells):
            remedy = "check the name, data.header and data.separator"
            return PrivateInput(f"{problem}; {hint}", f"{problem}; {remedy}")
        return BadInput(f"{problem}; {hint}")

    def _refuse_disclosing_roles(self, labels: list[str], features: list[str], ignored: list[str]) -> None:
        """Raise BadInput if cells that have to stay on the device would be sent as names or values."""
        cells = self.cells
        if self.data.header not in ("auto", 0) and any(has_row_as_header(cells, name) for name in labels):
            raise BadInput(
                f"data.header = {self.data.header}: this line of {cells.source} looks like data; correct the "
                "number, or leave it out"
            )
        for key, names in (("data.label", labels), ("data.text", features)):
            if both := [name for name in ignored if name in names]:
                raise BadInput(
                    f"{key} = {listed(both)}: is also in data.ignore, whose columns stay on the device; name "
                    "another column, or remove it from data.ignore"
                )
        named = [name for name in self.unmatched_ignores if not name.lower().startswith("column ")]
        if named and cells.unit == "line" and not (cells.has_header or self.data.columns):
            raise BadInput(
                f"data.ignore = {listed(named)}: {cells.source} is read without a header, so it has no such "
                "column; set data.header or data.columns"
            )

    def _choices(self, key: str) -> str:
        cells = self.cells
        if cells.has_header or cells.other_arrays or self.data.columns:
            return f"set {key} to one of: {listed(cells.other_arrays or cells.columns)}"
        return (
            f'{cells.place(0)} is data, not a header: set {key} to one of "column 1" to "column '
            f'{len(cells.columns)}", or set data.columns or data.header'
        )

    def _ignored(self) -> list[str]:
        """Return the ignored columns; of several files, not each needs to have them."""
        if self.cells.source == self.data.file:
            return self._find("data.ignore", self.data.ignore)
        places = match_names(self.data.ignore, list(self.cells.columns))
        if lacking := [name for name in self._not_dropped(self.data.ignore) if name and name not in places]:
            self.unmatched_ignores = lacking
            self.cells.warnings.append(f"has no column {listed(lacking)}, which data.ignore names")
        ignored = self._find("data.ignore", list(places))
        if self._is_private:
            keys = set(map(name_key, ignored))
            named = {*self.data.label_columns, *self.data.text_columns, *self.data.categories, *ignored}
            others = [name for name in self.cells.columns if name not in named]
            ignored += [name for name in others if name_key(self.cells.repeats.get(name, name)) in keys]
        return ignored

    def _label_names(self, *, numeric: bool) -> list[str]:
        cells, names = self.cells, list(self.cells.columns)
        if self.data.label_columns:
            return self._find("data.label", self.data.label_columns)
        if found := [names[k] for k in match_names(USUAL_LABELS, names).values()]:
            if found[0].lower() != "label" and "label" in map(str.lower, found):  # x, y, Label
                if not numeric and not _are_classes(cells.columns[found[0]]):
                    found[:2] = found[1], found[0]
                cells.warnings.append(f"the labels are column {found[0]}, not {found[1]}; see data.label")
            return found[:1]
        may_guess = not (cells.has_header or numeric) and cells.unit == "line"
        if may_guess and [name for name in names if _are_classes(cells.columns[name])] == names[-1:]:
            cells.warnings.append(
                f"the labels are taken from {names[-1]}, the last; data.label names another"
            )
            return names[-1:]
        hint = "it has one column, so set data.separator" if len(names) == 1 and cells.unit == "line" else ""
        raise self._missing_column(
            f"{cells.source}: no column is called label or y", hint or self._choices("data.label")
        )

    def _labels(self, parser: ColumnParser, *, numeric: bool) -> Array:
        labels = parser.labels()
        if not numeric or labels.dtype.kind != "U":
            return labels
        if {word.lower() for word in np.unique(labels)} <= {"yes", "no"}:
            return np.isin(np.char.lower(labels.astype(str)), ["yes"])
        numbers = parser.numbers(_NEEDS_NUMBERS)
        self.label_unit = self.label_unit or parser.unit
        return numbers

    def _drop_footer(self, label: str) -> None:
        """Leave out remarks below a sheet, which would be classes if the labels are its first column."""
        cells, end = self.cells, len(self.cells.lines)
        texts, *others = cells.columns.values()
        while end > max(1, len(texts) - MAX_FOOTER_ROWS) and all(
            one[end - 1].as_py() == "" for one in others
        ):
            last = texts[end - 1]
            if not cells.is_text(label) or decimal_marks(str(last)) or texts.index(last).as_py() < end - 1:
                break
            end -= 1
        if end < len(texts):
            cells.notes.append(f"left out as comments: {cells.unit} {listed(map(str, cells.lines[end:]), 5)}")
            self.cells = cells.only(np.arange(len(texts)) < end)

    def _drop_unlabelled(self, labels: Sequence[str], *, numeric: bool) -> None:
        cells = self.cells
        masks = self._each(labels, lambda _, parser: parser.gaps(numeric=numeric))
        cells.refuse(self._faults, is_private=self._is_private)
        if not labels:
            masks = list(~np.isfinite(cells.arrays["labels"]).reshape(len(cells.lines), -1).T)
        gaps = np.any(masks, axis=0)
        if gaps.all():
            raise BadInput(f"{cells.source}: no row has a label in {listed(labels) or 'y'}; set data.label")
        if not gaps.any():
            return
        warning = f"{gaps.sum():,} of {len(gaps):,} rows have no label and are left out"
        warning += f", first {cells.place(int(gaps.argmax()))}"
        if len(labels) == 1 and not numeric:
            words = cells.columns[labels[0]].filter(pa.array(gaps)).unique().drop_null().to_pylist()
            if named := sorted({str(word).strip() for word in words} - {"", *map(str, self.data.missing)}):
                warning += f"; if {listed(named)} is a class, set data.categories = {as_setting(labels)}"
        cells.warnings.append(warning)
        self.cells = cells.only(~gaps)

    def _remark(self, values: Sequence[Values], ignored: Sequence[str]) -> None:
        cells, labels = self.cells, self.cells.arrays["labels"]
        if ignored:
            cells.notes.append(f"left out by data.ignore: {listed(ignored)}")
        if counters := [one.name for one in values if counts_lines(one)]:
            # Lists in text cells are split after data.ignore is applied.
            named = {list_name(name) if list_name(name) in cells.columns else name: None for name in counters}
            cells.warnings.append(
                f"column {listed(counters)} only counts or identifies rows, and can leak the labels of a "
                f"sorted table; set data.ignore = {as_setting([*self.data.ignore, *named])}"
            )
        if compact := [one.name for one in values if has_compact_dates(one)]:
            cells.warnings.append(
                f'column {listed(compact)} seems to hold dates; to use them, set data.date_format = "ISO8601"'
            )
        cells.warnings += self._collapsed([one for one in values if one.kind == "numbers"])
        doubtful = ("NA", "na", "None", "none", "Null", "-") if labels.dtype.kind == "U" else ()
        if words := [word for word in doubtful if (labels == word).any()]:
            cells.warnings.append(
                f"{listed(words)} is a class; if it means no label, name it in data.missing"
            )

    def _collapsed(self, numbers: Sequence[Values]) -> Iterator[str]:
        """Yield warnings of columns that lose most of their different values on the way to the model."""
        if long := [one.name for one in numbers if _has_lost_digits(one, self.cells.columns[one.name])]:
            yield f"values differ only beyond the 15 digits of float64 in: {listed(long)}; subtract an offset"
        if self.data.standardise:
            if squeezed := [one.name for one in numbers if is_squeezed(one.array)]:
                yield (
                    f"a few values are so extreme that they spoil the scaling, or are clipped, in: "
                    f"{listed(squeezed)}; if they stand for missing cells, name them in data.missing"
                )
        elif merged := [one.name for one in numbers if merged_by_float32(one.array)]:
            yield (
                f"values are large and close together, and become equal in float32 in: {listed(merged)}; "
                "subtract an offset, or set data.standardise = true"
            )


def _has_lost_digits(values: Values, cells: pa.ChunkedArray) -> bool:
    if not (np.abs(values.array) > 2**53).any():
        return False
    is_filled = ~np.isnan(values.array)
    return 2 * len(np.unique(values.array[is_filled])) <= len(cells.filter(pa.array(is_filled)).unique())


def _are_classes(column: pa.ChunkedArray) -> bool:
    return 2 <= len(column.unique()) <= min(FEW_NUMBERS, len(column) / 2)


def counts_lines(values: Values) -> bool:
    """Return whether whole numbers differ in all rows, and are dense, evenly spaced or called an id."""
    x = values.array
    if values.kind != "numbers" or len(x) < 10 or (x[:100] % 1).any():
        return False
    if IDENTIFIER.search(values.name):
        return bool(len(np.unique(x)) > 0.9 * len(x) or x.min() > 2**53)  # float64 merges long ones
    if len(np.unique(x[:100])) < len(x[:100]):
        return False
    steps = np.diff(np.sort(x))
    return bool(steps.min() > 0 and np.mean(steps == steps.min()) > 0.8)
