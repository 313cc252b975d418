"""The JSON files of LEAF (Caldas et al., arXiv 1812.01097); each user is a group."""

import json
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

import numpy as np

from node.workloads.data.arrays import ArrayReader
from node.workloads.data.collate import Item
from node.workloads.data.kinds.image_folder import SUFFIXES, files_below, split_folders
from node.workloads.data.labels import as_labels
from node.workloads.data.reader import Array, Found
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Data
from protocol.host.progress import report_progress
from protocol.host.storage.text_file import decode_text

FEMNIST_SHAPE = (1, 28, 28)
TWEET_FIELDS = 5
"""Sent140 has id, date, query, user and text; some versions add the name of the split."""
TWEET_BYTES = 160
TEXT_AS_NUMBERS = "this model learns little from texts; give model.kind one that embeds their 256 byte values"


def find_leaf(data: Data, *, takes_floats: bool) -> Found:
    """Read a file, a folder of files, or a folder with `train` and `test`; raises BadInput.

    takes_floats: whether the model does.
    """
    train, test = split_folders(data)
    x, y, groups = read_leaf(train)
    warnings = (TEXT_AS_NUMBERS,) if takes_floats and x.dtype == np.uint8 else ()
    found = Found(ArrayReader(x, y, str(train)), groups=groups, warnings=warnings)
    if test is None:
        return found
    x, y, test_groups = read_leaf(test)
    return replace(found, test=ArrayReader(x, y, str(test)), test_groups=test_groups)


def leaf_samples(samples: Sequence[Item]) -> Array:
    """Return numbers as float32, 784 of them as an image, and text as its bytes; raises ValueError."""
    first = samples[0]
    if isinstance(first, str):
        if first.lower().endswith(SUFFIXES):
            raise ValueError("samples are names of images")
        return _bytes(samples, max(map(len, samples)))
    if isinstance(first, list) and len(first) >= TWEET_FIELDS and isinstance(first[TWEET_FIELDS - 1], str):
        return _bytes([one[TWEET_FIELDS - 1] for one in samples], TWEET_BYTES)
    x: Array = np.asarray(samples, np.float32)
    return x.reshape(-1, *FEMNIST_SHAPE) if x.shape[1:] == (np.prod(FEMNIST_SHAPE),) else x


def _bytes(texts: Sequence[str], length: int) -> Array:
    rows = b"".join(text.encode(errors="replace")[:length].ljust(length, b"\0") for text in texts)
    return np.frombuffer(rows, np.uint8).reshape(len(texts), length)


def read_leaf(place: Path) -> tuple[Array, Array, Array]:
    """Return samples, labels and the user of each, in the order of the files; raises BadInput."""
    files = (
        [one for one in files_below(place) if one.suffix.lower() == ".json"] if place.is_dir() else [place]
    )
    users = [user for file in files for user in _users(file)]
    if not users:
        raise BadInput(f"{place}: has no samples in JSON files of LEAF; name its folder `data`")
    names, x, y = zip(*users, strict=True)
    for arrays in (x, y):
        if other := next(
            (name for name, one in zip(names, arrays, strict=True) if one.shape[1:] != arrays[0].shape[1:]),
            "",
        ):
            raise BadInput(f"{place}: users {names[0]} and {other} have different shapes; give all the same")
    groups = np.repeat(names, list(map(len, y)))
    return np.concatenate(x), np.concatenate(y), groups


def _users(file: Path) -> Iterator[tuple[str, Array, Array]]:
    """Yield name, samples and labels of each user with samples."""
    try:
        content = json.loads(decode_text(file.read_bytes(), str(file))[0])
    except (OSError, ValueError, RecursionError) as error:
        raise BadInput(f"{file}: cannot be read as JSON ({error})") from error
    users = content.get("user_data") if isinstance(content, dict) else None
    if not isinstance(users, dict):
        raise BadInput(f'{file}: is not a LEAF file; it needs "user_data", with "x" and "y" of each user')
    for name, user in users.items():
        report_progress()
        where = f"{file}: user {name}"
        x, y = (user.get(key) if isinstance(user, dict) else None for key in "xy")
        if not isinstance(x, list) or not isinstance(y, list) or len(x) != len(y):
            raise BadInput(f'{where}: needs lists "x" and "y" of the same length')
        try:
            if x:
                yield name, leaf_samples(x), as_labels(y, where)
        except (ValueError, TypeError, AttributeError, IndexError) as error:
            raise BadInput(
                f"{where}: {error!s:.80}; give numbers or text, or use a custom data function"
            ) from error
