"""The kinds of changing graphs: which devices are joined in a round, before sleep and weights."""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from protocol.arrays import Floats, Ints
from protocol.radio.replay import Contacts
from protocol.random_streams import Purpose, stream
from protocol.topology.given import GivenEdge
from protocol.topology.links import distinct_pairs
from protocol.topology.places import Places


class Edges(NamedTuple):
    """The edges of a round, each once."""

    ends: Ints
    """Shape (num_edges, 2); in a directed graph the sender stands first."""
    weights: Floats | None = None
    """None: they follow from the degrees."""

    @classmethod
    def of(cls, listed: Sequence[GivenEdge]) -> "Edges":
        """Return the edges of a user, which all have a weight, or none."""
        ends = np.array([edge[:2] for edge in listed], dtype=np.intp).reshape(-1, 2)
        weights = [weight for *_, weight in listed if weight is not None]
        return cls(ends, np.array(weights, dtype=np.float64) if len(weights) == len(ends) else None)


class EdgeSource(ABC):
    """A kind of graph."""

    def __init__(self, num_devices: int) -> None:
        self.num_devices = num_devices

    @abstractmethod
    def edges(self, round_: int) -> Edges:
        """Return the edges of a round."""

    def possible(self) -> Ints:
        """Return all pairs a < b that any round may join, sorted; shape (num_pairs, 2)."""
        return np.stack(np.triu_indices(self.num_devices, 1), axis=1)


class Fixed(EdgeSource):
    """The same edges in every round."""

    def __init__(self, num_devices: int, ends: Ints) -> None:
        super().__init__(num_devices)
        self._ends = distinct_pairs(ends, num_devices)

    def edges(self, round_: int) -> Edges:
        """Return all edges."""
        return Edges(self._ends)

    def possible(self) -> Ints:
        """Return all edges."""
        return self._ends


class Given(Fixed):
    """The same edges in every round, with the user's weights or directions."""

    def __init__(self, num_devices: int, edges: Edges) -> None:
        super().__init__(num_devices, edges.ends)
        self._edges = edges

    def edges(self, round_: int) -> Edges:
        """Return all edges."""
        return self._edges


class InRange(EdgeSource):
    """Devices that are at most range_m apart."""

    def __init__(self, num_devices: int, places: Places, range_m: float) -> None:
        super().__init__(num_devices)
        self._places, self._range_m = places, range_m

    def edges(self, round_: int) -> Edges:
        """Return the pairs in range. Each device is compared only with those that follow it closely in x."""
        # A k-d tree would add the import of scipy.spatial to the start of every device.
        points_m = self._places.points_m(round_)
        order = points_m[:, 0].argsort()
        x_m, ranks = points_m[order, 0], np.arange(self.num_devices)
        ends = np.searchsorted(x_m, x_m + 1.001 * self._range_m, side="right")  # with a margin for rounding
        counts = ends - ranks - 1
        followers = np.arange(counts.sum()) + np.repeat(ends - counts.cumsum(), counts)
        a, b = np.repeat(order, counts), order[followers]
        squares_m2 = sum((axis_m[a] - axis_m[b]) ** 2 for axis_m in points_m.T)
        near = np.flatnonzero(squares_m2 <= self._range_m**2)
        return Edges(np.stack((a[near], b[near]), axis=1))


class Meetings(EdgeSource):
    """Devices that meet in a trace at any time of the round."""

    def __init__(self, num_devices: int, contacts: Contacts, possible: Ints) -> None:
        super().__init__(num_devices)
        self._contacts, self._possible = contacts, possible

    def edges(self, round_: int) -> Edges:
        """Return the pairs that meet."""
        return Edges(self._contacts.pairs(round_))

    def possible(self) -> Ints:
        """Return the pairs that meet in the run or after it."""
        return self._possible


class RandomPairs(EdgeSource):
    """A new matching in every round; of an odd number of devices, one stays alone."""

    def __init__(self, num_devices: int, seed: int) -> None:
        super().__init__(num_devices)
        self._seed = seed

    def edges(self, round_: int) -> Edges:
        """Return the pairs."""
        order = stream(self._seed, Purpose.NEIGHBOURS, round_=round_).permutation(self.num_devices)
        return Edges(order[: self.num_devices // 2 * 2].reshape(-1, 2))


class Exponential(EdgeSource):
    """One-peer exponential graph: in round t, device i hears device i + 2^(t mod ceil(log2 n)).

    Source: Ying et al., "Exponential graph is provably efficient for decentralized deep training", NeurIPS
    2021.
    """

    def __init__(self, num_devices: int) -> None:
        super().__init__(num_devices)
        self._period = (num_devices - 1).bit_length()

    def edges(self, round_: int) -> Edges:
        """Return the sender of each device."""
        receivers = np.arange(self.num_devices if self._period else 0)
        hop = 2 ** (round_ % max(self._period, 1))
        return Edges(np.stack(((receivers + hop) % self.num_devices, receivers), axis=1))

    def possible(self) -> Ints:
        """Return the pairs of one period."""
        ends = np.concatenate([self.edges(round_).ends for round_ in range(max(self._period, 1))])
        return distinct_pairs(ends, self.num_devices)


class RandomNeighbours(EdgeSource):
    """Each device sends to `fanout` others, drawn anew in every round.

    Source: de Vos et al., "Epidemic learning: boosting decentralized learning with randomized communication",
    NeurIPS 2023 (EL-Local).
    """

    def __init__(self, num_devices: int, seed: int, fanout: int) -> None:
        super().__init__(num_devices)
        self._seed, self._fanout = seed, fanout

    def edges(self, round_: int) -> Edges:
        """Return the receivers of each device, by Floyd's algorithm for a sample without replacement."""
        n, rng = self.num_devices, stream(self._seed, Purpose.NEIGHBOURS, round_=round_)
        hops = np.zeros((n, self._fanout), dtype=np.intp)
        for column, most in enumerate(range(n - self._fanout, n)):
            drawn = rng.integers(1, most + 1, n)
            hops[:, column] = np.where((hops == drawn[:, None]).any(axis=1), most, drawn)
        senders = np.repeat(np.arange(n), self._fanout)
        return Edges(np.stack((senders, (senders + hops.ravel()) % n), axis=1))
