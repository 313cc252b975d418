"""The bytes of several tensors as one sequence, which is read and written in buckets."""

from collections.abc import Iterator, Sequence

import numpy as np
import torch

from protocol.arrays import Bytes

BUCKET_BYTES = 2**23


class TensorBytes:
    """Tensors of any type on any processor; only one that is not contiguous is ever copied whole."""

    def __init__(self, tensors: Sequence[torch.Tensor]) -> None:
        self._tensors = [one.detach() for one in tensors]
        self.num_bytes = sum(one.nbytes for one in tensors)
        self.num_buckets = -(-self.num_bytes // BUCKET_BYTES)

    def replacing(self, old: torch.Tensor, new: torch.Tensor) -> "TensorBytes":
        """Return the sequence with another tensor in place of the first, which must be `old`."""
        first, *others = self._tensors
        assert first.data_ptr() == old.data_ptr()
        assert first.nbytes == new.nbytes
        return TensorBytes([new, *others])

    def size_of(self, bucket: int) -> int:
        """Return the bytes of a bucket; the last one may have fewer."""
        return min(BUCKET_BYTES, self.num_bytes - bucket * BUCKET_BYTES)

    def read(self, bucket: int) -> Bytes:
        """Return a copy of a bucket on the host."""
        payload = np.empty(self.size_of(bucket), np.uint8)
        for tensor, in_tensor, in_bucket in self._parts(bucket):
            torch.from_numpy(payload[in_bucket]).copy_(_as_bytes(tensor.contiguous())[in_tensor])
        return payload

    def write_(self, bucket: int, payload: Bytes) -> None:
        """Overwrite a bucket."""
        values = torch.from_numpy(np.require(payload, requirements="W"))  # torch has no read-only tensors
        for tensor, in_tensor, in_bucket in self._parts(bucket):
            dense = tensor.contiguous()
            _as_bytes(dense)[in_tensor].copy_(values[in_bucket])
            if not tensor.is_contiguous():
                tensor.copy_(dense)

    def _parts(self, bucket: int) -> Iterator[tuple[torch.Tensor, slice, slice]]:
        offset = -bucket * BUCKET_BYTES
        for tensor in self._tensors:
            start, end = max(offset, 0), min(offset + tensor.nbytes, BUCKET_BYTES)
            if start < end:
                yield tensor, slice(start - offset, end - offset), slice(start, end)
            offset += tensor.nbytes


def _as_bytes(dense: torch.Tensor) -> torch.Tensor:
    return dense.as_strided((dense.numel(),), (1,)).view(torch.uint8)
