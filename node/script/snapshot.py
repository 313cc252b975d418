"""Copies of a model that are rarely read, and so need not take memory."""

from collections.abc import Sequence
from contextlib import suppress
from mmap import ACCESS_COPY, mmap
from tempfile import TemporaryFile

import torch

from node.host.tensor_bytes import TensorBytes


def snapshot(tensors: Sequence[torch.Tensor]) -> list[torch.Tensor]:
    """Return copies on the host; large ones are mapped from a temporary file, if there is room for it."""
    if TensorBytes(tensors).num_buckets > 1:
        with suppress(OSError), TemporaryFile() as file:
            starts = []
            for one in (TensorBytes([tensor]) for tensor in tensors):
                starts.append(file.tell())
                file.writelines(one.read(bucket).data for bucket in range(one.num_buckets))
                file.write(bytes(-one.num_bytes % torch.complex128.itemsize))  # aligns any type
            file.flush()
            mapped = mmap(file.fileno(), 0, access=ACCESS_COPY)
            return [
                torch.frombuffer(mapped, dtype=one.dtype, count=one.numel(), offset=start).view(one.shape)
                if one.numel()
                else one.detach().cpu()
                for one, start in zip(tensors, starts, strict=True)
            ]
    return [one.detach().to("cpu", copy=True) for one in tensors]
