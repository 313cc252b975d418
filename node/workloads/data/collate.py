"""Collation: items of a torch or Hugging Face data set become one batch."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, TypeAlias

import numpy as np
import torch

from node.learning.inputs import Inputs, leaves
from node.workloads.data.arrays import as_inputs
from node.workloads.data.labels import as_labels
from node.workloads.data.reader import Array, as_numpy
from protocol.data.labels import IGNORED
from protocol.errors import BadInput

Item: TypeAlias = Any
Collate: TypeAlias = Callable[[list[Item]], Item]

LABEL_KEYS = ("labels", "label", "y", "target")


def collate(items: list[Item], own: Collate | None, where: str) -> tuple[Inputs, Array]:
    """Return inputs and labels of some items; own: the user's function for it. Raises BadInput."""
    if own is not None:
        x, y = split_item(own(items), f"{where}: `collate` returns")
        if len(y := as_labels(y, where)) != len(items):
            raise BadInput(
                f"{where}: `collate` returns {len(y)} labels for {len(items)} items; return (inputs, "
                f"labels), with one row of labels for each item"
            )
        return torch.from_numpy(as_inputs(x, where)) if isinstance(x, np.ndarray) else x, y
    samples, labels = zip(*(split_item(item, f"{where}: an item is") for item in items), strict=True)
    return stack_samples(samples, where), stack_labels(labels, where)


def row_shapes(batch: tuple[Inputs, Item]) -> list[tuple[int, ...]] | None:
    """Return the shape of one sample in each tensor of a batch; None unless each has a row per sample."""
    x, y = leaves(batch[0]), batch[1]
    if all(isinstance(one, torch.Tensor) and one.shape[:1] == (len(y),) for one in x):
        return [tuple(one.shape[1:]) for one in (*x, y)]
    return None


def have_one_shape(batches: Sequence[tuple[Inputs, Item]]) -> bool:
    """Say whether batches could be concatenated without padding."""
    first, *others = map(row_shapes, batches)
    return first is not None and all(shapes == first for shapes in others)


def is_concatenation(whole: tuple[Inputs, Array], batches: Sequence[tuple[Inputs, Array]]) -> bool:
    """Say whether a batch consists of exactly the rows of some others."""
    columns = zip(leaves(whole), *map(leaves, batches), strict=True)
    return have_one_shape([whole, *batches]) and all(
        np.array_equal(as_numpy(one), np.concatenate([as_numpy(part) for part in parts]))
        for one, *parts in columns
    )


def label_key(keys: Iterable[str]) -> str | None:
    """Return the key of the label in a dict: a usual name, or the second of two keys."""
    names = list(keys)
    second = names[1] if len(names) == 2 and "attention_mask" not in names else None
    return next((name for name in LABEL_KEYS if name in names), second)


def split_item(item: Item, what: str) -> tuple[Item, Item]:
    """Return the sample and the label of an item or a batch; raises BadInput that begins with `what`."""
    if isinstance(item, Mapping):
        label = label_key(item)
        if label is None or len(item) < 2:
            raise BadInput(f"{what} a dict with {', '.join(map(str, item))}; give inputs and the key `label`")
        return without_label(item, label), item[label]
    if not isinstance(item, tuple | list) or len(item) < 2:
        raise BadInput(f"{what} a {type(item).__name__}; give (sample, label) pairs, or dicts")
    return item[0] if len(item) == 2 else tuple(item[:-1]), item[-1]


def without_label(item: Mapping[str, Item], label: str | None) -> Item:
    """Return the inputs of a dict; a single one has no name. Text beside numbers is left out."""
    others = {name: value for name, value in item.items() if name != label}
    inputs = {name: value for name, value in others.items() if not _is_text(value)} or others
    return inputs if len(inputs) > 1 else next(iter(inputs.values()))


def stack_samples(samples: Sequence[Item], where: str) -> Inputs:
    """Return samples as tensors; sequences of different lengths are padded with 0 at their end."""
    first = samples[0]
    if isinstance(first, Mapping):
        if any(not isinstance(one, Mapping) or one.keys() != first.keys() for one in samples):
            raise BadInput(f"{where}: items have different keys; give all {', '.join(first)}")
        return {name: stack_samples([one[name] for one in samples], f"{where}: {name}") for name in first}
    if isinstance(first, tuple) and any(np.ndim(one) for one in first):
        return tuple(stack_samples(column, where) for column in zip(*samples, strict=True))
    return torch.from_numpy(as_inputs(_padded(samples, 0, where), where))


def stack_labels(labels: Sequence[Item], where: str) -> Array:
    """Return labels as one array; those of tokens are padded with the label that does not count."""
    return as_labels(_padded(labels, IGNORED, where), where)


def _padded(values: Sequence[Item], fill: int, where: str) -> Array:
    arrays = list(map(as_numpy, values))
    shapes = sorted({array.shape for array in arrays})
    if len(shapes) == 1:
        return np.stack(arrays)
    shortest, longest = shapes[0], shapes[-1]
    is_image = len(longest) > 2 or (len(longest) == 2 and arrays[0].dtype == np.uint8)
    if is_image or not shortest or len({shape[1:] for shape in shapes}) > 1:
        remedy = "resize them" if is_image else "pad them, or put their length first"
        raise BadInput(
            f"{where}: samples have different shapes, such as {shortest} and {longest}; {remedy}, or give "
            f"hearsay.Dataset a `collate` function"
        )
    dtype = np.result_type(np.int8, *{array.dtype for array in arrays if array.size})
    if fill and dtype.kind == "f":  # a loss of numbers would learn the padding
        raise BadInput(f"{where}: labels are numbers of different lengths; pad them in a `collate` function")
    batch = np.full((len(arrays), *longest), fill, dtype)
    for row, array in zip(batch, arrays, strict=True):
        row[: len(array)] = array
    return batch


def _is_text(value: Item) -> bool:
    return isinstance(value[0] if isinstance(value, list) and value else value, str)
