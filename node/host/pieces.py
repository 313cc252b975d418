"""Cuts long vectors into pieces, for several elementwise operations in a row."""

from collections.abc import Iterable

import torch

HOST_VALUES = 2**16
"""For each thread; a few such pieces stay in its cache."""
GPU_VALUES = 2**22


def in_pieces(*vectors: torch.Tensor) -> Iterable[tuple[torch.Tensor, ...]]:
    """Return matching views of vectors of equal length, so that temporary results stay small."""
    size = HOST_VALUES * torch.get_num_threads() if vectors[0].is_cpu else GPU_VALUES
    if len(vectors[0]) <= size:
        return [vectors]
    return zip(*(torch.split(vector, size) for vector in vectors), strict=True)
