"""Functions of NumPy 2 that also work with NumPy 1.26, which many base images of containers have."""

import numpy as np
import numpy.typing as npt

from protocol.arrays import Float32s, Floats, Int64s

_IS_NUMPY_2 = not np.__version__.startswith("1.")


def count_set_bits(words: npt.NDArray[np.uint64]) -> Int64s:
    """Return the number of set bits in each row."""
    counts = np.bitwise_count(words) if _IS_NUMPY_2 else np.unpackbits(words.view(np.uint8), axis=1)
    total: Int64s = counts.sum(axis=1, dtype=np.int64)
    return total


def squared_norms(rows: Float32s) -> Float32s:
    """Return the squared Euclidean norm of each row."""
    squares: Float32s = np.vecdot(rows, rows) if _IS_NUMPY_2 else np.einsum("ij,ij->i", rows, rows)
    return squares


def trapezoid(y: Floats, x: Floats) -> float:
    """Integrate y over x by the trapezoidal rule."""
    return float((np.diff(x) * (y[1:] + y[:-1]) / 2.0).sum())
