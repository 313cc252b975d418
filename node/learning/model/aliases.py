"""Finds distinct tensors that have elements in the same memory."""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from itertools import pairwise

import torch
from torch import nn


def find_aliases(tensors: Mapping[str, torch.Tensor]) -> Iterator[str]:
    """Yield the name of each tensor that shares memory with an earlier tensor in the mapping."""
    by_storage = defaultdict[int, dict[str, torch.Tensor]](dict)
    for name, tensor in tensors.items():
        if type(tensor) in (torch.Tensor, nn.Parameter) and tensor.layout == torch.strided and tensor.numel():
            by_storage[tensor.untyped_storage().data_ptr()][name] = tensor
    for group in by_storage.values():
        if len(group) > 1 and not _are_consecutive(group.values()):
            yield from _overlapping(group)


def find_tied(tensors: Mapping[str, torch.Tensor]) -> set[str]:
    """Return the names of all tensors that share memory with another tensor, as tied weights do."""
    return {*find_aliases(tensors), *find_aliases(dict(reversed([*tensors.items()])))}


def _are_consecutive(tensors: Collection[torch.Tensor]) -> bool:
    """Return whether all tensors are contiguous and disjoint in memory, like slices of a flat vector."""
    spans = sorted((one.data_ptr(), one.data_ptr() + one.nbytes) for one in tensors)
    are_apart = all(end <= start for (_, end), (start, _) in pairwise(spans))
    return are_apart and all(one.is_contiguous() for one in tensors)


def _overlapping(tensors: Mapping[str, torch.Tensor]) -> Iterator[str]:
    """Yield the name of each tensor that overlaps an earlier tensor in the same storage.

    Individual bytes are compared, since the address ranges of disjoint views can interleave.
    """
    num_bytes = max(one.untyped_storage().nbytes() for one in tensors.values())
    is_taken = torch.zeros(num_bytes, dtype=torch.bool, device="cpu")
    for name, tensor in tensors.items():
        width = tensor.element_size()
        strides = [width * stride for stride in tensor.stride()]
        own = is_taken.as_strided((*tensor.shape, width), (*strides, 1), width * int(tensor.storage_offset()))
        if own.any():
            yield name
        own.fill_(True)
