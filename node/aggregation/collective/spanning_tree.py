"""The spanning tree of a collective call, which each device derives from the same ranked edges."""

from collections import defaultdict
from collections.abc import Sequence
from heapq import heappop, heappush
from typing import NamedTuple


class Place(NamedTuple):
    """The position of a device in the tree of its component; the lowest device is the root."""

    members: frozenset[int]
    parent: int | None
    children: tuple[int, ...]
    depth: int

    @property
    def links(self) -> tuple[int, ...]:
        """Its neighbours in the tree."""
        return self.children if self.parent is None else (*self.children, self.parent)


def find_place(edges: Sequence[tuple[int, int]], device: int, cut: int) -> Place:
    """Return a device's place in the minimum spanning tree (Prim), without the edges whose bit is in `cut`.

    The weight of an edge is its index. So the tree is unique, wherever the search begins.
    """
    adjacent = defaultdict[int, list[tuple[int, int, int]]](list)
    for rank, (a, b) in enumerate(edges):
        if not cut >> rank & 1:
            adjacent[a].append((rank, a, b))
            adjacent[b].append((rank, b, a))
    towards, queue = {device: device}, adjacent[device]
    while queue:
        _, known, found = heappop(queue)
        if found not in towards:
            towards[found] = known
            for edge in adjacent[found]:
                heappush(queue, edge)
    parent, depth, on_path = None, 0, min(towards)
    while on_path != device:
        parent, depth, on_path = on_path, depth + 1, towards[on_path]
    children = sorted(
        one for one, known in towards.items() if known == device and one not in (device, parent)
    )
    return Place(frozenset(towards), parent, tuple(children), depth)
