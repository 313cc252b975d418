"""Assigns slots by colouring the graph: devices of one colour neither collide nor interfere too much."""
# See docs/decisions/radio.md#reuse-of-slots

from itertools import count

import networkx as nx
import numpy as np
from scipy.sparse import csr_array, eye_array

from coordinator.network.graphs import DeviceGraph
from coordinator.network.interference import Interference


def distance_two_colouring(
    graph: DeviceGraph, interference: Interference | None = None, *, margin_db: float = 0.0
) -> tuple[int, ...]:
    """Return the colour of each device, 0 to n - 1; devices at most two hops apart have different colours.

    A device then never receives two senders of one colour, and never sends while a neighbour does
    (half-duplex). With interference, no SINR is more than margin_db below its SNR, either. The algorithm is
    greedy, so that few colours are used: the device with the most conflicts comes first, and each takes the
    first colour that is free (Welsh and Powell, 1967).
    """
    near = nx.to_scipy_sparse_array(
        graph, nodelist=range(len(graph)), dtype=np.dtype(np.float32)
    ) + eye_array(len(graph))
    if near.nnz > len(graph) ** 1.5:
        near = near.toarray()  # the product of sparse matrices would take longer
    conflicts = csr_array(near @ near)
    tolerated = 10 ** (margin_db / 10) - 1  # SNR / SINR = 1 + INR
    if interference is not None:
        disturbs = (interference.inr > tolerated).astype(np.float32) @ interference.receives.T > 0
        conflicts = csr_array(conflicts + (disturbs | disturbs.T))
    conflicting = np.split(conflicts.indices, conflicts.indptr[1:-1])

    colours = np.full(len(graph), -1)

    def is_free(device: int, colour: int) -> bool:
        """Return whether a device can join a colour, given the total interference of all its devices."""
        if interference is None:
            return True
        together = np.append(np.flatnonzero(colours == colour), device)
        receives = interference.receives[together].any(axis=0)
        return bool((interference.inr[together].sum(axis=0)[receives] <= tolerated).all())

    for device in np.argsort([-len(others) for others in conflicting], kind="stable").tolist():
        taken = set(colours[conflicting[device]].tolist())
        colours[device] = next(c for c in count() if c not in taken and is_free(device, c))
    return tuple(colours.tolist())
