"""Samples in one array, which may be mapped into memory from a larger file."""

from collections.abc import Callable, Iterator

import numpy as np
import torch

from node.workloads.data.labels import as_labels, count_labels, merged_labels
from node.workloads.data.reader import Array, Reader, Scan, fingerprint, form_of, is_normalised
from node.workloads.tables.collapse import merged_by_float32
from protocol.data.labels import LabelKind, add_counts
from protocol.data.spelling import listed
from protocol.errors import BadInput
from protocol.host.progress import report_progress
from protocol.partition import Indices

NUM_CHANNELS = (1, 3, 4)
"""Numbers of channels of an image: grey, RGB, and RGB with transparency."""
CHUNK_BYTES = 2**23
"""Part of an array that is checked at a time."""


class ArrayReader(Reader):
    """Samples x, shape (num_samples, *sample_shape), with labels y."""

    def __init__(
        self,
        x: Array,
        y: Array,
        where: str = "data",
        *,
        num_classes: int = 0,
        convert: Callable[[Array], Array] | None = None,
        checked_as: str = "",
    ) -> None:
        """Raise BadInput that begins with `where` unless there is one label for each sample.

        num_classes: 0 if the labels tell. convert: makes samples ready for the model, instead of `as_inputs`.
        checked_as: identity of samples that are known to be sound, which saves reading them.
        """
        self._x, self._y, self._where = x, as_labels(y, where), where
        self._num_classes, self._checked_as = num_classes, checked_as
        self._convert = convert or (lambda samples: as_inputs(samples, where))
        self.is_lazy = isinstance(x, np.memmap)
        if len(x) != len(self._y) or not len(x):
            raise BadInput(f"{where}: {len(x)} samples and {len(y)} labels; give one label for each sample")

    def __len__(self) -> int:
        return len(self._y)

    @property
    def samples(self) -> Array:
        """All samples as they were given."""
        return self._x

    def read(self, rows: Indices, seed: int) -> tuple[torch.Tensor, Array]:
        """Return some rows. All rows in order are not copied: devices of a host share a mapped test set."""
        is_all = len(rows) == len(self) and bool((np.diff(rows) == 1).all()) and not self.is_lazy
        x = self._convert(self._x if is_all else np.asarray(self._x[rows]))
        return torch.from_numpy(np.require(x, requirements=["C", "W"])), self._y[rows]

    def labels(self, rows: Indices) -> Array:
        """Return the labels of some rows."""
        return self._y[rows]

    def scan(self, rows: Indices, wanted: LabelKind) -> Scan:
        """Check and count all rows, so that a class counts even if a subset lacks it."""
        counts = add_counts([count_labels(y, wanted, self._where) for _, y in _chunks(self._y)])
        if self._num_classes:
            counts = counts.model_copy(update={"largest": self._num_classes - 1})
        parts = [self._checked_as, *(fingerprint(y) for _, y in _chunks(self._y))]
        for start, chunk in () if self._checked_as else _chunks(self._x):
            x = chunk if chunk.dtype.kind in "biu" else self._convert(chunk)
            if x.dtype.kind == "f" and not np.isfinite(x).all():
                first = start + int(np.argwhere(~np.isfinite(x))[0, 0])
                raise BadInput(
                    f"{self._where}: sample {first} has values that are not finite; fill or remove them"
                )
            parts.append(fingerprint(x))
        of_samples = () if self._checked_as else merged_samples(self._x, self._where)
        warnings = (*of_samples, *merged_labels(self._y, wanted, self._where))
        some = self.read(rows[:: max(1, len(rows) // 8)], 0)[0]
        form = form_of(some).model_copy(update={"is_normalised": is_normalised(some)})
        return Scan(form, counts, fingerprint(parts), warnings=warnings)


def merged_samples(x: Array, where: str) -> tuple[str, ...]:
    """Return a warning if samples have numbers that are too close together for float32."""
    if not (places := merged_by_float32(x)):
        return ()
    return (
        f"{where}: the numbers at index {listed(map(str, places), 5)} of the samples are large and close "
        "together, and become equal in float32; subtract an offset from them",
    )


def as_inputs(x: Array, where: str) -> Array:
    """Return samples as float32 or int64; images of uint8 in [0, 1], with channels first. Raises BadInput."""
    if x.dtype == np.uint8 and x.ndim > 2:
        return _planes(x, where).astype(np.float32, order="C") / 255
    if x.dtype.kind == "O" and all(isinstance(one, int | float) for one in x.flat):  # a table of pandas
        return x.astype(np.float32)
    if x.dtype.kind not in "biuf":
        raise BadInput(
            f"{where}: samples have the type {x.dtype}; give numbers, or hearsay.Dataset a `collate` "
            f"function that makes them"
        )
    return x.astype(np.float32 if x.dtype.kind == "f" else np.int64, copy=False)


def _planes(pixels: Array, where: str) -> Array:
    """Return the pixels of images plane by plane, as torch wants them; without channels they are grey."""
    if pixels.ndim == 3:
        return pixels[:, np.newaxis]
    if pixels.ndim == 4 and pixels.shape[3] in NUM_CHANNELS:
        return pixels.transpose(0, 3, 1, 2)
    if pixels.ndim == 4 and pixels.shape[1] in NUM_CHANNELS:
        return pixels
    raise BadInput(
        f"{where}: images have the shape {pixels.shape[1:]}; give (height, width), (height, width, channels) "
        f"or (channels, height, width), or floats for other data"
    )


def _chunks(array: Array) -> Iterator[tuple[int, Array]]:
    """Yield the parts of an array, each with its first row."""
    step = max(1, CHUNK_BYTES // max(1, array[:1].nbytes))
    for start in range(0, len(array), step):
        report_progress()
        yield start, np.asarray(array[start : start + step])
