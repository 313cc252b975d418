"""Arrays of labels: counted for the agreement of devices, and encoded as agreed."""

from collections import Counter
from collections.abc import Callable
from math import floor, log10

import numpy as np
import numpy.typing as npt

from node.workloads.data.reader import Array, Reader, as_numpy
from node.workloads.tables.collapse import merged_by_float32
from node.workloads.tables.values import moments_of
from protocol.data.labels import (
    IGNORED,
    MAX_CLASSES,
    Class,
    ClassSizes,
    LabelCode,
    LabelCounts,
    LabelKind,
    class_indexer,
)
from protocol.data.precision import Moments, is_narrow, pooled
from protocol.errors import BadInput
from protocol.partition import Indices, Labels

ROWS_AT_ONCE = 256
"""The labels of all pixels of a lazy data set may not fit into memory."""


def as_labels(labels: npt.ArrayLike, where: str) -> Array:
    """Return labels as an array of numbers or of text; raises BadInput that begins with `where`."""
    y = as_numpy(labels)
    if y.dtype.kind == "O":  # as pandas keeps text
        values = y.ravel().tolist()
        for k, value in enumerate(values):
            if not isinstance(value, str | int | float | np.generic) or value != value:
                raise BadInput(f"{where}: label {k} is {value!r:.40}; give text or a number, or leave it out")
        y = np.array(values).reshape(y.shape)
    y = np.char.decode(y, errors="replace") if y.dtype.kind == "S" else y
    if y.dtype.kind not in "Ubiuf" or not y.ndim:
        raise BadInput(
            f"{where}: labels are {y.dtype} of shape {y.shape}; give text or numbers for each sample"
        )
    if y.dtype.kind == "U" and y.size != len(y):
        raise BadInput(f"{where}: a sample has several labels as text; give indices, or 0 and 1 for each")
    return y.ravel() if y.dtype.kind == "U" else y


def count_labels(y: Array, wanted: LabelKind, where: str) -> LabelCounts:
    """Count what is needed to encode labels for a task; raises BadInput that begins with `where`."""
    is_text, is_float = y.dtype.kind == "U", y.dtype.kind == "f"
    if is_text and wanted in ("numbers", "multilabel"):
        raise BadInput(
            f"{where}: labels are text, and the task needs numbers; set task.kind = classification"
        )
    if is_float and not np.isfinite(y).all():
        raise BadInput(f"{where}: {np.count_nonzero(~np.isfinite(y)):,} numbers of the labels are not finite")
    if wanted == "numbers":
        return LabelCounts(num_samples=len(y), shape=y.shape[1:], is_float=is_float)
    is_whole, is_single = not is_text and not (is_float and (y % 1).any()), y.size == len(y)
    values, numbers = np.unique(y if is_text or is_whole else y[:0], return_counts=True)
    if is_text and len(values) > MAX_CLASSES:
        raise BadInput(f"{where}: has {len(values):,} classes; at most {MAX_CLASSES:,} are possible")
    counted = values[values != IGNORED] if is_whole else np.zeros(0)
    named = values.tolist() if is_single and len(values) <= MAX_CLASSES else []
    is_matrix = y.ndim == 2 and not is_single
    return LabelCounts(
        num_samples=len(y),
        shape=y.shape[1:],
        is_float=is_float,
        is_whole=is_whole,
        is_distribution=is_matrix and bool(y.min() >= 0) and np.allclose(y.sum(1), 1, atol=1e-3),
        least=int(counted.min(initial=0)),
        largest=int(counted.max(initial=0)),
        values=tuple(zip(map(int, named) if is_float else named, numbers.tolist(), strict=False)),
    )


def class_sizes(reader: Reader, rows: Indices, counts: LabelCounts) -> ClassSizes:
    """Count the classes of some rows; probabilities count for the most likely class. counts: of all rows."""
    sizes = Counter[Class]()
    for start in range(0, len(rows), ROWS_AT_ONCE):
        y = reader.labels(rows[start : start + ROWS_AT_ONCE])
        y = y.argmax(1) if counts.is_distribution else y.ravel()
        sizes.update(dict(count_labels(y, "classes", "data").values))
    return tuple((label, size) for label, size in sizes.items() if label != IGNORED)


def label_offsets(y: Array) -> tuple[float, ...]:
    """Return a round number near the mean of each output that float32 would blur, and 0 for the others.

    The result is empty if no output needs an offset.
    """

    def offset(x: npt.NDArray[np.float64]) -> float:
        if np.abs(x).max() > np.finfo(np.float32).max or np.array_equal(x, x.astype(np.float32)):
            return 0
        mean, deviation = pooled([(len(x), moments_of(x))])
        return round(mean, -floor(log10(deviation))) if deviation and is_narrow(mean, deviation) else 0

    offsets = tuple(map(offset, y.reshape(len(y), -1).astype(np.float64).T))
    return offsets if any(offsets) else ()


def label_moments(y: Array) -> tuple[Moments, ...]:
    """Return the mean and variance of each output."""
    return tuple(map(moments_of, y.reshape(len(y), -1).astype(np.float64).T))


def merged_labels(y: Array, wanted: LabelKind, where: str) -> tuple[str, ...]:
    """Return a warning if the task gets labels as float32, and they are too close together for it."""
    if (wanted == "numbers" or (wanted == "auto" and y.dtype.kind == "f")) and merged_by_float32(y):
        return (
            f"{where}: labels are large and close together, and become equal in float32; subtract an offset",
        )
    return ()


def label_encoder(code: LabelCode) -> Callable[[Array], Labels]:
    """Return the function that turns the user's labels into those of the task."""
    index = class_indexer(code) if code.classes else None

    def encode(y: Array) -> Labels:
        y = y.reshape(len(y)) if code.kind == "classes" else y
        if code.offsets:
            y = y - np.reshape(code.offsets, y.shape[1:])
        if not index:
            return y.astype(np.float32 if code.is_float else np.int64)
        values, inverse = np.unique(y, return_inverse=True)
        return np.array([index(value) for value in values.tolist()], np.int64)[inverse]

    return encode
