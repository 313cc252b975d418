"""Cost of sending one model: on every link, and summed over an aggregation."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from functools import cached_property
from typing import TypeAlias

import numpy as np

from protocol.arrays import Bools, Floats, Ints

Ends: TypeAlias = Callable[[Floats], Floats]
"""Maps the time at which each device is ready for an aggregation to the time at which it has finished [s],
both of shape (num_draws, n)."""


@dataclass(frozen=True, eq=False)
class AckCosts:
    """Cost of acknowledging one whole model; matrices as in `LinkCosts`, the column acknowledges."""

    tx_j: Floats
    """Energy of the model's receiver, which sends acknowledgements."""
    rx_j: Floats
    """Energy of the model's sender, which receives them."""


@dataclass(frozen=True, eq=False)
class LinkCosts:
    """Energy for sending one whole model over every link.

    Matrices have shape (n, n): the row sends, the column receives. A cost is infinite without a link, and
    diagonals are ignored. A transmission to several receivers lasts as long as the slowest one needs, and all
    receive it to its end. It therefore costs the largest tx_j among them once, and the largest rx_j
    for each receiver. Acknowledgements are charged for each receiver.
    """

    tx_j: Floats
    rx_j: Floats
    absent: frozenset[int] = frozenset()
    """Devices that do not take part: lost, or without the energy for it."""
    acks: AckCosts | None = None
    """None without acknowledgements."""

    def __post_init__(self) -> None:
        assert self.tx_j.shape == self.rx_j.shape == (self.num_devices,) * 2

    @property
    def num_devices(self) -> int:
        """Number of devices, absent ones included."""
        return len(self.tx_j)

    @cached_property
    def devices(self) -> Ints:
        """Indices of the participating devices, in order."""
        return np.array([i for i in range(self.num_devices) if i not in self.absent], dtype=np.intp)

    def without(self, devices: Iterable[int]) -> "LinkCosts":
        """Return the link costs without these devices."""
        absent = self.absent | set(devices)
        present = np.isin(np.arange(self.num_devices), list(absent), invert=True)
        left = np.logical_and.outer(present, present)
        tx_j, rx_j = (np.where(left, matrix, np.inf) for matrix in (self.tx_j, self.rx_j))
        return replace(self, tx_j=tx_j, rx_j=rx_j, absent=absent)

    @property
    def each_j(self) -> Floats:
        """Energy that each receiver adds: receiving a transmission, and acknowledgements at both ends."""
        return self.rx_j if self.acks is None else self.rx_j + self.acks.tx_j + self.acks.rx_j

    def of_unicasts(self, sent: Bools) -> tuple[Floats, Floats]:
        """Return each device's energy for sending, and for receiving, one model on each link in sent."""
        assert self.acks is not None
        matrices = self.tx_j, self.rx_j, self.acks.tx_j, self.acks.rx_j
        tx_j, rx_j, acks_tx_j, acks_rx_j = (np.where(sent, matrix, 0.0) for matrix in matrices)
        return tx_j.sum(axis=1) + acks_tx_j.sum(axis=0), rx_j.sum(axis=0) + acks_rx_j.sum(axis=1)

    def among_present(self, matrix: Floats) -> Floats:
        """Return the rows and columns of participating devices, shape (k, k), with an infinite diagonal."""
        part = matrix[np.ix_(self.devices, self.devices)]
        np.fill_diagonal(part, np.inf)
        return part


@dataclass(frozen=True, eq=False)
class Cost:
    """Cost of one aggregation of one model; infinite if a link is missing."""

    tx_j: Floats
    """Energy of each device for sending, shape (n,)."""
    rx_j: Floats
    """Energy of each device for receiving, shape (n,)."""
    air_s: float
    """Time from when all devices are ready to the end of the last transmission."""
    idle_j: Floats | float = 0.0
    """Idle energy of each device from when it is ready until it has finished, shape (n,); 0 if only link
    costs are known."""
    ends: Ends | None = None
    """None if the slots are not known."""
    collided: float | None = None
    """With random access: share of packets that collisions destroy in the first attempt."""
    lead_s: Floats | None = None
    """In asynchronous gossip: time per round by which each device finishes before the last, shape (n,)."""

    @property
    def radio_j(self) -> Floats:
        """Energy of each device for sending and receiving, shape (n,)."""
        return self.tx_j + self.rx_j

    @property
    def total_tx_j(self) -> float:
        """Energy of all devices for sending."""
        return float(self.tx_j.sum())

    @property
    def total_idle_j(self) -> float:
        """Idle energy of all devices."""
        return float(np.sum(self.idle_j))

    @property
    def total_j(self) -> float:
        """Total energy of all devices."""
        return float(self.radio_j.sum()) + self.total_idle_j


def budget_weights(costs: LinkCosts, joules_left: Floats) -> LinkCosts:
    """Return link costs as shares of the payer's remaining energy; trees and rings then spare weak devices.

    joules_left, shape (n,), is positive for every participating device; remove the others first. An edge of
    the minimum spanning tree then weighs tx_ij / E_i + tx_ji / E_j, and likewise for receiving. Derived for
    this project from the model of Yan and Li, arXiv 2403.20075.
    """
    assert (joules_left[costs.devices] > 0).all(), "a device without remaining energy cannot take part"
    left = np.where(joules_left > 0, joules_left, 1.0)
    acks = costs.acks
    if acks is not None:
        acks = AckCosts(tx_j=acks.tx_j / left[None, :], rx_j=acks.rx_j / left[:, None])
    return replace(costs, tx_j=costs.tx_j / left[:, None], rx_j=costs.rx_j / left[None, :], acks=acks)
