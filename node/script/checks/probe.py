"""Samples and checksums of tensors, which stand in for a copy of the model."""

from collections.abc import Sequence
from operator import itemgetter
from typing import TypeAlias

import numpy as np
import torch
from numpy.typing import NDArray

from node.script.local_shards import is_sharded
from node.script.model import ScriptModel
from protocol.arrays import Bools, Float32s
from protocol.wording import first_few

Row: TypeAlias = tuple[float, ...] | Float32s | torch.Tensor
SAMPLE_SIZE = 64
MAX_NAMED = 12
_INTEGERS = {1: torch.int8, 2: torch.int16, 4: torch.int32, 8: torch.int64}
_POSITIONS = np.sort(np.arange(SAMPLE_SIZE) * (5**0.5 - 1) / 2 % 1)
"""Multiples of the golden ratio; a constant stride could hit only one column of a matrix."""


class Probe:
    """Reads the same few values of each averaged parameter; a sample has one row per parameter."""

    def __init__(self, model: ScriptModel) -> None:
        self._model = model
        tensors = [model.shared_tensor(number) for number in range(len(model.roles.parameters))]
        sizes = np.array([tensor.numel() for tensor in tensors])
        self._numbers: list[int] = np.flatnonzero(sizes).tolist()
        self.names = [model.roles.parameters[number] for number in self._numbers]
        self.sizes = sizes[self._numbers]
        starts = np.cumsum(self.sizes) - self.sizes
        indices = (self.sizes[:, None] * _POSITIONS).astype(np.int64)
        self._indices = torch.from_numpy(indices).to(tensors[0].device).unbind()
        self._x: Float32s | None = model.x.numpy() if model.x.is_cpu else None
        self._in_x: NDArray[np.int64] = indices + starts[:, None]
        self._addresses = (model.x.data_ptr() + 4 * starts).tolist()
        # Between two steps the caches are cold, and even NumPy takes several times as long as this.
        self._memory = None if self._x is None else self._x.data
        self._getters = [itemgetter(*row) for row in self._in_x.tolist()]

    def tensor(self, row: int) -> torch.Tensor:
        """Return the parameter of a row."""
        return self._model.shared_tensor(self._numbers[row])

    def take(self, row: int, tensor: torch.Tensor) -> torch.Tensor:
        """Return the values of a row in a tensor of its size, without waiting for the GPU."""
        if tensor.numel() != self.sizes[row] or is_sharded(tensor):  # the next exchange refuses it
            return torch.zeros(SAMPLE_SIZE)
        return tensor.detach().take(self._indices[row].to(tensor.device))

    def read_row(self, row: int) -> Row:
        """Return one row, without waiting for the GPU."""
        tensor = self._model.shared_tensor(self._numbers[row])
        if self._memory is not None and tensor.data_ptr() == self._addresses[row]:
            return tuple(self._getters[row](self._memory))
        return self.take(row, tensor)

    def read(self, *, is_gathered: bool = False) -> Float32s:
        """Return a sample; is_gathered: the script has not run since the model's `gather_`."""
        if self._x is not None and is_gathered and not self._model.has_copies:
            return self._x.take(self._in_x)
        tensors = list(map(self._model.shared_tensor, self._numbers))
        if self._x is not None and [one.data_ptr() for one in tensors] == self._addresses:
            return self._x.take(self._in_x)
        return on_host(torch.stack([self.take(*one).to(self._model.x) for one in enumerate(tensors)]))

    def distance(self, first: Float32s, second: Float32s) -> float:
        """Estimate the Euclidean distance of two parameter vectors from their samples."""
        return float(np.sqrt(np.square(first - second).mean(1) @ self.sizes))

    def are_related(self, first: Float32s, second: Float32s, rows: Bools) -> bool:
        """Say whether some rows of two samples are correlated strongly, or by four standard errors."""
        cosines = (first * second).sum(1) / np.linalg.norm(first, axis=1) / np.linalg.norm(second, axis=1)
        counts = np.minimum(self.sizes, SAMPLE_SIZE) * rows
        return bool(
            abs(np.average(np.nan_to_num(cosines), weights=counts)) > min(4 / counts.sum() ** 0.5, 0.6)
        )


def on_host(values: Row) -> Float32s:
    """Return values as a NumPy array."""
    return np.asarray(
        values.float().cpu().numpy() if isinstance(values, torch.Tensor) else values, np.float32
    )


def checksum(tensor: torch.Tensor) -> int:
    """Return the sum of a tensor's bit patterns, without a copy; 0 for sparse or quantised ones."""
    data, integer = tensor.data, _INTEGERS.get(tensor.element_size())
    is_plain = type(data) is torch.Tensor and data.layout == torch.strided
    if integer is None or not is_plain or data.is_quantized or data.is_meta or data.is_conj():
        return 0
    return int(data.view(integer).sum(dtype=integer))


def name_tensors(names: Sequence[str]) -> str:
    """Return names for a warning; those that differ only in numbers are merged if there are many."""
    if len(names) > MAX_NAMED:
        names = list({".".join("*" if p.isdigit() else p for p in n.split(".")): None for n in names})
    return first_few(names, MAX_NAMED)
