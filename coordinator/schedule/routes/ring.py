"""The order of a ring: a short tour over existing links, by nearest neighbour, 2-opt and or-opt."""

from collections.abc import Sequence
from math import inf

import numpy as np

from coordinator.schedule.routes.costs import LinkCosts
from protocol.arrays import Bools, Floats, Ints

_NUM_CELLS = 2_000
"""Starting points times devices squared; only small networks can afford several starting points."""
_NUM_ROTATIONS = 1000
_LONGEST_PIECE = 3
_ROUNDING = 1e-9


def ring_order(costs: LinkCosts) -> tuple[int, ...] | None:
    """Return a low-energy tour through all participating devices; None if none was found.

    None does not prove that no tour exists: whether a sparse graph has one is NP-complete. The tour is
    improved until neither a reversed stretch (2-opt; Croes, "A method for solving traveling-salesman
    problems", Oper. Res. 6(6), 1958) nor a moved piece of up to three devices (or-opt; Or, thesis,
    Northwestern University, 1976) makes it cheaper. Links may cost different amounts in the two directions.
    Equal costs give the same tour.
    """
    joules = costs.among_present(costs.tx_j) + costs.among_present(costs.each_j)
    if len(joules) == 1:
        return (int(costs.devices[0]),)
    exists = np.isfinite(joules)
    if len(joules) > 2 and (exists | exists.T).sum(axis=1).min() < 2:  # a ring needs two neighbours
        return None
    # A missing link costs more than any tour over existing links, so the search removes missing links first.
    joules = np.where(exists, joules, len(joules) * joules.max(where=exists, initial=0.0) + 1.0)
    num_starts = min(len(joules), max(1, _NUM_CELLS // len(joules) ** 2))
    tours = (_improved(_nearest_neighbour_tour(start, joules), joules) for start in range(num_starts))
    best = min(tours, key=lambda tour: float(joules[tour, np.roll(tour, -1)].sum()))
    if _gaps(best, exists).size:
        best = _improved(_close_gaps(best, exists), joules)
    if _gaps(best, exists).size:
        return None
    first = int(best.argmin())
    return tuple(costs.devices[np.roll(best, -first)].tolist())


def ring_hops(order: Sequence[int]) -> list[tuple[int, tuple[int, ...]]]:
    """Return the sender and the receiver of every transmission in a step, in the order of the ring."""
    return [(device, (order[(position + 1) % len(order)],)) for position, device in enumerate(order)]


def _gaps(tour: Ints, exists: Bools) -> Ints:
    """Return the positions of devices without a link to the next device."""
    return np.flatnonzero(~exists[tour, np.roll(tour, -1)])


def _close_gaps(tour: Ints, exists: Bools) -> Ints:
    """Reverse stretches of a tour until its gaps are closed, or _NUM_ROTATIONS are made.

    The rotations of Posa, "Hamiltonian circuits in random graphs", Discrete Math. 14(4), 1976. The tour is a
    path from one side of a gap to the other. The last device has a link to some other device; the path behind
    that device is reversed. The new last device closes the path if one can; otherwise it is the device that
    has not been last for the longest time.
    """
    was_last = np.full(len(tour), -inf)
    for rotation in range(_NUM_ROTATIONS):
        gaps = _gaps(tour, exists)
        if not gaps.size:
            break
        path = np.roll(tour, -1 - gaps[0])
        linked = np.flatnonzero(exists[path[-1], path[:-1]])
        if not linked.size:
            break
        ends = path[linked + 1]
        closes = exists[ends, path[0]] | ~exists[path[linked], ends]
        keep = linked[np.where(closes, -inf, was_last[ends]).argmin()]
        tour = np.concatenate((path[: keep + 1], path[:keep:-1]))
        was_last[tour[-1]] = rotation
    return tour


def _nearest_neighbour_tour(start: int, joules: Floats) -> Ints:
    """Extend a tour to the nearest unvisited device, the first one among equals."""
    tour = [start]
    open_j = joules.copy()
    for _ in range(len(joules) - 1):
        open_j[:, tour[-1]] = inf
        tour.append(int(open_j[tour[-1]].argmin()))
    return np.array(tour, dtype=np.intp)


def _improved(tour: Ints, joules: Floats) -> Ints:
    """Reverse and move pieces, always with the best change, until no change saves energy."""
    while True:
        # Costs by position: hop[i, j] is from the i-th to the j-th device of the tour.
        closed = np.append(tour, tour[0])
        around = joules.take(closed, axis=0).take(closed, axis=1)
        hop = around[:-1, :-1]
        saves_least = -_ROUNDING * np.trace(hop, offset=1)
        change_j, i, j = _best_turn(around)
        if change_j < saves_least:
            tour = np.concatenate((tour[: i + 1], tour[j:i:-1], tour[j + 1 :]))
            continue
        change_j, moved = _best_move(hop)
        if change_j >= saves_least:
            return tour
        tour = tour[moved]


def _best_turn(around: Floats) -> tuple[float, int, int]:
    """Return the added cost of reversing positions i + 1 to j, for the best i < j, and i and j.

    around: costs by position, with the first device once more at the end.
    """
    hop, ahead = around[:-1, :-1], around.diagonal(1)
    # Added cost of the inner hops in the other direction, cumulative from the start.
    back = np.concatenate(([0.0], np.cumsum(around.diagonal(-1) - ahead)))
    change = hop + around[1:, 1:] - ahead[:, None] - ahead + (back[:-1] - back[1:, None])
    change[np.tri(len(hop), dtype=bool)] = 0.0
    i, j = divmod(int(change.argmin()), len(hop))
    return float(change[i, j]), i, j


def _best_move(hop: Floats) -> tuple[float, Ints]:
    """Return the added cost of moving one piece, reversed or not, and the best order of positions."""
    k = len(hop)
    at = np.arange(k)
    to_next = np.roll(hop, -1, axis=1)  # to_next[i, j]: from i to j + 1
    ahead = to_next.diagonal()
    best: tuple[float, Ints] = (0.0, at)
    for length in range(1, min(_LONGEST_PIECE, k - 2) + 1):
        last = (at + length - 1) % k  # of the piece that begins at each position
        before, behind = (at - 1) % k, (at + length) % k
        closed = hop[before, behind] - ahead[before] - ahead[last]
        inside = (at[:, None] + np.arange(length)) % k
        more_back = (hop[inside[:, 1:], inside[:, :-1]] - hop[inside[:, :-1], inside[:, 1:]]).sum(axis=1)
        # Row s: the piece that begins at s; column t: inserted between t and t + 1.
        forth = hop.T + to_next[last] - ahead
        turned = hop.T[last] + to_next - ahead + more_back[:, None]
        change = closed[:, None] + np.minimum(forth, turned)
        change[at, before] = change[at[:, None], inside] = 0.0  # there the piece is already
        s, t = divmod(int(change.argmin()), k)
        if change[s, t] < best[0]:
            piece = inside[s] if forth[s, t] <= turned[s, t] else inside[s][::-1]
            rest = (s + length + np.arange(k - length)) % k
            cut = int(np.flatnonzero(rest == t)[0]) + 1
            best = float(change[s, t]), np.concatenate((rest[:cut], piece, rest[cut:]))
    return best
