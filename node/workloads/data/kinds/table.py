"""Data in a table, whose columns become features once all devices have agreed on them."""

from collections.abc import Sequence

import numpy as np
import torch

from node.workloads.data.arrays import ArrayReader
from node.workloads.data.labels import as_labels, count_labels, label_offsets, merged_labels
from node.workloads.data.reader import Array, Found, RawSamples, Reader, Scan
from node.workloads.encoders.reader import encode_table
from node.workloads.pretrained.texts import TextReader
from node.workloads.tables.layout import OnlyHeader
from node.workloads.tables.table import Table, read_table
from node.workloads.tables.values import Values
from protocol.data.columns import Column, ColumnCounts
from protocol.data.labels import LabelKind
from protocol.data.schema import SampleForm
from protocol.experiment.base.site_files import is_per_device
from protocol.experiment.sections.learning import Data, Model
from protocol.partition import Indices


def find_table(
    file: str, test_file: str, data: Data, wanted: LabelKind, of_texts: Model | None, *, takes_floats: bool
) -> Found:
    """Read the table of an experiment, and its table for testing; raises BadInput.

    of_texts: the model whose tokenizer reads the columns of texts.
    takes_floats: whether the model does; others get an array of integers as it is, since it may hold tokens.
    """

    def reader(table: Table) -> Reader:
        if of_texts:
            return TextReader(list(zip(table.texts(), table.labels, strict=True)), table.file, of_texts)
        if data.has_encoder:
            return encode_table(_TableReader(table, centres_labels=data.standardise), table, data)
        if table.samples is None or (table.is_whole_array and takes_floats):
            return _TableReader(table, centres_labels=data.standardise)
        return ArrayReader(table.samples, table.labels, table.file)

    numeric = wanted in ("numbers", "multilabel")
    table = read_table(file, data, numeric_labels=numeric, as_texts=bool(of_texts))
    test, is_test = None, table.is_test
    try:
        if test_file:
            test = read_table(test_file, data, numeric_labels=numeric, as_texts=bool(of_texts))
    except OnlyHeader:
        if not is_per_device(data.test_file):
            raise
        is_test = np.zeros(len(table.labels), np.bool_)  # the device has no score
    return Found(
        reader(table),
        None if test is None else reader(test),
        is_test=is_test,
        groups=table.groups,
        test_groups=None if test is None else test.groups,
        times=table.times,
        raw=_raw(table),
        test_raw=None if test is None else _raw(test),
        output_names=tuple(table.label_names) if len(table.label_names) > 1 else (),
        label_columns=tuple(table.label_names),
        unmatched_ignores=tuple(
            one for one in table.unmatched_ignores if one in (test or table).unmatched_ignores
        ),
        notes=(*table.notes, *(() if test is None else test.notes)),
        warnings=(*table.warnings, *(() if test is None else test.warnings)),
    )


def _raw(table: Table) -> RawSamples:
    return RawSamples(tuple(table.values), table.unused, table.samples)


class _TableReader(Reader):
    """A table before the agreement: it has labels and counts, and no features yet."""

    def __init__(self, table: Table, *, centres_labels: bool) -> None:
        self._centres_labels = centres_labels
        self._table, self._file, self._labels = table, table.file, as_labels(table.labels, table.file)

    def __len__(self) -> int:
        return len(self._labels)

    def read(self, rows: Indices, seed: int) -> tuple[torch.Tensor, Array]:
        return torch.empty(len(rows), 0), self.labels(rows)

    def labels(self, rows: Indices) -> Array:
        return self._labels[rows]

    def scan(self, rows: Indices, wanted: LabelKind) -> Scan:
        counts = count_labels(self._labels, wanted, self._file)
        offsets = label_offsets(self._labels) if self._centres_labels and wanted == "numbers" else ()
        return Scan(
            SampleForm(),
            counts.model_copy(update={"unit": self._table.label_unit, "offsets": offsets}),
            self._table.fingerprint,
            warnings=() if offsets else merged_labels(self._labels, wanted, self._file),
        )

    def count_columns(self, rows: Indices) -> tuple[ColumnCounts, ...]:
        return self._table.count(rows)

    def column_values(self) -> Sequence[Values]:
        return self._table.values

    def encoded(self, columns: tuple[Column, ...]) -> Reader:
        return ArrayReader(self._table.features(columns), self._labels, self._file)
