"""Robust rules: what a device takes in place of the weighted mean, if f of its neighbours may lie.

Every rule gets `vectors`, shape (1 + neighbours, num_values), with the device's own in row 0, and `weights`,
shape (neighbours,), from the mixing matrix. A value that is not finite is no vote; lost packets are NaN.
Where too few votes are left to outvote f, the result is the device's own value.

With `own_votes = False`, row 0 is only that fallback and the centre of distances. A server uses this: its
rows are updates, and its own row of zeros leaves the model unchanged.
"""

from collections.abc import Callable, Mapping, Sequence
from math import inf, isfinite, nan, sqrt
from typing import Any, TypeAlias

import numpy as np
import torch

from protocol.arrays import Floats

Rule: TypeAlias = Callable[[torch.Tensor, Sequence[float], int, bool], torch.Tensor]

BLOCK_VALUES = 2**16
"""Values of each vector that are sorted at once; sorting all would take three times their memory."""
PRODUCT_VALUES = 2**12
"""Values of each vector in one matrix product, few enough to stay in a processor's cache."""
CANCELLATION = 1e-6
"""A distance is computed directly if it is below this share of the sums whose difference it is."""


def trimmed_mean(
    vectors: torch.Tensor, weights: Sequence[float], f: int, own_votes: bool = True
) -> torch.Tensor:
    """Return for each coordinate the mean of its votes without the f largest and the f smallest.

    Yin et al., "Byzantine-robust distributed learning: towards optimal statistical rates", ICML 2018.
    """
    return _mean_of_middle(vectors, f, lambda num_votes: f, int(not own_votes))


def median(vectors: torch.Tensor, weights: Sequence[float], f: int, own_votes: bool = True) -> torch.Tensor:
    """Return for each coordinate the median of its votes; of an even number, the mean of the middle two."""
    return _mean_of_middle(vectors, f, lambda num_votes: (num_votes - 1) // 2, int(not own_votes))


def krum(vectors: torch.Tensor, weights: Sequence[float], f: int, own_votes: bool = True) -> torch.Tensor:
    """Return, of m >= 2 f + 3 vectors, that with the least sum of squared distances to its m - f - 2 nearest.

    Blanchard et al., "Machine learning with adversaries: Byzantine tolerant gradient descent", NeurIPS 2017.
    """
    rows = [*[0] * own_votes, *_by_distance(vectors)]
    if len(rows) < 2 * f + 3:
        return vectors[0]
    squares = _squared_distances(vectors)[np.ix_(rows, rows)]
    scores = np.sort(squares)[:, : len(rows) - f - 2].sum(1)
    chosen = vectors[rows[int(scores.argmin())]]
    return torch.where(chosen.isfinite(), chosen, vectors[0])


def clipping(vectors: torch.Tensor, weights: Sequence[float], f: int, own_votes: bool = True) -> torch.Tensor:
    """Return x + sum_j w_j (x_j - x) min(1, tau / ||x_j - x||), with x the device's own vector.

    tau^2 = sum of w_j ||x_j - x||^2 over all but the f farthest, divided by b, the weight of the f heaviest
    neighbours. He, Karimireddy and Jaggi, "Byzantine-robust decentralized learning via ClippedGossip", 2022.
    """
    own, squares = vectors[0], _by_distance(vectors)
    b = sum(sorted((weights[row - 1] for row in squares), reverse=True)[:f])
    near = list(squares)[: max(len(squares) - f, 0)]
    tau_sq = sum(weights[row - 1] * squares[row] for row in near) / b if b else inf
    mixed = own.clone()
    for row, square in squares.items():
        share = sqrt(tau_sq / square) if square > tau_sq else 1.0
        mixed.add_((vectors[row] - own).nan_to_num_(0, 0, 0), alpha=weights[row - 1] * share)
    return mixed


def nearest_neighbours(
    vectors: torch.Tensor, weights: Sequence[float], f: int, own_votes: bool = True
) -> torch.Tensor:
    """Return the mean of all vectors but the f that are farthest from the device's own.

    Farhadkhani et al., "Robust collaborative learning with linear gradient overhead", ICML 2023.
    """
    rows = list(_by_distance(vectors))
    total, num_votes = vectors[0] * own_votes, torch.full_like(vectors[0], own_votes)
    for row in rows[: max(len(rows) - f, 0)]:
        total += vectors[row].nan_to_num(0, 0, 0)
        num_votes += vectors[row].isfinite()
    return torch.where(num_votes > 0, total.div_(num_votes), vectors[0])


RULES: Mapping[str, Rule] = {
    rule.__name__: rule for rule in (trimmed_mean, median, krum, clipping, nearest_neighbours)
}


def squared_distance(a: torch.Tensor, b: torch.Tensor) -> float:
    """Return ||a - b||^2 from the coordinates that both have, scaled up to all; inf if there are none."""
    difference = a - b
    num_known = len(a) if isfinite(difference.sum()) else int(difference.isfinite().count_nonzero())
    # In float64, since the square of a large lie overflows in float32.
    norm = float(torch.linalg.vector_norm(difference.nan_to_num_(0, 0, 0), dtype=torch.float64))
    return norm**2 * len(a) / num_known if num_known else inf


def _squared_distances(vectors: torch.Tensor) -> Floats:
    """Return `squared_distance` of all pairs of rows, as |a|^2 + |b|^2 - 2 a b; the diagonal is inf."""
    norms, products, num_known = vectors.new_zeros((3, len(vectors), len(vectors)), dtype=torch.float64)
    is_complete = isfinite(vectors.sum())
    for block in torch.split(vectors, PRODUCT_VALUES, dim=1):
        values = block.double() - block[0].nan_to_num(0, 0, 0).double()  # honest rows become small
        known = values.new_ones(1, block.shape[1]) if is_complete else (values * 0 + 1).nan_to_num_(0)
        products += values.nan_to_num_(0, 0, 0) @ values.T
        norms += values.square_() @ known.T
        num_known += known @ known.T
    sums = norms + norms.T
    differences = sums - (products + products.T)
    scaled = differences * vectors.shape[1] / num_known
    squares: Floats = scaled.nan_to_num(inf).fill_diagonal_(inf).cpu().numpy()
    for a, b in (differences < CANCELLATION * sums).triu(1).nonzero().tolist():
        squares[a, b] = squares[b, a] = squared_distance(vectors[a], vectors[b])
    return squares


def _by_distance(vectors: torch.Tensor) -> dict[int, float]:
    """Return row -> squared distance from the own vector, nearest first, for neighbours with any vote."""
    squares = {row: squared_distance(vectors[row], vectors[0]) for row in range(1, len(vectors))}
    return {row: squares[row] for row in sorted(squares, key=squares.__getitem__) if isfinite(squares[row])}


def _mean_of_middle(
    vectors: torch.Tensor, f: int, num_dropped: Callable[[Any], Any], first_row: int
) -> torch.Tensor:
    """Return the mean of each coordinate's votes; num_dropped: how many of them to leave out at each end."""
    num_rows, blocks, means = len(vectors) - first_row, torch.split(vectors, BLOCK_VALUES, dim=1), []
    ranks = torch.arange(num_rows, dtype=vectors.dtype, device=vectors.device)[:, None]
    if num_rows > 2 * f and isfinite(vectors.sum()):
        kept = slice(num_dropped(num_rows), num_rows - num_dropped(num_rows))
        return torch.cat([_sorted(block[first_row:])[kept].mean(0) for block in blocks])
    for block in blocks:
        votes = _sorted(block[first_row:].nan_to_num(nan, nan, nan))
        num_votes = (votes * 0 + 1).nansum(0)  # on a CPU, masks of floats are faster than those of bools
        first = num_dropped(num_votes)
        is_kept = (ranks + 1 - first).clamp_(0, 1) * (num_votes - first - ranks).clamp_(0, 1)
        mean = votes.mul_(is_kept).nansum(0) / (num_votes - 2 * first)
        means.append(torch.where(num_votes > 2 * f, mean, block[0]))
    return torch.cat(means)


def _sorted(votes: torch.Tensor) -> torch.Tensor:
    """Sort each column, with NaN last. NumPy's sort is several times as fast as torch's on a CPU."""
    return torch.from_numpy(np.sort(votes.numpy(), axis=0)) if votes.is_cpu else votes.sort(dim=0).values
