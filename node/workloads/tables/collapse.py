"""Checks of decoded numbers for columns whose values a model can no longer tell apart."""

import numpy as np
import numpy.typing as npt

from node.host.array_cache import Array
from protocol.data.precision import FLOAT64_NOISE, MAX_OFFSET_DEVIATIONS

MAX_INSPECTED = 1000
"""Rows, and numbers of a row, that are inspected."""


def spread[T: np.generic](rows: npt.NDArray[T], at_most: int = MAX_INSPECTED) -> npt.NDArray[T]:
    """Return some rows at even distances."""
    return rows[:: max(1, -(-len(rows) // at_most))]


def merged_by_float32(x: Array) -> list[int]:
    """Return the places in a row of numbers at which float32 keeps at most half of the different values."""
    if x.dtype.kind not in "iufO" or x.dtype.itemsize < 4 or x.dtype == np.float32:
        return []
    rows = spread(x)
    exact = np.sort(rows.reshape(len(rows), -1)[:, :MAX_INSPECTED].astype(np.float64), axis=0)
    with np.errstate(over="ignore", invalid="ignore"):  # what is not finite is refused elsewhere
        before = 1 + (np.diff(exact, axis=0) > FLOAT64_NOISE * np.abs(exact[1:])).sum(0)
        after = 1 + (np.diff(exact.astype(np.float32), axis=0) > 0).sum(0)
    return list(map(int, np.flatnonzero(2 * after <= before)))


def is_squeezed(x: npt.NDArray[np.floating]) -> bool:
    """Return whether a few extreme numbers make the others all but equal once they are standardised."""
    filled = x[~np.isnan(x)].astype(np.float64)
    ordered = np.sort(spread(filled))
    usual = ordered[len(ordered) // 10 : len(ordered) - len(ordered) // 10]
    if np.count_nonzero(np.diff(usual) > FLOAT64_NOISE * np.abs(usual[1:])) < 2:
        return False
    return bool(MAX_OFFSET_DEVIATIONS * (usual[-1] - usual[0]) < filled.std())
