"""A graph: each device is linked to its nearest ones, and a spanning tree keeps all connected."""

import networkx as nx
from scipy.spatial.distance import pdist, squareform


def nearest(positions_m, num_links=2):
    distances_m = squareform(pdist(positions_m))
    graph = nx.minimum_spanning_tree(nx.from_numpy_array(distances_m))
    for device, row in enumerate(distances_m):
        graph.add_edges_from((device, other) for other in row.argsort()[1 : num_links + 1])
    return list(graph.edges)
