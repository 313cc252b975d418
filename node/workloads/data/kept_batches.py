"""Keeps the batches of a lazy test set in memory, since each evaluation reads the same ones."""

from collections.abc import Callable

import torch

from node.learning.inputs import leaves, map_tensors
from node.learning.task import Samples
from protocol.partition import Indices


class KeptBatches:
    """Reads each batch once, until the batches fill `max_bytes`; further ones are read each time."""

    def __init__(self, read: Callable[[Indices, int], Samples], max_bytes: int) -> None:
        self._read = read
        self._free_bytes = max_bytes
        self._kept: dict[tuple[bytes, int], Samples] = {}

    def __call__(self, rows: Indices, seed: int) -> Samples:
        """Return a batch that the caller may change in place."""
        key = rows.tobytes(), seed
        if key not in self._kept:
            batch = self._read(rows, seed)
            values = [*leaves(batch.x), batch.y]
            are_tensors = all(isinstance(one, torch.Tensor) and not one.is_sparse for one in values)
            if not are_tensors or (size := sum(one.nbytes for one in values)) > self._free_bytes:
                return batch
            self._free_bytes -= size
            self._kept[key] = batch
        x, y = self._kept[key]
        return Samples(map_tensors(torch.clone, x), y.clone())
