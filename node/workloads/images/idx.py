"""The idx format of MNIST and its kin: a big-endian header, then bytes.

offset  bytes  what
0       2      zero
2       1      type of an element: 8 is an unsigned byte
3       1      number of dimensions
4       4 each size of each dimension
"""

import struct
from math import prod

import numpy as np
import numpy.typing as npt

UNSIGNED_BYTE = 8


def parse_idx(data: bytes, *, num_dimensions: int) -> npt.NDArray[np.uint8]:
    """Return the array in idx data, as a view of the data; raises ValueError if they are invalid.

    The sizes in the header are used only if they match the number of bytes that follow.
    """
    start = 4 + 4 * num_dimensions
    if len(data) < start or data[:3] != bytes([0, 0, UNSIGNED_BYTE]) or data[3] != num_dimensions:
        raise ValueError(f"no idx header of unsigned bytes in {num_dimensions} dimensions")
    shape = struct.unpack_from(f">{num_dimensions}I", data, 4)
    if prod(shape) != len(data) - start:
        raise ValueError(
            f"its header announces {' x '.join(map(str, shape))} bytes, but {len(data) - start} follow"
        )
    return np.frombuffer(data, np.uint8, offset=start).reshape(shape)


def write_idx(array: npt.NDArray[np.uint8]) -> bytes:
    """Return an array as idx data; the inverse of `parse_idx`."""
    header = bytes([0, 0, UNSIGNED_BYTE, array.ndim]) + struct.pack(f">{array.ndim}I", *array.shape)
    return header + array.tobytes()
