"""Notes on the parts of a custom graph that a run does not use."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from protocol.components.loader import short
from protocol.experiment.sections.graph import Graph
from protocol.host.notes import note
from protocol.wording import first_few


def note_unused(graph: Graph, found: object, edges: Sequence[tuple[int, int]], num_devices: int) -> None:
    """Write a note for each kind of information in a function's result that has no effect.

    found: what the function has returned. edges: the two ends of each of its edges.
    """
    for line in _unused(graph, found, edges, num_devices):
        note(f"note: graph.kind = {short(graph.kind)}: {line}")


def note_unused_beside_weights(graph: Graph, found: object, num_devices: int) -> None:
    """Write these notes for a result whose weights, directions and self-loops are used."""
    if hasattr(found, "is_directed"):
        for line in _unused_attributes(found, num_devices):
            note(f"note: graph.kind = {short(graph.kind)}: {line}")


def _unused(graph: Graph, found: Any, edges: Sequence[tuple[int, int]], num_devices: int) -> Iterator[str]:  # noqa: ANN401
    is_networkx = hasattr(found, "is_directed")  # devices do not import it
    if is_networkx:
        attributes = _edge_attributes(found)
    else:
        has_triples = not graph.changes and any(isinstance(one, tuple) and len(one) == 3 for one in found)
        attributes = {"weight"} if has_triples or isinstance(found, dict) else set()
    if "weight" in attributes:
        yield "edge weights are not used; to mix with them, set graph.weights = given"
    if any(a == b for a, b in edges):
        yield "self-loops are not used: a device's own weight is 1 minus the sum of its neighbours' weights"
    if not is_networkx:
        return
    pairs = set(edges)
    if found.is_directed() and not graph.directed and any((b, a) not in pairs for a, b in pairs):
        yield "directions are not used, so each edge links both ways; to keep them, set graph.directed = true"
    if len(pairs) < len(edges):
        yield "parallel edges count once"
    yield from _unused_attributes(found, num_devices)


def _unused_attributes(found: Any, num_devices: int) -> Iterator[str]:  # noqa: ANN401
    if others := _edge_attributes(found) - {"weight"}:
        yield f"edge attributes are not used: {_listed(others)}"
    if names := {name for _, data in found.nodes(data=True) for name in data}:
        yield f"node attributes are not used: {_listed(names)}; the parameter positions_m has the positions"
    if strangers := [node for node in found if node not in range(num_devices)]:
        yield f"nodes that are not devices are not used: {_listed(strangers)}"


def _edge_attributes(network: Any) -> set[object]:  # noqa: ANN401
    """Return the attributes of edges, without the weight 1 that an adjacency matrix gives to all."""
    return {
        name
        for *_, data in network.edges(data=True)
        for name, value in data.items()
        if name != "weight" or not (isinstance(value, int | float) and value == 1)
    }


def _listed(names: Iterable[object]) -> str:
    return first_few(sorted(str(name)[:40] for name in names), 4)
