"""Mixing weights that a user gives with a graph: `graph.weights = "given"`.

An edge (a, b, w) gives the parameters of a the weight w at b, so W[b, a] = w in x <- W x. A device keeps the
rest: 1 minus the weights that it receives, or with push-sum 1 minus those that it sends.
"""

from collections.abc import Iterable, Mapping
from math import isclose
from numbers import Integral, Real
from operator import index
from typing import Any, TypeAlias

import numpy as np

from protocol.arrays import Floats
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment

GivenEdge: TypeAlias = tuple[int, int, float | None]
"""Two devices, the sender first if the graph is directed, and a weight unless it follows from the degrees."""
WeightedEdge: TypeAlias = tuple[int, int, float]

FOR_MATRIX = "for a mixing matrix, set graph.weights = given"
_MAX_WEIGHT = 1e6
_NO_LINK = 1e-9
"""Weights up to this size are the zeros of a solver."""
_ROUNDING = 0.01
"""How far a self-loop may be from the rest that a device keeps: people write a third as 0.33."""
_EXPECTED = "expected a networkx graph with weights, a list of edges (a, b, weight), or a mixing matrix"


def splits_weights(experiment: Experiment) -> bool:
    """Say whether the weights that a device sends sum to 1, as in push-sum on directed links."""
    return experiment.aggregation.method_spec.sends_shares and experiment.has_one_way_weights


def weighted_edges(
    found: object, num_devices: int, where: str, *, directed: bool, splits: bool
) -> list[WeightedEdge]:
    """Return each link of a user's graph once, with its weight; raises BadInput that begins with where.

    found: a networkx graph, edges (a, b, weight), a dict of weights by edge, or the matrix W.
    splits: whether a sender's weights sum to 1, as in push-sum, instead of a receiver's.
    """
    if (matrix := _as_matrix(found, num_devices)) is not None:
        found, is_one_way = _entries(matrix), True
    elif hasattr(found, "is_directed"):  # devices do not import networkx
        network: Any = found
        found, is_one_way = network.edges(data="weight"), network.is_directed()
        if directed and not is_one_way:
            found = network.to_directed().edges(data="weight")
    else:
        is_one_way = False
    weights = _by_ends(found, num_devices, where)
    loops = {a: weight for (a, b), weight in weights.items() if a == b}
    weights = {(a, b): weight for (a, b), weight in weights.items() if a != b}
    if not directed:
        weights = _undirected(weights, where, needs_both=is_one_way)
    edges = [(a, b, weight) for (a, b), weight in weights.items() if abs(weight) > _NO_LINK]
    _check_loops(loops, edges, num_devices, where, directed=directed, splits=splits)
    return edges


def check_devices(pair: tuple[int, int], num_devices: int, where: str) -> None:
    """Raise BadInput if an edge names a device that does not exist."""
    for device in pair:
        if not 0 <= device < num_devices:
            raise BadInput(
                f"{where}: there is no device {str(device)[:40]}; {num_devices} devices are numbered "
                f"0 to {num_devices - 1}"
            )


def _as_matrix(found: Any, n: int) -> Floats | None:  # noqa: ANN401
    """Return a table of n by n numbers as an array; None for anything else, such as three weighted edges."""
    if isinstance(found, list | tuple):
        if len(found) != n or not all(hasattr(row, "__len__") and len(row) == n for row in found):
            return None
        if n == 3 and all(isinstance(end, Integral) for row in found for end in list(row)[:2]):
            return None
    elif getattr(found, "shape", None) != (n, n):
        return None
    try:
        matrix = np.asarray(found.toarray() if hasattr(found, "toarray") else found)
        return matrix.astype(np.float64) if matrix.dtype.kind != "c" else None
    except TypeError, ValueError:
        return None


def _entries(W: Floats) -> list[WeightedEdge]:
    """Return the edges of a matrix; one with an empty diagonal has only the weights of the links."""
    kept = (W != 0) | (np.eye(len(W), dtype=np.bool_) & W.diagonal().any())
    receivers, senders = kept.nonzero()
    return list(zip(senders.tolist(), receivers.tolist(), W[kept].tolist(), strict=True))


def _by_ends(found: object, num_devices: int, where: str) -> dict[tuple[int, int], float]:
    if not isinstance(found, Iterable) or isinstance(found, str):
        raise BadInput(f"{where}: returns {type(found).__name__}; {_EXPECTED}")
    shape = getattr(found, "shape", (0, 3))
    if len(shape) != 2 or shape[1] not in (2, 3):
        raise BadInput(
            f"{where}: returns an array of shape {shape}; expected a mixing matrix of shape "
            f"({num_devices}, {num_devices})"
        )
    weights: dict[tuple[int, int], float] = {}
    for edge in found:
        try:
            a, b, *rest = (*edge, found[edge]) if isinstance(found, dict) else edge
            a, b, [weight] = _device(a), _device(b), rest or [None]
        except (TypeError, ValueError) as error:
            shown = " ".join(repr(edge).split())[:40]
            raise BadInput(f"{where}: {shown} is not an edge; {_EXPECTED}") from error
        check_devices((a, b), num_devices, where)
        weight = weight.get("weight") if isinstance(weight, Mapping) else weight
        if weight is None:
            raise BadInput(
                f"{where}: edge ({a}, {b}) has no weight; give one to each edge, or leave out graph.weights"
            )
        if not (isinstance(weight, Real) and abs(float(weight)) <= _MAX_WEIGHT):
            raise BadInput(
                f"{where}: edge ({a}, {b}) has the weight {repr(weight)[:40]}; expected a number such as 0.25"
            )
        if weights.setdefault((a, b), float(weight)) != float(weight):
            raise BadInput(f"{where}: edge ({a}, {b}) has two weights; list it once")
    return weights


def _device(end: Any) -> int:  # noqa: ANN401
    """Return the number of a device, which is a float in an array of weighted edges."""
    return int(end) if isinstance(end, float | np.floating) and float(end).is_integer() else index(end)


def _undirected(
    weights: Mapping[tuple[int, int], float], where: str, *, needs_both: bool
) -> dict[tuple[int, int], float]:
    """Return the weight of each pair a < b; needs_both: whether a missing direction has the weight 0."""
    for (a, b), weight in weights.items():
        back = weights.get((b, a), 0.0 if needs_both else weight)
        if not isclose(weight, back, rel_tol=1e-6, abs_tol=_NO_LINK):
            raise BadInput(
                f"{where}: device {a} has the weight {weight:g} at device {b}, and {back:g} the other way "
                f"round; make them equal, or set graph.directed = true"
            )
    return {(min(ends), max(ends)): weight for ends, weight in weights.items()}


def _check_loops(
    loops: Mapping[int, float],
    edges: Iterable[WeightedEdge],
    num_devices: int,
    where: str,
    *,
    directed: bool,
    splits: bool,
) -> None:
    """Raise BadInput unless each device's weight for itself is the rest that it keeps."""
    if not loops:
        return
    sent, received = np.zeros((2, num_devices))
    for a, b, weight in edges:
        sent[a] += weight
        received[b] += weight
    used, other = (sent, received) if splits else (received, sent)
    if not directed:
        used = other = sent + received

    def misfits(sums: Floats) -> list[int]:
        return [device for device, own in loops.items() if abs(own + sums[device] - 1) > _ROUNDING + _NO_LINK]

    for device in misfits(used):
        remedy = "expected 1"
        if not misfits(other):
            remedy = (
                "push-sum needs 1; transpose the weights, or use plain mixing"
                if splits
                else "mixing needs 1; transpose the weights, or set method = push_sum"
            )
        raise BadInput(
            f"{where}: the weights that device {device} {'sends' if splits else 'receives'} sum to "
            f"{loops[device] + used[device]:.4g} with its own; {remedy}"
        )
