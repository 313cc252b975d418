"""Where figures and the dashboard draw devices whose positions have no effect on the run."""

from collections.abc import Sequence

import networkx as nx
import numpy as np

from coordinator.results.log.events import Edge
from protocol.arrays import Floats
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.inactive import inactive

MAX_ARRANGED = 100
"""Most devices of a force-directed layout, whose time grows quadratically."""
MAX_MEAN_DEGREE = 4
"""A denser graph is clearer on a circle, where no link passes through a third device."""


def has_positions(experiment: Experiment) -> bool:
    """Return whether the positions of the devices decide the links or their SNRs, or come from a trace."""
    return experiment.mobility.kind != "none" or inactive(experiment, "graph.area_m") is None


def graph_layout(num_devices: int, edges: Sequence[Edge]) -> Floats:
    """Return coordinates without a unit that show the structure of a graph, shape (num_devices, 2)."""
    angles = 2 * np.pi * np.arange(num_devices) / num_devices
    circle = np.column_stack([np.sin(angles), np.cos(angles)])
    if num_devices > MAX_ARRANGED or 2 * len(edges) > MAX_MEAN_DEGREE * num_devices:
        return circle
    graph: nx.Graph[int] = nx.empty_graph(num_devices)
    graph.add_edges_from(edge.devices for edge in edges)
    if not nx.is_connected(graph):
        return circle
    arranged = nx.kamada_kawai_layout(graph, pos=dict(enumerate(circle)))
    return np.array([arranged[device] for device in range(num_devices)])
