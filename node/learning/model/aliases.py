"""Finds distinct tensors that have elements in the same memory."""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from itertools import pairwise

import torch
from torch import nn


def find_aliases(tensors: Mapping[str, torch.Tensor]) -> Iterator[str]:
    """Yield the name of each tensor that has an element in common with an earlier one."""
    by_storage = defaultdict[int, dict[str, torch.Tensor]](dict)
    for name, tensor in tensors.items():
        if type(tensor) in (torch.Tensor, nn.Parameter) and tensor.layout == torch.strided and tensor.numel():
            by_storage[tensor.untyped_storage().data_ptr()][name] = tensor
    for group in by_storage.values():
        if len(group) > 1 and not _are_consecutive(group.values()):
            yield from _overlapping(group)


def find_tied(tensors: Mapping[str, torch.Tensor]) -> set[str]:
    """Return the names of all tensors that have an element in common with another one."""
    return {*find_aliases(tensors), *find_aliases(dict(reversed([*tensors.items()])))}


def _are_consecutive(tensors: Collection[torch.Tensor]) -> bool:
    """Return whether tensors are contiguous and follow each other, as the views of a flat vector do."""
    spans = sorted((one.data_ptr(), one.data_ptr() + one.nbytes) for one in tensors)
    are_apart = all(end <= start for (_, end), (start, _) in pairwise(spans))
    return are_apart and all(one.is_contiguous() for one in tensors)


def _overlapping(tensors: Mapping[str, torch.Tensor]) -> Iterator[str]:
    """Mark the bytes of each tensor in turn. Ranges would not do: the columns of a matrix interleave."""
    num_bytes = max(one.untyped_storage().nbytes() for one in tensors.values())
    is_taken = torch.zeros(num_bytes, dtype=torch.bool, device="cpu")
    for name, tensor in tensors.items():
        width = tensor.element_size()
        strides = [width * stride for stride in tensor.stride()]
        own = is_taken.as_strided((*tensor.shape, width), (*strides, 1), width * int(tensor.storage_offset()))
        if own.any():
            yield name
        own.fill_(True)
