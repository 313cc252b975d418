"""Data sets that give one item at a time, as those of torch and Hugging Face; they stay where they are."""

from collections.abc import Iterator, Mapping
from functools import cached_property
from typing import Any

import numpy as np
import torch
from torch.utils.data import ConcatDataset, Subset

from node.learning.global_state.seeded import seeded
from node.learning.inputs import Inputs
from node.workloads.data.arrays import merged_samples
from node.workloads.data.collate import (
    Collate,
    Item,
    collate,
    have_one_shape,
    is_concatenation,
    label_key,
    split_item,
    stack_labels,
)
from node.workloads.data.labels import as_labels, count_labels, merged_labels
from node.workloads.data.reader import Array, Reader, Scan, as_numpy, fingerprint, form_of, is_normalised
from node.workloads.tables.collapse import spread
from protocol.components.loader import locate_error
from protocol.data.labels import LabelCounts, LabelKind, add_counts
from protocol.data.schema import SampleForm
from protocol.errors import BadInput, QuotingInput
from protocol.host.progress import report_progress
from protocol.partition import Indices

SCAN_BATCH = 64
NUM_PROBES = 256
"""Items that are read before a run if the data set lists its labels."""


class ItemReader(Reader):
    """Reads items by their index, and keeps nothing but their labels if these are single values."""

    is_lazy = True

    def __init__(self, items: Any, where: str, own: Collate | None = None, *, content: str = "") -> None:  # noqa: ANN401
        """own: the user's collate function. content: a hash of all items, if one is known."""
        self._items, self._where, self._collate, self._content = items, where, own, content
        self._labels: Array | None = None
        """Label of each row that was scanned."""
        self._has_floats = False
        """Whether some sample had floats; a batch that happens to have whole numbers then gets them, too."""

    def __len__(self) -> int:
        return len(self._items)

    def read(self, rows: Indices, seed: int) -> tuple[Inputs, Array]:
        """Read and collate some items."""
        with seeded(seed):
            return self._collated([self._item(row) for row in rows.tolist()], rows)

    @property
    def state(self) -> object:
        """All that reading may change, and that later batches may depend on."""
        return self._items, self._collate, self._has_floats

    def read_isolated(self, rows: Indices, seed: int) -> list[tuple[Inputs, Array]]:
        """Collate each item alone, so none is padded or mixed; return one batch if that has the same rows."""
        single_rows = list(rows[:, np.newaxis])
        if self._collate or self._varies:
            # A seed for each item, since the amount of random numbers that it draws may depend on it.
            alone = [self.read(row, seed + int(row[0])) for row in single_rows]
            whole = self.read(rows, seed) if have_one_shape(alone) else None
            return [whole] if whole and is_concatenation(whole, alone) else alone
        with seeded(seed):
            items = [self._item(row) for row in rows.tolist()]
        alone = [self._collated([item], row) for item, row in zip(items, single_rows, strict=True)]
        return [self._collated(items, rows)] if have_one_shape(alone) else alone

    def _collated(self, items: list[Item], rows: Indices) -> tuple[Inputs, Array]:
        if not self._collate and _has_tuple(items[0]) and self._are_parts_alike:
            items = [(list(sample), label) for sample, label in items]
        try:
            x, y = collate(items, self._collate, self._where)
        except BadInput as error:  # also amid training, since few items are read before it
            raise QuotingInput(str(error), f"{self._where}: some samples make no batch") from error
        if not self._collate and isinstance(x, torch.Tensor):
            self._has_floats |= x.is_floating_point()
            x = x.float() if self._has_floats else x
        for one in () if self._collate else x.values() if isinstance(x, Mapping) else (x,):
            if isinstance(one, torch.Tensor) and one.is_floating_point() and not _is_finite(one):
                row = rows[int((~one.isfinite()).nonzero()[0, 0])]
                raise BadInput(
                    f"{self._where}: sample {row} has values that are not finite; fill or remove them"
                )
        return x, y

    def labels(self, rows: Indices) -> Array:
        """Return the labels of rows that were scanned."""
        if self._labels is not None:
            return self._labels[rows]
        return stack_labels([label for _, y in self._batches(rows) for label in y], self._where)

    def scan(self, rows: Indices, wanted: LabelKind) -> Scan:
        """Read all rows once; only a few if the data set lists its labels, and these agree with the list."""
        probes = rows[probed_rows(len(rows))]
        listed = _listed_labels(self._items)
        scan = self._scan(rows if listed is None else probes, wanted)
        if listed is None:
            return scan
        if self._labels is None or self._labels[probes].tolist() != listed[probes].tolist():
            return self._scan(rows, wanted)
        self._labels = y = as_labels(listed, self._where)
        counts = count_labels(y, wanted, self._where)
        return Scan(scan.form, counts, fingerprint(scan.fingerprint, y), scan.notes, scan.warnings)

    def _scan(self, rows: Indices, wanted: LabelKind) -> Scan:
        first, again = (fingerprint(self.read(rows[:SCAN_BATCH], 0)) for _ in range(2))
        digest, counts, singles = fingerprint(len(self), self._content), list[LabelCounts](), []
        for x, y in self._batches(rows):
            if first == again and not self._content:
                digest = fingerprint(digest, x, y)
            if y.ndim == 1:
                singles.append(y)
            else:
                counts = [add_counts([*counts, count_labels(y, wanted, self._where)])]
        merged: tuple[str, ...] = ()
        if singles:
            labels = np.concatenate(singles)
            merged = merged_labels(labels, wanted, self._where)
            counts.append(count_labels(labels, wanted, self._where))
            self._labels = np.zeros(len(self), labels.dtype)
            self._labels[rows[: len(labels)]] = labels
            digest = fingerprint(digest, labels)
        form = self._form(rows)
        padded = "samples differ in length: each batch is padded with 0 to its longest one"
        unseeded = (
            f"{self._where}: an item differs when it is read again, so runs may not be reproducible, and "
            "only labels are compared between devices; change no state in __getitem__, and draw only from "
            "the global generators of torch, numpy.random or random"
        )
        notes = (padded,) if form.varies and not self._collate else ()
        warnings = (*[unseeded] * (first != again), *self._merged_samples(rows, form), *merged)
        return Scan(form, add_counts(counts), digest, notes, warnings)

    def _merged_samples(self, rows: Indices, form: SampleForm) -> tuple[str, ...]:
        """Inspect some samples before collation rounds them, if they are vectors."""
        if self._collate or len(form.shape) != 1:
            return ()
        with seeded(0):
            items = [self._item(row) for row in spread(rows, SCAN_BATCH).tolist()]
        x = [as_numpy(split_item(item, self._where)[0]) for item in items]
        return merged_samples(np.stack(x), self._where) if len({one.shape for one in x}) == 1 else ()

    @cached_property
    def _varies(self) -> bool:
        """Whether the first samples differ in length."""
        return not have_one_shape(
            [self.read(np.array([row]), 0) for row in range(min(len(self), SCAN_BATCH))]
        )

    @cached_property
    def _are_parts_alike(self) -> bool:
        """Whether samples that are tuples make one array, as two images do, instead of several inputs."""
        with seeded(0):
            rows = range(0, len(self), max(1, len(self) // SCAN_BATCH))
            return len({np.shape(part) for row in rows for part in self._item(row)[0]}) == 1

    def _form(self, rows: Indices) -> SampleForm:
        spread = rows[:: max(1, len(rows) // 8)]
        samples = [self.read(row[np.newaxis], 0)[0] for row in spread]
        found = {"varies": len(set(map(form_of, samples))) > 1, "is_collated": bool(self._collate)}
        found["is_normalised"] = any(map(is_normalised, samples))
        return form_of(samples[0]).model_copy(update=found)

    def _batches(self, rows: Indices) -> Iterator[tuple[Inputs, Array]]:
        for start in range(0, len(rows), SCAN_BATCH):
            yield self.read(rows[start : start + SCAN_BATCH], start)

    def _item(self, row: int) -> Item:
        report_progress()
        try:
            return self._items[row]
        except Exception as error:  # of a user's code, or of a library that it calls
            reason = error if isinstance(error, BadInput) else locate_error(error)
            raise BadInput(f"{self._where}: sample {row} cannot be read: {reason}") from error


def probed_rows(num_rows: int) -> list[int]:
    """Return up to NUM_PROBES rows from all over a data set."""
    return sorted(set(np.linspace(0, num_rows - 1, min(num_rows, NUM_PROBES)).astype(np.int64).tolist()))


def _is_finite(values: torch.Tensor) -> bool:
    return bool(values.sum().isfinite() or values.isfinite().all())  # a sum is far faster, but may overflow


def _has_tuple(item: Item) -> bool:
    return isinstance(item, tuple | list) and len(item) == 2 and isinstance(item[0], tuple)


def class_names(items: Item) -> tuple[str, ...]:
    """Return the names that a data set of torchvision or Hugging Face has for its classes, if it has any."""
    if isinstance(items, Subset):
        return class_names(items.dataset)
    if getattr(items, "target_transform", None):
        return ()
    features = getattr(items, "features", None)
    label = features.get(label_key(features)) if isinstance(features, Mapping) else None
    names = getattr(label, "names", None) or getattr(items, "classes", None)
    return tuple(map(str, names)) if isinstance(names, list | tuple) else ()


def _listed_labels(items: Item) -> Array | None:
    """Return the single label of each item if the data set lists them, by the conventions of its library."""
    if isinstance(items, Subset):
        listed = _listed_labels(items.dataset)
        return None if listed is None else listed[np.asarray(items.indices)]
    if isinstance(items, ConcatDataset):
        parts = [one for one in map(_listed_labels, items.datasets) if one is not None]
        return np.concatenate(parts) if len(parts) == len(items.datasets) else None
    if getattr(items, "target_transform", None):
        return None
    found = getattr(items, "targets", getattr(items, "labels", None))
    if hasattr(items, "with_format") and (key := label_key(items.column_names)):
        column = items.with_format(None).select_columns([key])
        found = column[:][key] if np.isscalar(column[0][key]) else None
    if not (isinstance(found, list | tuple) or hasattr(found, "__array__")):
        return None
    labels: Item = found
    is_single = len(labels) == len(items) and not np.ndim(next(iter(labels)))
    return np.asarray(labels) if is_single else None
