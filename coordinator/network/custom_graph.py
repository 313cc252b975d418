"""The edges of a user's fixed graph, from a function or a file, with their weights if these are given."""

from collections.abc import Sequence
from operator import index
from pathlib import Path
from typing import Any

import networkx as nx
import numpy as np

from coordinator.network.cells import CellRow, number, read_rows
from coordinator.network.edge_list import find_ends, read_edges, read_weighted_edges
from coordinator.network.snr_matrix import square_matrix
from protocol.arrays import Floats
from protocol.components.loader import call, load, short
from protocol.components.signature import signature
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import is_custom, thaw
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.graph import Graph
from protocol.topology.given import FOR_MATRIX, GivenEdge, check_devices, weighted_edges
from protocol.topology.unused import note_unused


def custom_edges(graph: Graph, positions_m: Floats, seed: int, *, splits: bool) -> list[GivenEdge]:
    """Return each edge once; raises BadInput.

    positions_m: shape (num_devices, 2). splits: whether the weights that a device sends sum to 1.
    """
    n, has_weights = len(positions_m), graph.weights == "given"
    if graph.kind == "edges":
        file, where = Path(graph.file), f"graph.file = {graph.file}"
        if has_weights:
            found = _read_weights(file, n, where)
            return [*weighted_edges(found, n, where, directed=graph.directed, splits=splits)]
        pairs = read_edges(file, n)
    else:
        where = f"graph.kind = {short(graph.kind)}"
        if takes_round(graph):
            raise BadInput(f"{where}: takes the round, so its edges change; set graph.changes = true")
        given = {"num_devices": n, "seed": seed, "positions_m": positions_m}
        found = call("graph.kind", graph.kind, given, thaw(graph.options))
        if has_weights:
            note_unused(graph, found)
            return [*weighted_edges(found, n, where, directed=graph.directed, splits=splits)]
        pairs = _pairs(found, graph, n, where)
    return [(a, b, None) for a, b in dict.fromkeys(pairs) if a != b]


def takes_round(graph: Graph) -> bool:
    """Say whether an own function needs the round, and no option stands for it."""
    round_ = signature(load("graph.kind", graph.kind)).parameters.get("round")
    return round_ is not None and round_.default is round_.empty and "round" not in thaw(graph.options)


def takes(graph: Graph, *names: str) -> bool:
    """Return whether a graph comes from a custom function that takes one of these arguments."""
    if not is_custom(graph.kind):
        return False
    parameters = signature(load("graph.kind", graph.kind)).parameters.values()
    return any(one.name in names or one.kind is one.VAR_KEYWORD for one in parameters)


def can_vary(experiment: Experiment) -> bool:
    """Say whether the function of a changing graph takes anything that depends on the round."""
    varying = {"round", "rng", *["positions_m"] * (experiment.mobility.kind != "none")}
    return takes(experiment.graph, *varying)


def _pairs(found: Any, graph: Graph, num_devices: int, where: str) -> list[tuple[int, int]]:  # noqa: ANN401
    """Return the ends of the edges that a function has returned."""
    if graph.directed and isinstance(found, nx.Graph):
        found = found.to_directed()
    try:
        edges = list(found.edges() if isinstance(found, nx.Graph) else found)
        # Only a tuple may have a weight: a list of three numbers may be the row of an adjacency matrix.
        ends = (edge[:2] if isinstance(edge, tuple) and len(edge) == 3 else edge for edge in edges)
        pairs = [(index(a), index(b)) for a, b in ends]
    except (TypeError, ValueError) as error:
        raise BadInput(
            f"{where}: must return a networkx graph or a list of edges, each a pair of device numbers; "
            f"{FOR_MATRIX}"
        ) from error
    for pair in pairs:
        check_devices(pair, num_devices, where)
    note_unused(graph, found if isinstance(found, nx.Graph | dict) else edges)
    return pairs


def _read_weights(file: Path, num_devices: int, where: str) -> object:
    """Return the mixing matrix in a file, or its weighted edges."""
    rows = read_rows(file, where)
    if not _is_matrix(rows, num_devices):
        return read_weighted_edges(file, num_devices)
    matrix = square_matrix(rows, num_devices, where)
    is_empty = not any(cell.lower() == "nan" for row in rows for cell in row.cells)
    return np.where(np.isnan(matrix) & is_empty, 0.0, matrix)


def _is_matrix(rows: Sequence[CellRow], num_devices: int) -> bool:
    """Say whether rows are too wide for edges, or do not begin with two devices where the width fits both."""
    if len(rows) < 2 or find_ends(rows[0].cells):
        return False
    if max(len(row.cells) for row in rows) > 3:
        return True
    ends = [number(cell) for row in rows for cell in row.cells[:2]]
    return num_devices <= 3 and any(end is not None and not end.is_integer() for end in ends)
