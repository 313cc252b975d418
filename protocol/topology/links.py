"""The links of one round, and the row of one device in them."""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property

import numpy as np

from protocol.arrays import Bools, Floats, Ints


@dataclass(frozen=True)
class MixingRow:
    """What one device does in one round; devices are in ascending order."""

    weights: Mapping[int, float]
    """The devices that it hears, each with its weight here."""
    shares: Mapping[int, float]
    """The devices to which it sends, each with the weight that this device has there."""
    is_awake: bool = True

    @cached_property
    def partners(self) -> tuple[int, ...]:
        """The devices with which it has a link, in either direction."""
        return tuple(sorted({*self.weights, *self.shares}))

    @cached_property
    def only_heard(self) -> tuple[int, ...]:
        """The devices that it hears, but does not send to."""
        return tuple(device for device in self.weights if device not in self.shares)

    @cached_property
    def only_sent_to(self) -> tuple[int, ...]:
        """The devices that it sends to, but does not hear."""
        return tuple(device for device in self.shares if device not in self.weights)


@dataclass(frozen=True, eq=False)
class Links:
    """The rows of all devices in one round.

    Arrays have the shape (num_links,), sorted by sender and then by receiver. A link that goes both ways
    stands in them twice.
    """

    senders: Ints
    receivers: Ints
    weights: Floats
    """Weight of the sender at the receiver."""
    awake: Bools
    """Shape (num_devices,). A device that sleeps has no links."""
    are_mutual: bool = False
    """Whether all links are known to go both ways."""

    @classmethod
    def of_matching(cls, ends: Ints, awake: Bools) -> "Links":
        """Return the links of disjoint pairs that each take their mean; ends has the shape (num_pairs, 2)."""
        devices = ends.ravel()
        order = devices.argsort()
        return cls(devices[order], devices[order ^ 1], np.full(len(order), 0.5), awake, are_mutual=True)

    def row(self, device: int) -> MixingRow:
        """Return the row of a device."""
        heard, sent = self.receivers == device, self.senders == device
        return MixingRow(
            dict(zip(self.senders[heard].tolist(), self.weights[heard].tolist(), strict=True)),
            dict(zip(self.receivers[sent].tolist(), self.weights[sent].tolist(), strict=True)),
            bool(self.awake[device]),
        )

    @cached_property
    def pairs(self) -> Ints:
        """The pairs a < b with a link in either direction, sorted; shape (num_pairs, 2)."""
        return distinct_pairs(np.stack((self.senders, self.receivers), axis=1), len(self.awake))

    @cached_property
    def degrees(self) -> Ints:
        """Number of partners of each device, shape (num_devices,)."""
        ends = self.senders if self.are_mutual else self.pairs.ravel()
        return np.bincount(ends, minlength=len(self.awake))

    @cached_property
    def max_degree(self) -> int:
        """Largest number of partners."""
        return int(self.degrees.max())

    def pull(self, x: Floats) -> Floats:
        """Return sum over j of w_ij (x_j - x_i) for each device i; x has the shape (num_devices, k)."""
        pulled = np.zeros_like(x)
        np.add.at(pulled, self.receivers, self.weights[:, None] * (x[self.senders] - x[self.receivers]))
        return pulled


def distinct_pairs(ends: Ints, num_devices: int) -> Ints:
    """Return each pair of ends once, as a < b and sorted; both arrays have two columns."""
    a, b = ends.T
    keys = np.sort(np.minimum(a, b) * num_devices + np.maximum(a, b))  # np.unique takes several times as long
    is_first = np.ones(len(keys), dtype=np.bool_)
    is_first[1:] = keys[1:] != keys[:-1]
    return np.stack(np.divmod(keys[is_first], num_devices), axis=1)
