"""Readers: the rows of a data set, with labels as the user wrote them."""

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import Any, TypeAlias

import numpy as np
import numpy.typing as npt
import torch

from node.learning.inputs import Inputs
from node.workloads.tables.values import Values
from protocol.data.columns import Column, ColumnCounts
from protocol.data.labels import LabelCounts, LabelKind
from protocol.data.schema import SampleForm
from protocol.partition import Indices

Array: TypeAlias = npt.NDArray[Any]


@dataclass(frozen=True)
class Scan:
    """What one pass over some rows has found."""

    form: SampleForm
    counts: LabelCounts
    fingerprint: str
    notes: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()


class Reader(ABC):
    """Reads rows of a data set. All methods raise BadInput for samples or labels that cannot be used."""

    is_lazy = False
    """Whether a device reads each batch anew, instead of keeping its samples in memory."""

    @abstractmethod
    def __len__(self) -> int: ...

    @abstractmethod
    def read(self, rows: Indices, seed: int) -> tuple[Inputs, Array]:
        """Return the model's inputs and the labels; seed: of random augmentation."""

    def read_isolated(self, rows: Indices, seed: int) -> list[tuple[Inputs, Array]]:
        """Return the rows as batches in which no sample's inputs or label depend on another sample."""
        return [self.read(rows, seed)]

    @abstractmethod
    def labels(self, rows: Indices) -> Array:
        """Return only the labels."""

    @abstractmethod
    def scan(self, rows: Indices, wanted: LabelKind) -> Scan:
        """Check and count the rows that a run uses, or all rows if that is cheap."""

    def count_columns(self, rows: Indices) -> tuple[ColumnCounts, ...]:
        """Return counts and sums of each column, if this is a table."""
        return ()

    def column_values(self) -> Sequence[Values]:
        """Return the values of each column that `count_columns` summarises, if the data set is a table."""
        return ()

    def encoded(self, columns: tuple[Column, ...]) -> "Reader":
        """Return the reader that turns columns into features in this way, if this is a table."""
        return self


@dataclass(frozen=True, eq=False)
class RawSamples:
    """The samples of a file before any encoding."""

    columns: tuple[Values, ...] = ()
    unused: tuple[Values, ...] = ()
    """Identifiers and times that give no features."""
    array: Array | None = None
    """The samples, if they are an array and not columns."""


@dataclass(frozen=True, eq=False)
class Found:
    """A data set as it was found, before any split."""

    samples: Reader
    test: Reader | None = None
    """A test set apart."""
    is_test: npt.NDArray[np.bool_] | None = None
    """Marks of a test set among the samples."""
    groups: Array | None = None
    test_groups: Array | None = None
    times: Array | None = None
    """The values of `data.time` as numbers, NaN where they are missing."""
    raw: RawSamples | None = None
    """None unless the data are a table or an npz file."""
    test_raw: RawSamples | None = None
    files: str = ""
    """Which parts of a built-in image set were found."""
    has_images: bool = False
    """Whether samples are decoded from image files or PIL images."""
    input_names: tuple[str, ...] = ()
    """Columns of samples that are a DataFrame."""
    output_names: tuple[str, ...] = ()
    """Names that the data set gives to the indices of its classes, or to its columns of labels."""
    label_columns: tuple[str, ...] = ()
    """The columns of a table from which its labels were read."""
    unmatched_ignores: tuple[str, ...] = ()
    """The names in `data.ignore` that neither a table nor its test table has."""
    notes: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()


def as_numpy(values: object) -> Array:
    """Return values as an array; also a tensor that has a gradient, lies on a GPU, or is of bfloat16."""
    if isinstance(values, torch.Tensor):
        return (values.float() if values.dtype == torch.bfloat16 else values).numpy(force=True)
    return np.asarray(values)


def form_of(x: Inputs) -> SampleForm:
    """Return the form of one sample of a batch."""
    if not isinstance(x, torch.Tensor):
        return SampleForm(dtype="other")
    return SampleForm(shape=x.shape[1:], dtype="float32" if x.is_floating_point() else "int64")


def is_normalised(x: Inputs) -> bool:
    """Return whether a batch has images that leave [0, 1] by more than bicubic resizing overshoots."""
    return isinstance(x, torch.Tensor) and x.ndim == 4 and bool(((x < -0.25) | (x > 1.25)).any())


def fingerprint(*values: object) -> str:
    """Return a hash of arrays, tensors, texts and numbers, also nested; of other objects, of their type."""
    digest = sha256()
    for value in values:
        match value:
            case torch.Tensor():
                dense = value.detach().to_dense()
                part = fingerprint((dense.float() if dense.is_floating_point() else dense).numpy())
            case np.ndarray():
                digest.update(np.ascontiguousarray(value))
                part = str(value.shape)
            case Mapping():
                part = fingerprint(*sorted(value.items()))
            case list() | tuple():
                part = fingerprint(*value)
            case _:
                part = repr(value) if isinstance(value, str | bytes | int | float) else type(value).__name__
        digest.update(f"{part}\0".encode())
    return digest.hexdigest()[:16]
