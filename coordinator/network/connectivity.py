"""Whether a graph of devices is connected, and what would connect it."""

from collections.abc import Sequence
from decimal import ROUND_CEILING, Context

import networkx as nx
import numpy as np
from scipy.sparse.csgraph import minimum_spanning_tree
from scipy.spatial.distance import pdist, squareform

from protocol.arrays import Floats
from protocol.components.loader import short
from protocol.errors import BadInput
from protocol.experiment.sections.graph import Graph
from protocol.wording import first_few, name_devices


def check_connected(network: "nx.Graph[int]", graph: Graph, names: Sequence[str], *, is_random: bool) -> None:
    """Raise BadInput unless every device can be reached from every other.

    names: those of the devices in a trace. is_random: whether other seeds were tried, and rarely did better.
    """
    # The largest component counts as the network; of equal ones, the one with the lowest device number.
    parts = sorted(nx.connected_components(network), key=lambda part: (-len(part), min(part)))
    if len(parts) == 1:
        return
    cut_off = sorted(set(network) - parts[0])
    named = name_devices([repr(names[device][:40]) if names else device for device in cut_off])
    why = ", and these settings rarely give a connected one" if is_random else ""
    raise BadInput(
        f"graph.kind = {short(graph.kind)}: the graph has {len(parts)} components{why}; cut off from the "
        f"largest: {named}; {_what_would_connect(network, graph)}"
    )


def _what_would_connect(network: "nx.Graph[int]", graph: Graph) -> str:
    match graph.kind:
        case "geometric":
            enough_m = connecting_radius_m(network)
            return f"raise graph.radius_m to {enough_m:g} m or more (now {graph.radius_m:g} m)"
        case "erdos_renyi":
            likely = _connecting_probability(len(network))
            return (
                f"raise graph.probability (now {graph.probability:g}; from {likely:.2g} on nearly every draw "
                "is connected)"
            )
        case "watts_strogatz":
            return (
                f"raise graph.degree (now {graph.degree}) or lower graph.probability "
                f"(now {graph.probability:g})"
            )
        case "edges":
            return f"add edges to {graph.file} that connect them"
        case "trace":
            return (
                "neighbours must receive each other's packets; remove these devices from trace.devices, or "
                "use more trace.channels or a lower trace.min_delivery"
            )
        case _:
            return "return edges that connect them"


def connecting_radius_m(network: "nx.Graph[int]") -> float:
    """Return the smallest radius that connects these positions, rounded up to four digits.

    It is the longest edge of their minimum spanning tree: a smaller radius separates the two sides of it.
    """
    longest_m = float(minimum_spanning_tree(_distances_m(network)).max())
    return float(Context(prec=4, rounding=ROUND_CEILING).create_decimal_from_float(longest_m))


def connecting_links(network: "nx.Graph[int]") -> list[tuple[int, int]]:
    """Return the links of least total length that connect a graph, one fewer than it has components."""
    # The spanning tree prefers the existing edges. Their cost is not 0, which would mean that there is none.
    distances_m = _distances_m(network)
    costs = 2 + distances_m / distances_m.max()
    for a, b in network.edges:
        costs[a, b] = 1
    tree = minimum_spanning_tree(costs)
    links = np.sort(np.transpose(tree.nonzero())).tolist()
    return sorted((a, b) for a, b in links if not network.has_edge(a, b))


def describe_links(network: "nx.Graph[int]", links: Sequence[tuple[int, int]]) -> str:
    """Return the words for the links that have connected a graph, with their lengths."""
    named = first_few(f"{a}-{b} ({network.edges[a, b]['distance_m']:.4g} m)" for a, b in links)
    if len(links) == 1:
        return f"the shortest link that connects it: {named}"
    return f"the {len(links)} shortest links that connect it: {named}"


def _distances_m(network: "nx.Graph[int]") -> Floats:
    """Return the distances between all devices, shape (n, n)."""
    positions_m = np.array(list(nx.get_node_attributes(network, "point_m").values()))
    # All pairs of 4,096 devices are 128 MB as one array, and gigabytes as a networkx graph.
    return squareform(pdist(positions_m))


def _connecting_probability(num_devices: int) -> float:
    """Return the edge probability p at which the expected number of isolated devices is 0.05.

    That number is n (1 - p)^(n - 1). Isolated devices are the usual reason why a random graph is not
    connected (Erdos and Renyi, 1959).
    """
    return 1.0 - float((0.05 / num_devices) ** (1 / (num_devices - 1)))
