"""Graphs of devices with positions; an edge joins two devices that exchange frames.

All functions are pure: a graph depends only on the experiment and its seed. Devices are the nodes 0 to n-1.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from math import dist, sqrt
from typing import TypeAlias

import networkx as nx
import numpy as np

from coordinator.network.connectivity import check_connected, connecting_links, describe_links
from coordinator.network.custom_graph import custom_edges, takes
from coordinator.network.mixing_matrix import spectral_gap
from coordinator.network.traces.measured import MeasuredNetwork, measured_of
from protocol.arrays import Floats
from protocol.components.loader import short
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import clusters_of
from protocol.experiment.placement import first_places_m
from protocol.experiment.sections.graph import Graph
from protocol.host.memory import require_free_memory
from protocol.radio.replay import Tracks
from protocol.random_streams import Purpose, sub_seed
from protocol.redraws import are_rare, redraw_seed
from protocol.topology.given import GivenEdge, splits_weights

DeviceGraph: TypeAlias = "nx.Graph[int]"

LINK_BYTES = 1200
"""Memory of the coordinator for a link of the graph, measured on a complete graph."""
# About every other random regular graph meets the Ramanujan bound.
_MAX_DRAWS = 100
_RANDOM_EDGES = ("erdos_renyi", "watts_strogatz")
_GIVEN = "given"
_REPAIR = "repair"


def graph_of(experiment: Experiment) -> DeviceGraph:
    """Return the links of an experiment, unless each round has its own; raises BadInput as `build`."""
    settings, kind = experiment.graph, experiment.aggregation.kind
    if experiment.aggregation.num_servers > 1:  # the graph is that of the edge servers
        clusters, seed = clusters_of(experiment), experiment.seed
        edges = [(server, client) for server, *clients in clusters for client in clients]
        backhaul = build(settings, len(clusters), seed=seed)
        graph = placed(first_places_m(settings.area_m, experiment.devices, seed), [*edges, *backhaul.edges])
        return with_repair_of(graph, backhaul)
    # The devices stand where they would in any other graph.
    if kind == "server" or (kind == "none" and settings.has_edges_by_round):
        settings = Graph(kind="star", area_m=settings.area_m)
    measured, splits = measured_of(experiment), splits_weights(experiment)
    graph = build(settings, experiment.devices, seed=experiment.seed, measured=measured, splits=splits)
    if kind == "none":
        graph.clear_edges()  # without an exchange, each device keeps its own parameters
        graph.graph.clear()
    return graph


def given_edges(graph: DeviceGraph) -> tuple[GivenEdge, ...]:
    """Return the edges of a user's fixed graph if they have weights or directions; else none."""
    edges: tuple[GivenEdge, ...] = graph.graph.get(_GIVEN, ())
    return edges


def repair_of(graph: DeviceGraph) -> str:
    """Return a line on how the graph of an unlucky seed was connected; empty if there was no need."""
    line: str = graph.graph.get(_REPAIR, "")
    return line


def with_repair_of(graph: DeviceGraph, origin: DeviceGraph) -> DeviceGraph:
    """Return a graph after noting in it the repair of the one from which it was made."""
    graph.graph[_REPAIR] = repair_of(origin)
    return graph


def build(
    graph: Graph,
    num_devices: int,
    *,
    seed: int,
    measured: MeasuredNetwork | None = None,
    splits: bool = False,
) -> DeviceGraph:
    """Return the graph: nodes carry `position_m`, a pair (x, y), and edges carry `distance_m`.

    Distances follow from `point_m`, which also has the height if a trace gives one.
    Positions are uniform in the square of side `area_m`, unless a trace has them. Only the edges of a
    geometric graph depend on them: neighbours on a ring may stand far apart. A torus of two rows and a ring
    of two devices have single edges. A graph that only this seed leaves disconnected is repaired, as
    `repair_of` says. Any other disconnected graph raises BadInput, whose message names the devices that are
    cut off, and a setting that would connect them.

    splits: whether the given weights that a device sends sum to 1, instead of those that it receives.
    """
    positions_m = partial(_positions_m, graph, num_devices, measured)
    if measured and graph.kind == "trace":
        network = placed(positions_m(seed), measured.edges)
    else:
        network = _drawn(graph, positions_m(seed), seed, splits=splits)
    if not nx.is_connected(network):
        network = _repaired(network, graph, positions_m, seed, splits=splits)
    names = measured.names if measured else ()
    check_connected(network, graph, names, is_random=not (graph.is_custom or names) and is_random(graph))
    return network


def is_random(graph: Graph) -> bool:
    """Return whether connectivity and degrees of a fixed graph can depend on the seed."""
    return graph.kind in ("geometric", *_RANDOM_EDGES) or takes(graph, "seed", "positions_m")


def first_draw(experiment: Experiment, seed: int) -> DeviceGraph:
    """Return the fixed gossip graph that a seed draws, before any repair; raises BadInput."""
    positions_m = _positions_m(experiment.graph, experiment.devices, measured_of(experiment), seed)
    return _drawn(experiment.graph, positions_m, seed, splits=splits_weights(experiment))


def _positions_m(graph: Graph, num_devices: int, measured: MeasuredNetwork | None, seed: int) -> Floats:
    if measured and measured.replay and measured.replay.waypoints:
        return Tracks(measured.replay, num_devices).places_m(0)
    return first_places_m(graph.area_m, num_devices, seed)


def _drawn(graph: Graph, positions_m: Floats, seed: int, *, splits: bool) -> DeviceGraph:
    """Return the graph that a seed gives for these positions, whether it is connected or not."""
    if not graph.is_custom:
        return placed(positions_m, _edges(graph, placed(positions_m, ()), seed))
    edges = custom_edges(graph, positions_m[:, :2].copy(), seed, splits=splits)
    network = placed(positions_m, (edge[:2] for edge in edges))
    if graph.weights == "given" or graph.directed:
        network.graph[_GIVEN] = tuple(edges)
    return network


def _repaired(
    network: DeviceGraph, graph: Graph, positions_m: Callable[[int], Floats], seed: int, *, splits: bool
) -> DeviceGraph:
    """Return a connected graph with the positions of a disconnected one, or else that graph itself.

    Random edges are drawn again, and edges that follow from the positions get the shortest further links.
    The positions stay, since runs with other graphs and methods are compared on the same seed.
    """
    has_random_edges = graph.kind in _RANDOM_EDGES or takes(graph, "seed")
    own_m = positions_m(seed)

    def connects(places_m: Floats, other_seed: int) -> bool:
        try:
            return nx.is_connected(_drawn(graph, places_m, other_seed, splits=splits))
        except BadInput:  # the message should be about the user's own seed
            return False

    if not is_random(graph) or are_rare(lambda one: connects(positions_m(one), one)):
        return network
    fault = f"graph.kind = {short(graph.kind)}: the graph of seed {seed} is not connected"
    if has_random_edges and (other := redraw_seed(seed, partial(connects, own_m))) is not None:
        network = _drawn(graph, own_m, other, splits=splits)
        network.graph[_REPAIR] = f"{fault}, so its edges are drawn again"
    elif _GIVEN not in network.graph:  # only the user could give a new link its weight and direction
        links = connecting_links(network)
        network = placed(own_m, [*network.edges, *links])
        network.graph[_REPAIR] = f"{fault}, so it gets {describe_links(network, links)}"
    return network


def require_memory_for_links(experiment: Experiment, num_links: int) -> None:
    """Raise BadInput if a graph with so many links cannot fit; warn if it may not.

    A graph consists of small objects. No allocation of them fails: the system kills the coordinator instead.
    """
    kind = short(experiment.graph.kind)
    require_free_memory(
        num_links * LINK_BYTES,
        f"graph.kind = {kind}: {num_links:,} links among {experiment.devices:,} devices",
        "use fewer devices, or a graph with fewer links",
    )


def placed(positions_m: Floats, edges: Iterable[Sequence[int]]) -> DeviceGraph:
    """Return the graph of some edges between devices at positions_m, shape (n, 2) or (n, 3)."""
    network: DeviceGraph = nx.Graph()
    for device, point_m in enumerate(positions_m.tolist()):
        network.add_node(device, position_m=tuple(point_m[:2]), point_m=tuple(point_m))
    pairs = {(min(edge), max(edge)) for edge in edges}
    # Sorted, so that no result depends on the order in which a generator found its edges.
    for a, b in sorted(pairs):
        if a != b:  # networkx joins a ring of one to itself
            network.add_edge(a, b, distance_m=dist(positions_m[a], positions_m[b]))
    return network


def _edges(graph: Graph, network: DeviceGraph, seed: int) -> Iterable[tuple[int, int]]:
    """Return the edges of the given kind of graph over the devices of network, which have positions."""
    n, drawn = len(network), sub_seed(seed, Purpose.GRAPH)
    family: DeviceGraph
    match graph.kind:
        case "ring":
            family = nx.cycle_graph(n)
        case "torus":
            rows = graph.torus_rows(n)
            family = nx.convert_node_labels_to_integers(nx.grid_2d_graph(rows, n // rows, periodic=True))
        case "complete":
            family = nx.complete_graph(n)
        case "star":
            family = nx.star_graph(n - 1)
        case "erdos_renyi":
            family = nx.fast_gnp_random_graph(n, graph.probability, seed=drawn)
        case "watts_strogatz":
            family = nx.watts_strogatz_graph(n, graph.degree, graph.probability, seed=drawn)
        case "geometric":
            places_m = nx.get_node_attributes(network, "point_m")
            family = nx.random_geometric_graph(n, graph.radius_m, pos=places_m)
        case "expander":
            family = _expander(n, graph.degree, seed)
        case other:
            raise AssertionError(f"{other} is not a built-in fixed graph")
    return family.edges


def _expander(num_devices: int, degree: int, seed: int) -> DeviceGraph:
    """Draw random regular graphs until one is Ramanujan: all eigenvalues but one within 2 sqrt(degree - 1).

    No large graph expands better (Alon and Boppana), and a random regular graph comes arbitrarily close with
    high probability (Friedman, "A proof of Alon's second eigenvalue conjecture", 2004). For every degree
    above 2, a graph within the bound is also connected and not bipartite. For degree 2 the result is a ring.
    """
    candidate: DeviceGraph = nx.cycle_graph(num_devices)
    if degree == 2:
        return candidate
    # networkx builds its own expanders from disjoint Hamiltonian cycles, which it almost never finds above
    # degree 8. Its random regular graphs are fast if they are sparse; dense ones are complements of those.
    complement_degree = num_devices - 1 - degree
    widest = 2 * sqrt(degree - 1) / degree
    for draw in range(_MAX_DRAWS):
        drawn = sub_seed(seed, Purpose.GRAPH, a=draw)
        if degree <= complement_degree:
            candidate = nx.random_regular_graph(degree, num_devices, seed=drawn)
        else:
            candidate = nx.complement(nx.random_regular_graph(complement_degree, num_devices, seed=drawn))
        # The tolerance accepts graphs that meet the bound exactly, in spite of rounding.
        if spectral_gap(nx.to_numpy_array(candidate) / degree) >= 1 - widest - 1e-9:
            return candidate
    raise BadInput(
        f"graph.degree = {degree}: none of {_MAX_DRAWS} random regular graphs of {num_devices} devices "
        f"is an expander; try another degree"
    )


def first_points_m(graph: DeviceGraph) -> Floats:
    """Return the positions of all devices in round 0 [m], with heights if they have any."""
    return np.array([graph.nodes[device]["point_m"] for device in range(len(graph))])
