"""Mixing matrices of undirected graphs: symmetric, with rows and columns that sum to 1.

Row i of W is a gossip step of device i: x_i <- sum_j W_ij x_j. Rows that sum to 1 preserve a consensus, and
columns that sum to 1 preserve the mean over all devices.
"""

from collections.abc import Sequence
from typing import Literal, TypeAlias

import networkx as nx
import numpy as np
from scipy.sparse import csr_array, diags_array
from scipy.sparse.linalg import eigsh

from protocol.arrays import Floats
from protocol.experiment.sections.aggregation import Aggregation
from protocol.experiment.sections.learning import Training
from protocol.topology.given import GivenEdge
from protocol.topology.sources import Edges

SparseFloats: TypeAlias = "csr_array[np.float64, tuple[int, int]]"

_TOLERANCE = 1e-12


def mixing_matrix(
    graph: "nx.Graph[int]", rule: Literal["metropolis", "max_degree", "uniform", "given"]
) -> SparseFloats:
    """Return the (n, n) gossip mixing matrix W: `rule` sets the edge weights, and W_ii makes rows sum to 1.

    metropolis  W_ij = 1 / (1 + max(deg_i, deg_j))
    max_degree  W_ij = 1 / (1 + the largest degree)
    uniform     W_ij = 1 / (1 + degree), for a regular graph; protocol/topology/topology.py weights others
    given       as metropolis, for links that are not the user's; see `given_matrix`

    Sources: Xiao, Boyd and Lall, "A scheme for robust distributed sensor fusion based on average
    consensus", IPSN 2005; Xiao, Boyd and Kim, "Distributed average consensus with least-mean-square
    deviation", J. Parallel Distrib. Comput. 67(1), 2007.
    """
    adjacency = nx.to_scipy_sparse_array(graph, nodelist=range(len(graph)), dtype=np.dtype(np.float64))
    degrees = adjacency.sum(axis=1)
    # If all degrees are equal, the uniform rule is the maximum-degree rule.
    ends = adjacency.nonzero()
    larger = np.maximum(*(degrees[end] for end in ends)) if rule in ("metropolis", "given") else degrees.max()
    W = csr_array((adjacency.data / (1 + larger), ends), adjacency.shape)
    W = csr_array(W + diags_array(1 - W.sum(axis=1)))
    _check_doubly_stochastic(W)
    return W


def given_matrix(edges: Sequence[GivenEdge], num_devices: int) -> SparseFloats:
    """Return W, shape (n, n), with the weights of undirected edges; any entry may be negative."""
    ends, weights = Edges.of(edges)
    assert weights is not None
    one_way: SparseFloats = csr_array((weights, (ends[:, 0], ends[:, 1])), (num_devices, num_devices))
    W = csr_array(one_way + one_way.T)
    return csr_array(W + diags_array(1 - W.sum(axis=1)))


def spectral_gap(W: Floats) -> float:
    """Return 1 - the second largest |eigenvalue| of a mixing matrix; 1.0 for a single device.

    Each ideal gossip step shrinks the distance from consensus by the factor 1 - gap: at least if W is
    symmetric, else in the long run.
    """
    if len(W) == 1:
        return 1.0
    values = np.linalg.eigvalsh(W) if np.allclose(W, W.T, rtol=0, atol=_TOLERANCE) else np.linalg.eigvals(W)
    return float(1 - np.abs(np.delete(values, np.abs(values - 1).argmin())).max())


def correction_step(
    W: SparseFloats, aggregation: Aggregation, training: Training, num_samples: int = 1
) -> float:
    """Return the step size beta of exact diffusion for gossip with W: at most 0.5 and half of its limit.

    In the eigenspace of an eigenvalue l of a round's gossip, deviations from consensus follow

        [x]    [ l           -l              ] [x]
        [z] <- [ beta (1-l)   1 - beta (1-l) ] [z]      z: bias times scale

    which is stable if beta < 2 (1 + l) / (1 - l) (Jury's criterion). Lost packets only raise the eigenvalues.
    Momentum m delays the effect of the bias by d = m / (1 - m) / tau rounds of tau local steps; for l near 1
    that is stable if beta d < 1.

    num_samples: of the device with the fewest; with local epochs, its delay is the longest.
    """
    least = least_eigenvalue(W, aggregation)
    return min(step_within_delay(training, num_samples), max(1 + least, 0.0) / (1 - least))


def step_within_delay(training: Training, num_samples: int) -> float:
    """Return the beta that the delay of momentum allows on any graph, as `correction_step` derives it."""
    num_steps = (
        training.steps_per_round(num_samples) if training.local_epochs else training.fewest_local_steps
    )
    delay = training.momentum / (1 - training.momentum) / max(num_steps, 1)
    return 0.5 / max(delay, 1)


def least_eigenvalue(W: SparseFloats, aggregation: Aggregation) -> float:
    """Return the least eigenvalue of all gossip steps of a round together, or 0 if none is negative."""
    if W.shape[0] < 3:
        least = float(np.linalg.eigvalsh(W.toarray())[0].round(12))
    else:
        start = np.cos(np.arange(W.shape[0]))  # any vector but that of consensus; fixed, so that runs repeat
        least = float(eigsh(W, k=1, which="SA", v0=start, tol=1e-3, return_eigenvectors=False)[0])
    damped = 1 - aggregation.step * (1 - least)
    return min(damped, 0.0) ** aggregation.gossip_steps if aggregation.gossip_steps % 2 else 0.0


def _check_doubly_stochastic(W: SparseFloats) -> None:
    assert abs(W - W.T).max() == 0, "a mixing matrix must be symmetric"
    assert W.min() >= 0, "a mixing matrix must not be negative"
    assert np.abs(W.sum(axis=1) - 1).max() <= _TOLERANCE, "rows of a mixing matrix must sum to 1"
