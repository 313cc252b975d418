"""Tables in npz files: samples x and labels y, or an array for each column."""

import zlib
from collections.abc import Collection, Sequence
from io import BytesIO
from zipfile import BadZipFile

import numpy as np
import pyarrow as pa

from node.host.array_cache import Array, Arrays
from node.workloads.tables.cells import USUAL_LABELS, Cells
from node.workloads.tables.frames import from_arrow, from_matrix, to_arrow
from node.workloads.tables.key_columns import may_be_key, unused_arrays
from node.workloads.tables.values import GROUP_ARRAYS
from protocol.data.spelling import listed, match_names, shown
from protocol.dataset import USE_A_FUNCTION
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Data
from protocol.host.storage.decompression import check_size

SAMPLES = ("x", "x_train")


def read_npz(content: bytes, source: str, data: Data) -> Cells:
    """Return the cells of the training samples, and below them those of `x_test`; raises BadInput."""
    arrays, objects = _load(content, source)
    x_name = _find(SAMPLES, arrays)
    named = [*(data.label_columns or [_find(USUAL_LABELS, [*arrays, *objects])]), data.group, data.test]
    named.append(data.time)
    if not data.test and _find(["x_test"], [*arrays, *objects]):
        named += [f"{name.removesuffix('_train')}_test" for name in ("x", *named)]
    for name in (x_name or _find(SAMPLES, objects), *named):
        if (found := _find([name], [*arrays, *objects])) in objects:
            raise BadInput(
                f"{source}: has arrays of Python objects, which are unsafe to load, and {shown(found)} is "
                "one; save texts with astype(str), and sequences of unequal length as lists in Parquet"
            )
    vectors = {name: to_arrow(array) for name, array in arrays.items() if not x_name and array.ndim == 1}
    if len(vectors) == len(arrays) and len({len(vector) for vector in vectors.values()}) == 1:
        ignored = [objects[k] for k in match_names(data.ignore, objects).values()]
        blank = pa.nulls(len(next(iter(vectors.values()))))
        cells = from_arrow(pa.table(vectors | dict.fromkeys(ignored, blank)), source, data)
        if lost := listed(name for name in objects if name not in ignored):
            cells.warnings.append(f"left out as Python objects: {lost}; use astype(str), or data.ignore")
        return cells
    if objects and not arrays:
        raise BadInput(f"{source}: has only Python objects, which are unsafe to load; {USE_A_FUNCTION}")
    if not x_name:
        raise BadInput(f"{source}: has no array x, but {listed(arrays)}; name the samples x")
    x, test_name = arrays[x_name], "" if data.test else _find(["x_test"], arrays)
    labels = [_find([name], arrays) for name in data.label_columns] or [_find(USUAL_LABELS, arrays)]
    group, marks, time = (_find([name], arrays) for name in (data.group, data.test, data.time))
    others = {name: arrays[name] for name in (*labels, group, marks, time) if name}
    _refuse_lengths(x, others, source)
    tests = {name: _find([f"{name.removesuffix('_train')}_test"], arrays) for name in others}
    has_test = bool(test_name) and all(tests[name] for name in labels if name)
    if has_test:
        _refuse_lengths(arrays[test_name], {name: arrays[name] for name in tests.values() if name}, source)
        for name, array in others.items():
            test = arrays[tests[name]] if tests[name] else _new_group(array, len(arrays[test_name]))
            others[name] = _joined(array, test, f"{source}: {name}")
        x = _joined(x, arrays[test_name], f"{source}: {x_name}")
    cells = _samples(x, source, data)
    if has_test:
        cells.arrays["is_test"] = np.arange(len(x)) >= len(arrays[x_name])
    elif test_name:
        cells.warnings.append(f"{test_name} is left out, since it has no labels; name them y_test")
    cells.other_arrays = [name for name in arrays if name != x_name]
    for name, array in others.items():
        is_number = array.dtype.kind in "biuf"
        if name in labels and array.ndim > 1 and is_number and len(labels) == 1:
            cells.arrays["labels"] = array.astype(
                {"f": np.float64, "b": bool}.get(array.dtype.kind, np.int64)
            )
            continue
        if array.size != len(array):
            raise BadInput(f"{source}: {name} has the shape {array.shape}; give one value for each sample")
        if name == group:
            cells.arrays["groups"] = array.ravel()
        vector = array.ravel().astype(bool) if name == marks and is_number else array.ravel()
        cells.columns.update(from_arrow(pa.table({name: to_arrow(vector)}), source, data).columns)
    for name, array in arrays.items():
        is_key = name.casefold() in GROUP_ARRAYS or may_be_key(name)
        is_vector = array.shape == (len(x),) and array.dtype.kind in "iufUM"
        if is_key and is_vector and name not in (x_name, *labels, group, marks):
            columns = from_arrow(pa.table({name: to_arrow(array)}), source, data).columns
            cells.arrays |= unused_arrays(columns, data, "")
    return cells


def _load(content: bytes, source: str) -> tuple[Arrays, list[str]]:
    """Return the arrays of an npz file, and the names of those that need pickle; raises BadInput."""
    arrays, objects = {}, []
    try:
        with np.load(BytesIO(content), allow_pickle=False) as file:
            check_size(sum(member.file_size for member in file.zip.infolist()), len(content), source)
            for name in file.files:
                try:
                    arrays[name] = np.atleast_1d(file[name])
                except ValueError as error:
                    if "allow_pickle" not in str(error):  # numpy has no class for this error
                        raise
                    objects.append(name)
    except (ValueError, OSError, EOFError, MemoryError, BadZipFile, zlib.error) as error:
        raise BadInput(f"{source}: cannot be read ({error}); save it again with numpy.savez") from error
    return arrays, objects


def _find(names: Sequence[str], arrays: Collection[str]) -> str:
    return next((list(arrays)[k] for k in match_names(names, list(arrays)).values()), "")


def _refuse_lengths(x: Array, others: Arrays, source: str) -> None:
    for name, array in others.items():
        if len(array) != len(x):
            raise BadInput(f"{source}: {len(x)} samples and {len(array)} of {name}; give one for each sample")


def _new_group(groups: Array, length: int) -> Array:
    """Return one further group for a test set without groups; it is sorted last."""
    last = np.unique(groups)[-1] if groups.size else 0
    further = f"{np.asarray(last).astype(str)} (test)" if groups.dtype.kind in "US" else last + np.int64(1)
    return np.full((length, *groups.shape[1:]), further)


def _joined(train: Array, test: Array, where: str) -> Array:
    # Pixels are known by their type, which a common type would hide.
    are_alike = train.ndim < 3 or (train.dtype == np.uint8) == (test.dtype == np.uint8)
    if train.shape[1:] != test.shape[1:] or train.dtype.names != test.dtype.names or not are_alike:
        raise BadInput(
            f"{where} is {train.dtype} of the shape {train.shape[1:]}, in the test set {test.dtype} of the "
            f"shape {test.shape[1:]}; save both alike"
        )
    return np.concatenate([train, test])


def _samples(x: Array, source: str, data: Data) -> Cells:
    if x.dtype.kind == "c" or (x.ndim > 2 and x.dtype.kind not in "biuf"):
        raise BadInput(f"{source}: the samples have the type {x.dtype}; give real numbers")
    if (x.ndim != 2 or data.has_encoder) and x.dtype.kind in "biuf":
        return Cells(source, np.arange(1, len(x) + 1), arrays={"samples": x})
    cells = from_matrix(x if x.dtype.names or x.ndim == 2 else x[:, np.newaxis], source, data)
    if x.dtype.kind in "biu" and not (data.ignore or data.categories or data.missing):
        cells.arrays["samples"] = x
    return cells
