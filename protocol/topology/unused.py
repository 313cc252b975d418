"""Notes on the weights, directions and attributes of a custom graph that a run does not use."""

from collections.abc import Iterator
from typing import Any

from protocol.components.loader import short
from protocol.experiment.sections.graph import Graph
from protocol.host.notes import note
from protocol.wording import first_few


def note_unused(graph: Graph, found: Any) -> None:  # noqa: ANN401
    """Write a note for each kind of information in a function's result that has no effect."""
    lines = [] if graph.weights == "given" else list(_unused_of_edges(graph, found))
    if hasattr(found, "is_directed"):  # devices do not import networkx
        names = {name for *_, data in (*found.edges(data=True), *found.nodes(data=True)) for name in data}
        if others := sorted(str(name)[:40] for name in names - {"weight"}):
            lines.append(f"attributes of edges and nodes are not used: {first_few(others, 4)}")
    for line in lines:
        note(f"note: graph.kind = {short(graph.kind)}: {line}")


def _unused_of_edges(graph: Graph, found: Any) -> Iterator[str]:  # noqa: ANN401
    if hasattr(found, "is_directed"):
        if not graph.directed and not all(found.has_edge(b, a) for a, b in found.edges()):
            yield "directions are not used, so each edge links both ways; set graph.directed = true"
        weights = (weight for *_, weight in found.edges(data="weight", default=1))
        # An adjacency matrix gives all edges the weight 1.
        has_weights = not all(isinstance(weight, int | float) and weight == 1 for weight in weights)
    else:
        has_triples = not graph.changes and any(isinstance(one, tuple) and len(one) == 3 for one in found)
        has_weights = has_triples or isinstance(found, dict)
    if has_weights:
        yield "edge weights are not used; to mix with them, set graph.weights = given"
