"""Selects the samples of one device from the kinds of data set that scripts have."""

import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Set, Sized
from contextlib import suppress
from copy import copy
from dataclasses import dataclass, replace
from functools import partial
from random import Random
from typing import Any

import numpy as np
import torch
from torch.utils.data import DataLoader, Dataset, IterableDataset, Subset

from node.script.shard_record import Position, shard_record
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Data
from protocol.host.notes import note, warn
from protocol.partition import Indices, partition


@dataclass(frozen=True)
class Selection:
    """The arguments of a call of `hearsay.shard`."""

    position: Position
    labels: object
    groups: object
    contiguous: bool
    equal: bool = False

    def check_order(self, dataset: object) -> None:
        """Point out that random samples of a sequence of tokens are no text."""
        is_vector = isinstance(dataset, torch.Tensor | np.ndarray) and dataset.ndim == 1
        if (
            is_vector
            and "int" in str(getattr(dataset, "dtype", ""))
            and self.labels is None
            and not self.contiguous
        ):
            note("hearsay.shard: picks single integers at random; if they are tokens, pass contiguous=True")

    def of(self, dataset: Any) -> object:  # noqa: ANN401
        """Return the device's part; raises BadInput."""
        if isinstance(dataset, Mapping):
            named = {"labels": self.labels, "groups": self.groups}
            each = replace(self, **{k: dataset.get(v, v) for k, v in named.items() if isinstance(v, str)})
            parts = {name: each.of(one) for name, one in dataset.items()}
            return type(dataset)(parts) if is_hugging_face(dataset, "DatasetDict") else parts  # type: ignore[call-arg]
        if isinstance(dataset, tuple) and all(map(_is_collection, dataset)):
            return tuple(map(self.of, dataset))
        has_index = isinstance(dataset, Sized) and hasattr(dataset, "__getitem__")
        is_name = isinstance(dataset, str | bytes) and not self.contiguous
        if (
            is_name
            or isinstance(dataset, DataLoader | Set)
            or not (has_index or isinstance(dataset, Iterable))
        ):
            raise BadInput(
                f"hearsay.shard: cannot split a {type(dataset).__name__}; pass the samples themselves, as a "
                "data set, tensor, array or list"
            )
        if isinstance(dataset, IterableDataset) or not has_index:
            return self._of_stream(dataset)
        return _take(dataset, self._range(dataset) if self.contiguous else self._indices(dataset))

    def _range(self, dataset: Sized) -> slice:
        device, size, devices = self.position.device, len(dataset), self.position.sharding.devices
        if self.labels is not None or self.groups is not None or size < devices:
            raise BadInput(f"hearsay.shard: contiguous=True needs {devices} samples, and no labels or groups")
        own = range(device * size // devices, (device + 1) * size // devices)
        if self.equal:
            own = own[: size // devices]
        length, rank = self._per_rank(len(own)), self.position.rank
        return slice(own.start + rank * length, own.start + (rank + 1) * length)

    def _per_rank(self, num_samples: int) -> int:
        """Return the same length for all ranks of the device, since they take each step together."""
        if 0 < num_samples < (num_ranks := self.position.num_ranks):
            raise BadInput(f"hearsay.shard: {num_ranks} ranks cannot share {num_samples} samples; add some")
        return num_samples // num_ranks

    def _indices(self, dataset: Sized) -> Indices:
        device, sharding, rank, num_ranks = self.position
        data, classes, groups = sharding.data, np.zeros(len(dataset), np.int64), None
        if data.partition in ("dirichlet", "shards") and self.labels is not None:
            classes = _numbered(dataset, self.labels, "labels")
        elif data.partition == "groups" and self.groups is not None:
            groups = _numbered(dataset, self.groups, "groups")
        elif data.partition not in ("iid", "quantity"):
            needed, data = "groups" if data.partition == "groups" else "labels", Data()
            note(f"hearsay.shard: without {needed}, {len(dataset):,} samples are split into IID parts")
        if data == Data():  # the samples may be a few files
            data = Data(min_samples_per_device=1)
        shard_record().has_partitioned |= data.partition != "iid"
        parts = partition(classes, sharding.devices, data, seed=sharding.seed, groups=groups, tell=warn)
        own = parts[device]
        if self.equal:  # parts may be sorted by class, so the repeated samples are spread evenly
            size = max(map(len, parts))
            own = own[np.arange(size) * len(own) // size]
        return own[rank::num_ranks][: self._per_rank(len(own))]

    def _of_stream(self, dataset: Any) -> object:  # noqa: ANN401
        if self.equal:
            raise BadInput("hearsay.shard: equal=True needs a length; pass list(dataset), or limit the steps")
        is_labelled = self.labels is not None or self.groups is not None
        if self.contiguous or (is_labelled and self.position.sharding.data.partition != "iid"):
            raise BadInput("hearsay.shard: an iterable data set has only IID parts; pass list(dataset)")
        device, sharding, rank, num_ranks = self.position
        is_own = partial(_is_own, device, sharding.devices, sharding.seed)
        if is_hugging_face(dataset, "IterableDataset"):
            own = dataset.filter(is_own, with_indices=True)
            if num_ranks == 1:
                return own
            of_rank = partial(_mask_of_rank, rank, num_ranks)
            return own.filter(of_rank, with_indices=True, batched=True, batch_size=num_ranks)
        stream = _Stream(dataset, is_own, self.position)
        return iter(stream) if isinstance(dataset, Iterator) and not isinstance(dataset, Dataset) else stream


class _Stream(IterableDataset[object]):
    def __init__(
        self, dataset: Iterable[object], is_own: Callable[[object, int], bool], position: Position
    ) -> None:
        self.dataset, self._is_own = dataset, is_own
        self._rank, self._num_ranks = position.rank, position.num_ranks

    def __iter__(self) -> Iterator[object]:
        own = (sample for index, sample in enumerate(self.dataset) if self._is_own(sample, index))
        return (block[self._rank] for block in zip(*[own] * self._num_ranks, strict=False))


def _mask_of_rank(rank: int, num_ranks: int, _samples: object, indices: list[int]) -> list[bool]:
    """Select a rank's sample of a complete block; with one more step than the others, a rank would hang."""
    return [len(indices) == num_ranks and number == rank for number in range(len(indices))]


def _is_own(device: int, devices: int, seed: int, _sample: object, index: int) -> bool:
    """Deal each block of samples with a random offset, since a stream may cycle through its classes."""
    return (index + Random(seed << 64 | index // devices).randrange(devices)) % devices == device  # noqa: S311


def is_hugging_face(dataset: object, kind: str) -> bool:
    """Return whether a data set is of the named class of `datasets`, without importing that package."""
    return isinstance(dataset, getattr(sys.modules.get("datasets"), kind, ()))


def _is_collection(one: object) -> bool:
    """Say whether an item of a tuple is a data set, and not a sample."""
    return isinstance(one, list | Dataset) or len(getattr(one, "shape", ())) > 0


def _take(dataset: Any, rows: Indices | slice) -> object:  # noqa: ANN401
    if isinstance(dataset, torch.Tensor | np.ndarray | str | bytes):
        return dataset[rows]
    if hasattr(dataset, "iloc"):
        return dataset.iloc[rows]
    indices = range(len(dataset))[rows] if isinstance(rows, slice) else rows.tolist()
    if is_hugging_face(dataset, "Dataset"):
        return dataset.select(indices)
    if isinstance(dataset, list | tuple | range):
        return [dataset[index] for index in indices]
    if type(dataset) is Subset:  # of random_split; alone, a script sets `train.dataset.transform`
        split = _Shard(dataset.dataset, dataset.indices)
        object.__setattr__(split, "__dict__", vars(dataset))  # later changes of the split must count
        dataset = split
    return _Shard(dataset, indices)


class _Shard(Subset[object]):
    """Has the attributes of its data set, which a script gets in its place when it runs alone."""

    def __getattr__(self, name: str) -> object:
        if name.startswith("__") or name in ("dataset", "indices"):  # unpickling asks before they exist
            raise AttributeError(name)
        value = getattr(self.dataset, name)
        if _has_rows(name, value, len(self.dataset)):  # type: ignore[arg-type]
            take = partial(_take, rows=np.array(self.indices, np.int64))
            value = tuple(map(take, value)) if name == "tensors" else take(value)
            vars(self)[name] = value  # a loop may index it for each sample
        return value

    def __setattr__(self, name: str, value: object) -> None:
        if name == "dataset" and isinstance(split := vars(self).get(name), _Shard):
            is_whole = isinstance(value, Sized) and len(value) == len(split.dataset) > len(split)  # type: ignore[arg-type]
            if is_whole and value is not split.dataset:  # or the shard would get rows of the other splits
                value = _take(value, np.array(split.indices))
        elif name not in ("dataset", "indices"):
            whole = getattr(self.dataset, name, value)
            if _has_rows(name, value, len(self)) or _has_rows(name, whole, len(self.dataset)):  # type: ignore[arg-type]
                note(f"hearsay.shard: setting {name} on a shard changes no sample; to do so, set it earlier")
            elif name not in vars(self) and not isinstance(self.dataset, _Shard):  # a split passes nothing on
                with suppress(AttributeError):  # a read-only property is replaced on the shard
                    return setattr(self.dataset, name, value)
        return super().__setattr__(name, value)

    def __copy__(self) -> "_Shard":
        """Copy the data set too, so that the copy can get another transform."""
        other = _Shard(self.dataset, self.indices)
        is_split = isinstance(self.dataset, _Shard)  # alone, its copy shares the data set
        vars(other).update(vars(self), dataset=self.dataset if is_split else copy(self.dataset))
        return other


def _has_rows(name: str, value: object, num_rows: int) -> bool:
    """Say whether an attribute has an entry for each of so many samples, as `targets` has."""
    if name == "tensors" and isinstance(value, tuple):  # of a TensorDataset
        return all(_has_rows("", one, num_rows) for one in value)
    shape = (len(value),) if isinstance(value, list | tuple) else getattr(value, "shape", None)
    return name != "classes" and isinstance(shape, tuple) and shape[:1] == (num_rows,)


def _numbered(dataset: Any, given: Any, name: str) -> Indices:  # noqa: ANN401
    """Return labels or groups as numbers from 0, in their sorted order."""
    if isinstance(given, str):
        if given not in getattr(dataset, "column_names", getattr(dataset, "columns", ())):
            raise BadInput(f"hearsay.shard: {name} = {given!r}: no such column; pass one value per sample")
        given = dataset[given][:]
    unfit = BadInput(
        f"hearsay.shard: {name}: expected one integer or name for each of {len(dataset):,} samples"
    )
    try:
        values = np.asarray(given.tolist() if isinstance(given, torch.Tensor) else given)
        if values.ndim == 2 and values.shape[1] > 1 and np.allclose(values.sum(1), 1):  # one-hot
            values = values.argmax(1)
        numbers = np.unique(values.reshape(len(dataset)), return_inverse=True)[1]
    except (TypeError, ValueError) as error:
        raise unfit from error
    if values.dtype.kind == "f" and (values != values.round()).any():
        raise unfit
    return numbers
