"""Whether outer steps are stable on a graph.

Without gradients, a deviation from consensus in the eigenspace of an eigenvalue l of a round's mixing has
u - x = -(1 - l) x. With a = rate (1 - l) and momentum mu it follows the polynomial

    z^2 - (1 + mu - a) z + mu                        stable if a < 2 (1 + mu)
    z^2 - (1 + mu) (1 - a) z + mu (1 - a)            stable if a < 2 (1 + mu) / (1 + 2 mu)   (Nesterov)

by Jury's criterion. Local steps and lost packets move a negative l towards zero, so the least l decides.
"""

from coordinator.network.mixing_matrix import SparseFloats, least_eigenvalue
from protocol.errors import BadInput
from protocol.experiment.sections.aggregation import Aggregation


def outer_rate_limit(W: SparseFloats, aggregation: Aggregation) -> float:
    """Return the outer rate from which devices move apart."""
    mu = aggregation.outer_momentum
    least = least_eigenvalue(W, aggregation) if aggregation.kind in ("gossip", "auto") else 0.0
    return 2 * (1 + mu) / (1 + 2 * mu * aggregation.outer_nesterov) / (1 - least)


def check_outer_steps(W: SparseFloats, aggregation: Aggregation) -> None:
    """Raise BadInput for outer steps that diverge."""
    if aggregation.correction != "outer" or not aggregation.is_peer_to_peer:  # a server has one model
        return
    if aggregation.outer_rate >= (limit := outer_rate_limit(W, aggregation)):
        raise BadInput(
            f"aggregation.outer_rate = {aggregation.outer_rate:g}: diverges on this graph with "
            f"aggregation.outer_momentum = {aggregation.outer_momentum:g}, since each step overshoots the "
            f"neighbours' mean further; set a rate below {limit:.3g}"
        )
