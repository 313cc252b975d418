"""A changing graph of the user's: a function that returns the edges of a round."""

from collections.abc import Iterable
from numbers import Real
from operator import index
from typing import Any

import numpy as np

from protocol.components.loader import call, short
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import thaw
from protocol.experiment.experiment import Experiment
from protocol.random_streams import Purpose, stream
from protocol.topology.given import FOR_MATRIX, check_devices, splits_weights, weighted_edges
from protocol.topology.places import Places
from protocol.topology.sources import Edges, EdgeSource
from protocol.topology.unused import note_unused

_TOLERANCE = 1e-9


class CustomSource(EdgeSource):
    """Calls the function, and checks what it returns."""

    def __init__(self, experiment: Experiment, places: Places) -> None:
        super().__init__(experiment.devices)
        self._graph, self._seed, self._places = experiment.graph, experiment.seed, places
        self._splits = splits_weights(experiment)

    def edges(self, round_: int) -> Edges:
        """Return the edges of a round; raises BadInput."""
        graph = self._graph
        where = f"graph.kind = {short(graph.kind)}: round {round_}"
        given = {
            "round": round_,
            "num_devices": self.num_devices,
            "seed": self._seed,
            "rng": stream(self._seed, Purpose.NEIGHBOURS, round_=round_),
            "positions_m": self._places.at(round_).copy(),
        }
        found: Any = call("graph.kind", graph.kind, given, thaw(graph.options))
        if graph.weights == "given":
            note_unused(graph, found)
            listed = weighted_edges(
                found, self.num_devices, where, directed=graph.directed, splits=self._splits
            )
            return Edges.of(listed)
        is_networkx = hasattr(found, "is_directed")
        if is_networkx and found.is_directed() != graph.directed:
            setting = f"graph.directed = {str(found.is_directed()).lower()}"
            raise BadInput(f"{where}: returns a {type(found).__name__}; set {setting}")
        weights = self._read(found.edges() if is_networkx else found, where)
        note_unused(graph, found)
        weights = {(a, b): weight for (a, b), weight in weights.items() if a != b}
        ends = np.array(list(weights), dtype=np.intp).reshape(-1, 2)
        if all(weight is None for weight in weights.values()):
            return Edges(ends)
        if None in weights.values():
            raise BadInput(f"{where}: only some edges have a weight; give one to all edges, or to none")
        edges = Edges(ends, np.array(list(weights.values()), dtype=np.float64))
        self._check_sums(edges, where)
        return edges

    def _read(self, found: Iterable[Any], where: str) -> dict[tuple[int, int], float | None]:
        """Return the weight of each edge; an edge may be named twice, but not with two weights."""
        expected = "expected a networkx graph, or a list of edges (a, b) or (a, b, weight) of device numbers"
        if not isinstance(found, Iterable) or isinstance(found, str):
            raise BadInput(f"{where}: returns {type(found).__name__}; {expected}")
        weights: dict[tuple[int, int], float | None] = {}
        for edge in found:
            try:
                a, b, *rest = edge
                a, b, [weight] = index(a), index(b), rest or [None]
            except (TypeError, ValueError) as error:
                raise BadInput(
                    f"{where}: {' '.join(repr(edge).split())[:40]} is not an edge; {expected}; {FOR_MATRIX}"
                ) from error
            check_devices((a, b), self.num_devices, where)
            if weight is not None and not (isinstance(weight, Real) and 0 < float(weight) <= 1):
                raise BadInput(
                    f"{where}: edge ({a}, {b}) has the weight {weight}; expected a weight in (0, 1], or set "
                    f"graph.weights = given"
                )
            ends = (a, b) if self._graph.directed else (min(a, b), max(a, b))
            given = None if weight is None else float(weight)
            if weights.setdefault(ends, given) != given and a != b:
                raise BadInput(f"{where}: edge ({a}, {b}) has two weights; list it once")
        return weights

    def _check_sums(self, edges: Edges, where: str) -> None:
        """Raise BadInput if a device would keep a negative weight for itself."""
        senders, receivers = (np.bincount(ends, edges.weights, self.num_devices) for ends in edges.ends.T)
        sums = senders if self._splits else receivers if self._graph.directed else senders + receivers
        if sums.max() > 1 + _TOLERANCE:
            which = "from" if self._splits else "to"
            raise BadInput(
                f"{where}: the weights of the edges {which} device {sums.argmax()} sum to {sums.max():.4g}; "
                f"expected at most 1, or set graph.weights = given to allow a negative weight for itself"
            )
