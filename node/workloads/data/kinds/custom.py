"""Data that a function of the user returns."""

import inspect
from collections.abc import Iterator, Mapping, Sized
from contextlib import suppress
from dataclasses import replace
from functools import partial
from operator import length_hint

import numpy as np
import numpy.typing as npt
import torch

from node.learning.global_state.seeded import import_seeded, seeded
from node.workloads.data.arrays import ArrayReader
from node.workloads.data.collate import Collate, Item
from node.workloads.data.image_reader import GREY_MODES, ImageReader, ImageUse, image_modes, is_passed_on
from node.workloads.data.items import ItemReader, class_names
from node.workloads.data.kinds.problems import is_text, read_problems
from node.workloads.data.reader import Array, Found, Reader, as_numpy
from node.workloads.pretrained.texts import TextReader
from protocol.components.loader import call, load, short
from protocol.components.signature import signature
from protocol.data.spelling import shown
from protocol.dataset import Dataset
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import is_custom, thaw
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.learning import Data, Model


def takes_device(data: Data, seed: int) -> bool:
    """Say whether the function gets the device's number; with a default or option, `device` is the user's."""
    import_seeded("data.kind", data.kind, seed)
    parameter = _device_parameter(data)
    return parameter is not None and parameter.default is parameter.empty


def call_custom(data: Data, seed: int, device: int | None) -> Dataset:
    """Call the user's function, with the same random draws on all devices; raises BadInput."""
    import_seeded("data.kind", data.kind, seed)
    given = {"seed": seed} if device is None else {"seed": seed, "device": device}
    with seeded(seed, part=data.kind):
        dataset = call("data.kind", data.kind, given, thaw(data.options))
    if not isinstance(dataset, Dataset):
        raise BadInput(
            f"data.kind = {short(data.kind)}: returns {type(dataset).__name__}; return a hearsay.Dataset"
        )
    return dataset


def with_clients_of_function(experiment: Experiment) -> Experiment:
    """Return the experiment with a partition by groups, if its function returns the rows of each client."""
    data = experiment.data
    if not (data.clients and is_custom(data.kind) and takes_device(data, experiment.seed)):
        return experiment
    where = f"data.kind = {short(data.kind)} takes `device`, and so returns the rows of one client"
    if data.clients == "all":
        raise BadInput(f"data.clients = all: {where}; set the number of clients")
    if data.partition not in ("iid", "groups"):
        raise BadInput(f"data.partition = {short(data.partition)}: {where}; remove this setting")
    data = data.model_copy(update={"partition": "groups", "min_samples_per_device": 1})
    return experiment.model_copy(update={"data": data})


def _of_all_clients(data: Data, seed: int, where: str) -> Dataset:
    """Call the user's function for each of `data.clients`, and join the results, with a group for each."""
    own = [call_custom(data, seed, client) for client in range(int(data.clients))]
    x, y, groups = _joined({k: (one.x, one.y) for k, one in enumerate(own)}, where)
    tests = {k: (one.test_x, one.test_y) for k, one in enumerate(own) if length_hint(one.test_x)}
    test_x, test_y, test_groups = _joined(tests, f"{where}: test set") if tests else (None, None, None)
    return Dataset(x, y, test_x, test_y, groups, test_groups, own[0].collate)


def _joined(sets: Mapping[int, tuple[Item, Item]], where: str) -> tuple[Item, Item, Array]:
    """Join the samples and the labels of some clients; also return the client of each row."""
    samples, labels = [], []
    for client, (x, y) in sets.items():
        samples.append(as_items(x, f"{where}: client {client}"))
        if y is not None:
            labels.append(_by_position(y))
            _check_lengths(samples[-1], y, f"{where}: client {client}")
    groups = np.repeat(list(sets), list(map(len, samples)))
    return _concatenated(samples), _concatenated(labels) if labels else None, groups


def _concatenated(parts: list[Item]) -> Item:
    """Return one array if the parts are arrays that fit together, and otherwise a lazy data set."""
    arrays = [array for part in parts if (array := _as_array(part)) is not None]
    is_array = len(arrays) == len(parts) and len({array.shape[1:] for array in arrays}) == 1
    return np.concatenate(arrays) if is_array else torch.utils.data.ConcatDataset(parts)


def find_custom(
    data: Data,
    seed: int,
    device: int | None,
    of_texts: Model | None,
    *,
    has_problems: bool = False,
    image_use: ImageUse | None = None,
) -> Found:
    """Return the data set of the user's function; device: None for common data. Raises BadInput.

    of_texts: the model whose tokenizer reads the samples. image_use: None if PIL images are not decoded.
    """
    where, parameter = f"data.kind = {short(data.kind)}", _device_parameter(data)
    is_per_client = data.clients and takes_device(data, seed)
    dataset = _of_all_clients(data, seed, where) if is_per_client else call_custom(data, seed, device)
    has_no_test_rows = device is not None and length_hint(dataset.test_x, 1) == 0
    if has_no_test_rows:
        dataset = replace(dataset, test_x=None, test_y=None, test_groups=None)
    read = _problems if has_problems else partial(_reader, of_texts=of_texts)
    images, has_images = _image_readers(dataset, where, image_use) if image_use else ([], False)
    samples = images[0] if images else read(dataset.x, dataset.y, dataset.collate, where)
    if len(images) > 1:
        test: Reader | None = images[1]
    elif dataset.test_x is not None:
        test_x = in_order(dataset.test_x, column_names(dataset.x))
        test = read(test_x, dataset.test_y, dataset.collate, f"{where}: test set")
    else:
        test = None
    may_mean_number = parameter is not None and isinstance(parameter.default, int | None)
    common = f"{where}: all devices share its data; for data of each device, give `device` no default"
    return Found(
        samples,
        test,
        is_test=np.zeros(len(samples), np.bool_) if has_no_test_rows else None,
        groups=_groups(dataset.groups, len(samples), where),
        test_groups=_groups(dataset.test_groups, len(test or ()), f"{where}: test set"),
        has_images=has_images,
        input_names=column_names(dataset.x),
        output_names=class_names(dataset.x) if dataset.y is None else (),
        warnings=(*[common] * may_mean_number, *_other_numbering(dataset, where), *_unused(dataset, where)),
    )


def _unused(dataset: Dataset, where: str) -> Iterator[str]:
    """Yield a warning for each part of a data set that is dropped, although it would change the results."""
    if dataset.test_x is None and (dataset.test_y is not None or dataset.test_groups is not None):
        field = "test_groups" if dataset.test_y is None else "test_y"
        yield f"{where}: {field} is not used without test_x, so the test set is held out of x; give test_x"
    elif dataset.groups is None and dataset.test_groups is not None:
        yield f"{where}: test_groups is not used without groups; give both"
    for field in ("x", "y", "test_x", "test_y"):
        if isinstance(values := getattr(dataset, field), np.ma.MaskedArray) and values.mask.any():
            yield f"{where}: the mask of {field} is not used, so masked values count; fill or remove them"


def _image_readers(dataset: Dataset, where: str, use: ImageUse) -> tuple[list[ImageReader], bool]:
    """Return readers of the training and test set if they need decoding, and whether samples are images."""
    sets = {where: (dataset.x, dataset.y), f"{where}: test set": (dataset.test_x, dataset.test_y)}
    found, modes, are_listed = dict[str, Item](), set[str](), True
    for name, (x, y) in sets.items():
        if x is None:
            continue
        items = as_items(x, name)
        if dataset.collate is not None or isinstance(items, np.ndarray | torch.Tensor):
            return [], False
        found[name] = items if y is None else _Pairs(items, _by_position(y), name)
        is_listed = isinstance(items, list | tuple)
        if not (own := image_modes(found[name], name, of_all=is_listed)):
            return [], False
        modes, are_listed = modes | own, are_listed and is_listed and y is not None
    if is_passed_on(modes, use):
        return [], False
    if are_listed and modes in ({"L"}, {"RGB"}):  # as one array, which is faster
        return [], True
    return [ImageReader(items, name, grey=modes <= GREY_MODES) for name, items in found.items()], True


def _other_numbering(dataset: Dataset, where: str) -> list[str]:
    """Return a warning if the test set numbers classes otherwise, as an ImageFolder does that lacks one."""
    names = zip(class_names(dataset.x), class_names(dataset.test_x), strict=False)
    return [
        f"{where}: class {k} is {shown(one)}, and {shown(other)} in the test set, so the score is wrong; "
        "give both the same list of classes, or labels as text"
        for k, (one, other) in enumerate(names)
        if one != other
    ][:1]


def _device_parameter(data: Data) -> inspect.Parameter | None:
    parameters = signature(load("data.kind", data.kind)).parameters
    return None if "device" in thaw(data.options) else parameters.get("device")


def as_items(x: Item, where: str) -> Item:
    """Return samples as something with a length and indices from 0; raises BadInput."""
    if hasattr(x, "toarray"):
        raise BadInput(f"{where}: samples are a sparse matrix; give x.toarray()")
    if (
        not isinstance(x, Sized)
        or not hasattr(x, "__getitem__")
        or isinstance(x, torch.utils.data.IterableDataset)
    ):
        raise BadInput(
            f"{where}: samples are a {type(x).__name__}; give a data set with a length and indices"
        )
    if isinstance(x, Mapping) and any(hasattr(one, "column_names") for one in x.values()):
        raise BadInput(f"{where}: has the splits {', '.join(x)}; give one as x, and another as test_x")
    items = _Columns(x, where) if isinstance(x, Mapping) else _by_position(x)
    if not len(items):
        raise BadInput(f"{where}: has 0 samples; give at least one")
    return items


def _reader(x: Item, y: Item, collate: Collate | None, where: str, of_texts: Model | None = None) -> Reader:
    items = as_items(x, where)
    if of_texts and collate is None:
        return TextReader(items if y is None else _Pairs(items, _by_position(y), where), where, of_texts)
    if y is None:
        if (
            isinstance(items, list)
            and isinstance(items[0], list)
            and len(items[0]) > 2
            and not any(map(np.ndim, items[0]))
        ):
            raise BadInput(f"{where}: has rows of numbers without labels; give hearsay.Dataset(x, y)")
        return ItemReader(items, where, collate)
    samples, labels = _as_array(items), _as_array(y := _by_position(y))
    if collate is None and samples is not None and labels is not None:
        return ArrayReader(samples, labels, where)
    return ItemReader(_Pairs(items, y, where), where, collate)


def _problems(x: Item, y: Item, collate: Collate | None, where: str) -> Reader:
    items = as_items(x.to_dict("records") if hasattr(x, "columns") else x, where)
    if collate is not None or not is_text(items[0]):
        return _reader(x, y, collate, where)
    return read_problems(items if y is None else _Pairs(items, _by_position(y), where), where)


def column_names(x: Item) -> tuple[str, ...]:
    """Return the columns of a DataFrame; none for other samples."""
    return tuple(map(str, x.columns)) if hasattr(x, "iloc") and x.ndim == 2 else ()


def in_order(x: Item, names: tuple[str, ...]) -> Item:
    """Return the columns of a DataFrame in the order of training, if it has all their names."""
    places = {name: k for k, name in enumerate(column_names(x))}
    has_all = names and len(places.keys() & names) == len(names)
    return x.iloc[:, [places[name] for name in names]] if has_all else x


def _by_position(values: Item) -> Item:
    """Return values whose index counts rows from 0, which that of pandas, Arrow or Polars need not."""
    if hasattr(values, "to_pandas") and hasattr(values, "__array__"):
        return np.asarray(values)
    return values.to_numpy() if hasattr(values, "iloc") else values


def _as_array(values: Item) -> Array | None:
    """Return values as one array; None if they differ in shape, are dicts, or are read on demand."""
    if isinstance(values, np.ndarray | torch.Tensor | list | tuple | range):
        with suppress(ValueError):
            array = values if isinstance(values, np.memmap) else as_numpy(values)
            return None if array.dtype.kind == "O" and not np.isscalar(array.flat[0]) else array
    return None


def _groups(groups: npt.ArrayLike | None, num_samples: int, where: str) -> Array | None:
    if groups is None:
        return None
    array = np.asarray(groups)
    if array.shape != (num_samples,):
        raise BadInput(
            f"{where}: groups have the shape {array.shape} for {num_samples} samples; give one for each"
        )
    if array.dtype.kind == "O" and len(set(map(type, array))) > 1:
        raise BadInput(f"{where}: some groups are missing or of another type; give all as text or as numbers")
    return array


def _check_lengths(x: Item, y: Item, where: str) -> None:
    if len(x) != len(y):
        raise BadInput(f"{where}: {len(x)} samples and {len(y)} labels; give one label for each sample")


class _Columns:
    """Items from a dict of columns, as a tokenizer returns it."""

    def __init__(self, columns: Mapping[str, Item], where: str) -> None:
        self._columns = {name: _by_position(column) for name, column in columns.items()}
        lengths = {name: len(column) for name, column in columns.items()}
        if len(set(lengths.values())) != 1:
            raise BadInput(f"{where}: columns have the lengths {lengths}; give each one row for each sample")
        self._length = max(lengths.values())

    def __len__(self) -> int:
        return self._length

    def __getitem__(self, row: int) -> dict[str, Item]:
        return {name: column[row] for name, column in self._columns.items()}


class _Pairs:
    """Items from samples and labels that are given apart."""

    def __init__(self, samples: Item, labels: Item, where: str) -> None:
        _check_lengths(samples, labels, where)
        self._samples, self._labels = samples, labels
        self.targets = None if isinstance(samples, list | tuple | np.ndarray | _Columns) else labels
        """Listed labels spare reading all samples; those in memory are cheap to read and compare."""

    def __len__(self) -> int:
        return len(self._labels)

    def __getitem__(self, row: int) -> tuple[Item, Item]:
        return self._samples[row], self._labels[row]
