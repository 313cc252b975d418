"""Whether gossip with a user's weights reaches consensus, and on which mean.

A gossip step is x <- W x, where the rows of W sum to 1. W^k converges to a consensus if and only if all other
eigenvalues than one at 1 lie inside the unit circle. The limit is sum_i pi_i x_i with pi^T W = pi^T, which is
the mean if the columns sum to 1, too. In push-sum the columns sum to 1, and the quotient of numerator and
mass converges to the mean if W is primitive.
"""

from collections.abc import Iterator, Sequence

import numpy as np
from scipy.sparse import csr_array, diags_array
from scipy.sparse.csgraph import connected_components

from coordinator.network.graphs import DeviceGraph
from coordinator.network.mixing_matrix import SparseFloats
from protocol.components.loader import short
from protocol.errors import BadInput
from protocol.experiment.checks.conflicts import MAX_PAIRED_DEVICES
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.aggregation import ROBUST_RULES
from protocol.random_streams import Purpose, stream
from protocol.theory.gossip.contraction import contraction
from protocol.topology.given import splits_weights
from protocol.topology.links import Links

_TOLERANCE = 1e-9
_UNEVEN = 1e-3
"""Relative deviation from the plain mean that rounded weights do not explain."""
_DIVERGED = 100.0
MIN_ROUNDS = 32
"""Rounds of a changing graph that tell whether it never changes, or makes no progress."""
_ALLOW = "or set training.allow_divergence = true"


def is_checked(experiment: Experiment) -> bool:
    """Say whether gossip uses weights or directions of the user that no rule makes convergent."""
    graph = experiment.graph
    is_custom = graph.weights == "given" or (experiment.has_one_way_weights and not graph.has_edges_by_round)
    return is_custom and experiment.aggregation.kind in ("gossip", "auto")


def matrix_of(links: Links, experiment: Experiment) -> SparseFloats:
    """Return the mixing matrix of a round, shape (n, n); a row belongs to a receiver."""
    n = len(links.awake)
    W: SparseFloats = csr_array((links.weights, (links.receivers, links.senders)), (n, n))
    return csr_array(W + diags_array(1 - W.sum(axis=0 if splits_weights(experiment) else 1)))


def check_matrix(W: SparseFloats, experiment: Experiment) -> None:
    """Raise BadInput unless gossip with the same W in every round reaches consensus."""
    _check_signs(W, experiment, "")
    n, step, where = W.shape[0], experiment.aggregation.step, _where(experiment)
    num_parts, parts = connected_components(W, connection="strong")
    if experiment.training.allow_divergence or (num_parts == 1 and W.min() >= 0 and W.trace() > 1e-6):
        return  # a primitive stochastic matrix, by Perron and Frobenius
    receivers, senders = W.nonzero()
    sources = np.setdiff1d(parts, parts[receivers[parts[receivers] != parts[senders]]])
    first, *others = (int(np.argmax(parts == source)) for source in sources)
    if others:
        raise BadInput(
            f"{where}: devices {first} and {others[0]} never reach consensus, since no device has a path to "
            f"both; add edges"
        )
    if num_parts > 1 and splits_weights(experiment):
        raise BadInput(
            f"{where}: no path leads from device {np.argmax(parts != sources[0])} to device {first}, and "
            f"push-sum needs one between any two devices; add edges"
        )
    if n > MAX_PAIRED_DEVICES:
        raise BadInput(
            f"{where}: convergence is checked for at most {MAX_PAIRED_DEVICES:,} devices; use positive "
            f"weights that sum to less than 1 on each device, {_ALLOW}"
        )
    dense = W.toarray()
    values = np.linalg.eigvalsh(dense) if np.array_equal(dense, dense.T) else np.linalg.eigvals(dense)
    rates = 1 - np.delete(values, np.abs(values - 1).argmin())
    if np.all(np.abs(1 - step * rates) < 1 - _TOLERANCE):
        return
    if rates.real.min() <= _TOLERANCE:
        remedy, worst = "no step size helps, so make the negative weights smaller", rates.real.argmin()
    else:  # |1 - g r| < 1 if g < 2 Re(r) / |r|^2
        limits = 2 * rates.real / np.abs(rates) ** 2
        remedy = (
            f"multiply the weights by less than {limits.min() / step:.3g}, lower aggregation.step as much"
        )
        worst = limits.argmin()
    value = complex(np.round(1 - rates[worst], 9))
    raise BadInput(
        f"{where}: gossip does not converge, since the mixing matrix has the eigenvalue "
        f"{value if value.imag else value.real:.4g}, and all but one must be below 1 in magnitude; {remedy}, "
        f"{_ALLOW}"
    )


def check_rounds(rounds: Sequence[Links], experiment: Experiment) -> None:
    """Raise BadInput if a replay of a changing graph without gradients shows that it does not converge.

    A single round may move devices apart, as in MATCHA, so only the later half of all rounds counts.
    """
    x = stream(experiment.seed, Purpose.PLANNING, attempt=2).standard_normal((experiment.devices, 4))
    first, least, used = float(x.var(axis=0).sum()), np.inf, np.zeros(experiment.devices, dtype=np.bool_)
    for number, links in enumerate(rounds):
        if _needs_convex(experiment) or links.weights.min(initial=0) < 0:
            _check_signs(matrix_of(links, experiment), experiment, f"round {number}: ")
        used[links.receivers] = True
        for _ in range(experiment.aggregation.gossip_steps):
            x = np.clip(x + experiment.aggregation.step * links.pull(x), -1e100, 1e100)
        if 2 * number + 1 >= len(rounds):
            least = min(least, float(x.var(axis=0).sum()))
    if experiment.training.allow_divergence or splits_weights(experiment) or not (first and used.any()):
        return
    growth = (least / first) ** 0.5
    if growth > _DIVERGED or (growth > 1 - _TOLERANCE and len(rounds) >= MIN_ROUNDS and used.all()):
        raise BadInput(
            f"{_where(experiment)}: gossip does not converge: in the later half of the first {len(rounds):,} "
            f"rounds, it leaves devices at least {growth:.3g} times as far from consensus as they began; use "
            f"smaller weights, {_ALLOW}"
        )


def limit_warnings(W: SparseFloats, graph: DeviceGraph, experiment: Experiment) -> Iterator[str]:
    """Yield a line if gossip converges to another value than the mean, or only over perfect links and codecs.

    graph: its edges carry `packet_loss`.
    """
    n = W.shape[0]
    if not splits_weights(experiment) and np.abs(W.sum(axis=0) - 1).max() > _TOLERANCE:
        equations = np.vstack((W.toarray().T - np.eye(n), np.ones(n)))
        shares = np.linalg.lstsq(equations, np.r_[np.zeros(n), 1.0])[0].round(9) + 0.0
        if np.abs(n * shares - 1).max() > _UNEVEN:
            yield (
                f"{_where(experiment)}: gossip converges to a weighted mean, in which device "
                f"{shares.argmin()} counts {shares.min():.3g} and device {shares.argmax()} counts "
                f"{shares.max():.3g} instead of {1 / n:.3g}; method = push_sum finds the plain mean"
            )
    if experiment.codec.has_memory and experiment.aggregation.step * (1 - W.diagonal().min()) > 1 + _UNEVEN:
        yield (
            f"{_where(experiment)}: a device keeps a negative weight, with which codec.kind = "
            f"{experiment.codec.kind} can diverge, since error feedback lags behind; lower aggregation.step"
        )
    if W.min() < 0 and not experiment.graph.is_directed and n <= MAX_PAIRED_DEVICES:
        success = np.ones((n, n))
        for a, b, link in graph.edges(data=True):
            there, back = (1 - link["packet_loss"][end] ** experiment.radio.attempts for end in (a, b))
            success[a, b] = success[b, a] = there * back
        damped = np.eye(n) + experiment.aggregation.step * (W.toarray() - np.eye(n))
        if contraction(damped, success) >= 1 > contraction(damped, 1.0):
            yield (
                f"{_where(experiment)}: the weights converge over perfect links, but may diverge at this "
                f"packet loss; use smaller weights, or retransmissions"
            )


def _needs_convex(experiment: Experiment) -> str:
    """Return a setting that needs weights of at least 0, a device's own included; empty if none does."""
    aggregation = experiment.aggregation
    if aggregation.method_spec.sends_shares:  # a mass could become zero
        return f"aggregation.method = {short(aggregation.method)}"
    if aggregation.staleness_rounds and not experiment.training.allow_divergence:  # delays amplify overshoot
        return f"aggregation.staleness_rounds = {aggregation.staleness_rounds}"
    return ""


def _check_signs(W: SparseFloats, experiment: Experiment, when: str) -> None:
    setting, rule = _needs_convex(experiment), experiment.aggregation.rule
    if not setting and rule in ROBUST_RULES:  # they rank neighbours by weight, and never read the diagonal
        setting, W = f"aggregation.rule = {rule}", csr_array(W - diags_array(W.diagonal()))
    if setting and W.min() < -1e-6:  # thirds in float32 sum to more than 1
        receiver, sender = divmod(int(W.argmin()), W.shape[0])
        whose = "itself" if sender == receiver else f"device {sender}"
        raise BadInput(
            f"{_where(experiment)}: {when}device {receiver} has the weight {W.min():.4g} for {whose}, and "
            f"{setting} needs weights of at least 0; change the weights, or leave out that setting"
        )


def _where(experiment: Experiment) -> str:
    graph = experiment.graph
    return f"graph.file = {graph.file}" if graph.kind == "edges" else f"graph.kind = {short(graph.kind)}"
