"""Converts the files of an image set to arrays of pixels and labels, for training and testing."""

from collections.abc import Mapping
from dataclasses import dataclass

import numpy as np

from node.workloads.images.catalogue import NUM_CLASSES, ImageSet, Part
from node.workloads.images.cifar import RECORD_BYTES, parse_records
from node.workloads.images.idx import parse_idx
from protocol.arrays import Bytes, Float32s
from protocol.errors import BadInput
from protocol.partition import Indices


@dataclass(frozen=True)
class Images:
    """Arrays of an image set: training pixels, shape (n, channels, height, width), and the scaled test set.

    Labels have shape (n,). A device scales only its own training samples.
    """

    train_x: Bytes
    train_y: Indices
    test_x: Float32s
    test_y: Indices
    found: str
    """Which parts of the set were found; "complete" if none is missing."""


def assemble(image_set: ImageSet, contents: Mapping[str, bytes]) -> Images:
    """Convert the contents of the available parts, by name; raises BadInput that names an invalid part."""
    train_x, train_y = _pixels_and_labels(image_set, image_set.train, contents)
    test_x, test_y = _pixels_and_labels(image_set, image_set.test, contents)
    return Images(train_x, train_y, image_set.normalise(test_x), test_y, _found(image_set, contents))


def _pixels_and_labels(
    image_set: ImageSet, parts: tuple[Part, ...], contents: Mapping[str, bytes]
) -> tuple[Bytes, Indices]:
    there = [part for part in parts if part.name in contents]
    pixels, labels = [], []
    for part in there:
        try:
            if image_set.layout == "records":
                x, y = parse_records(contents[part.name])
                pixels.append(x)
                labels.append(y)
            elif not pixels:  # images first, then their labels
                pixels.append(parse_idx(contents[part.name], num_dimensions=3)[:, np.newaxis])
            else:
                labels.append(parse_idx(contents[part.name], num_dimensions=1))
        except ValueError as error:
            raise BadInput(f"{image_set.name}: {part.name}: {error}; download it again") from error
    x, y = np.concatenate(pixels), np.concatenate(labels)
    named = " and ".join(part.name for part in there)
    if x.shape[1:] != image_set.sample_shape or len(x) != len(y):
        raise BadInput(
            f"{image_set.name}: {named}: {len(x)} images of shape {x.shape[1:]} and {len(y)} labels; "
            f"expected equal numbers, and shape {image_set.sample_shape}"
        )
    if y.max(initial=0) >= NUM_CLASSES:
        raise BadInput(f"{image_set.name}: {named}: label {y.max()}; expected 0 to {NUM_CLASSES - 1}")
    return x, y.astype(np.int64)


def _found(image_set: ImageSet, contents: Mapping[str, bytes]) -> str:
    there, absent = [], []
    for part in image_set.parts:
        if part.name not in contents:
            absent.append(part.name)
        elif len(contents[part.name]) == part.num_bytes:
            there.append(part.name)
        else:
            num_records = len(contents[part.name]) // RECORD_BYTES
            there.append(f"only the first {num_records:,} records of {part.name}")
    if there == [part.name for part in image_set.parts]:
        return "complete"
    return ", ".join(there) + (f"; not {', '.join(absent)}" if absent else "")
