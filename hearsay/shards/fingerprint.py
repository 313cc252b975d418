"""A short hash by which devices tell whether they split the same data in the same order.

It reads a few stored rows, and never calls the `__getitem__` of a data set, which may augment or decode.
"""

import re
from collections import UserDict
from collections.abc import Mapping, Sized
from hashlib import blake2b
from numbers import Number
from pathlib import PurePath
from typing import Any

import numpy as np
import torch
from torch.utils.data import ConcatDataset, Subset

from hearsay.shards.selection import is_hugging_face

NUM_ROWS = 32
MAX_DEPTH = 6
MAX_ROW_VALUES = 1024
_PATH = re.compile(r"[^<>\n]*/[^<>\s/]+|/.*")


def fingerprint(dataset: object, *columns: object) -> str:
    """Return the hash of a data set with its labels and groups."""
    try:
        described = [_describe(one, MAX_DEPTH) for one in (dataset, *columns)]
    except Exception:  # noqa: BLE001  # a check must not fail a script, whatever its data set holds
        described = [_length(dataset)]
    return blake2b(ascii(described).encode(), digest_size=4).hexdigest()


def _describe(data: Any, depth: int) -> object:  # noqa: ANN401
    """Return plain values that are equal for equal data, also on another host."""
    if isinstance(data, PurePath) or (
        isinstance(data, str) and len(data) < MAX_ROW_VALUES and _PATH.fullmatch(data)
    ):
        return PurePath(data).name  # each device may have a copy of the files in its own folder
    if isinstance(data, str | bytes):
        return len(data), data[:MAX_ROW_VALUES]
    if isinstance(data, Number):
        return f"{data:.3g}" if isinstance(data, float | np.floating) else str(data)
    if isinstance(data, torch.Tensor | np.ndarray):
        return _describe_array(data, NUM_ROWS if depth > 1 else 1)
    if not depth:
        return None
    return _describe_parts(data, depth)


def _describe_parts(data: Any, depth: int) -> object:  # noqa: ANN401
    if isinstance(data, Mapping):
        return [_describe(data[key], depth - 1) for key in sorted(data, key=str)[:NUM_ROWS]]
    if isinstance(data, list | tuple | range):
        inner = depth - 1 if len(data) <= NUM_ROWS else min(depth - 1, 2)  # the items are single samples
        return len(data), [_describe(data[row], inner) for row in _rows(len(data))]
    if isinstance(data, Subset):
        return _describe(data.indices, depth), _describe(data.dataset, depth)
    if isinstance(data, ConcatDataset):
        return _describe(data.datasets, depth)
    if hasattr(data, "iloc"):
        return len(data), _describe(data.iloc[_rows(len(data))].to_numpy().tolist(), 2)
    if is_hugging_face(data, "Dataset"):
        return len(data), _describe(data.with_format("arrow")[_rows(len(data))].to_pylist(), 3)
    if not (size := _length(data)) or not hasattr(data, "__dict__"):
        return None
    # Custom data sets keep their samples, files or labels in attributes.
    return size, [_describe(one, depth - 1) for one in vars(data).values() if _has_rows(one, size)]


def _describe_array(array: Any, num_rows: int) -> object:  # noqa: ANN401
    is_tensor = isinstance(array, torch.Tensor)
    if is_tensor and (array.layout != torch.strided or array.is_nested or array.is_quantized):
        return None
    rows = [array[row : row + 1] for row in _rows(len(array), num_rows)] if array.ndim else [array]
    described = []
    for row in rows:
        flat = row.reshape(-1)
        flat = flat[:: len(flat) // MAX_ROW_VALUES + 1]
        values = np.asarray(flat.tolist() if is_tensor else flat)
        if values.dtype.kind in "biufc":  # positive terms keep the rounding of a processor in the last digits
            described.append(_describe(np.nansum(np.abs(values) * np.arange(1, len(values) + 1)), 0))
        else:
            described.append(_describe(values.tolist(), 1))
    return tuple(array.shape), described


def _has_rows(value: object, size: int) -> bool:
    """Return whether an attribute has one entry for each sample, or consists of parts that have."""
    if isinstance(value, UserDict):  # such as the output of a tokenizer
        value = value.data
    if type(value) is dict:
        value = tuple(value.values())
    elif isinstance(value, Mapping):  # it may read its values from files
        return False
    if isinstance(value, list) and any(value[row] is None for row in _rows(len(value))):  # a cache
        return False
    if isinstance(value, tuple) and value and all(_length(one) == size for one in value):
        return True
    return _length(value) == size and not isinstance(value, str)


def _length(value: object) -> int:
    try:
        return len(value) if isinstance(value, Sized) else 0
    except TypeError, NotImplementedError:  # a tensor without dimensions, a sparse matrix or a stream
        return 0


def _rows(size: int, number: int = NUM_ROWS) -> list[int]:
    number = min(number, size)
    return [k * size // number for k in range(number)]
