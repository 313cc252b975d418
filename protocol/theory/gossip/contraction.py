"""Contraction of gossip: how much one gossip step over random links reduces the mean-square disagreement.

    W~ = I - sum_e beta_e W_e L_e,   L_e = (e_i - e_j)(e_i - e_j)^T,   beta_e ~ Bernoulli(p_e)
    E[W~^T W~] = (I - sum_e p_e W_e L_e)^2 + 2 sum_e p_e (1 - p_e) W_e^2 L_e
    rho = largest eigenvalue of E[W~^T W~] - J,   J = (1/N) 1 1^T,   delta = 1 - rho^q after q gossip steps

W is symmetric and doubly stochastic. Links fail independently of each other, anew in each gossip step, and in
both directions at once (p_e is the probability that both succeed). Derived for this project from the model of
Yan and Li, arXiv 2308.06496, with L_e^2 = 2 L_e.
"""

import numpy as np
import numpy.typing as npt

from protocol.arrays import Floats

_ROUNDING = 1e-12  # of an eigenvalue, so that a disconnected network has rho = 1 exactly


def contraction(W: Floats, success: npt.ArrayLike) -> float:
    """Return rho in [0, 1], the factor by which a gossip step reduces E||x - xbar||^2; 1 without mixing.

    W: shape (N, N); success: p of all links, or p_ij in a symmetric (N, N).
    """
    J = np.full_like(W, 1 / len(W))
    largest = np.linalg.eigvalsh(mean_square_mixing(W, success) - J)[-1]
    return 1.0 if largest > 1 - _ROUNDING else max(0.0, float(largest))


def mean_square_mixing(W: Floats, success: npt.ArrayLike) -> Floats:
    """Return E[W~^T W~], shape (N, N)."""
    p = np.asarray(success, dtype=np.float64)
    assert p.ndim == 0 or (p == p.T).all(), "success must be symmetric: links fail in both directions at once"
    mean = np.eye(len(W)) - laplacian(p * W)
    mean_square: Floats = mean @ mean + 2 * laplacian(p * (1 - p) * W**2)
    return mean_square


def consensus_rate(contraction: float, *, num_gossip_steps: int = 1) -> float:
    """Return delta = 1 - rho^q, by which q gossip steps reduce the squared distance from consensus."""
    return float(1 - contraction**num_gossip_steps)


def laplacian(weights: Floats) -> Floats:
    """Return sum_e weights_e L_e over the edges of symmetric weights; the diagonal of weights cancels."""
    degrees: Floats = weights.sum(axis=1)
    return np.diag(degrees) - weights
