"""Energy of a run in joules, by device and by link."""

from collections.abc import Sequence
from dataclasses import dataclass
from math import fsum
from typing import TypeAlias

from coordinator.results.log.totals import DeviceTotals
from protocol.wire.messages.from_device import Report

Link: TypeAlias = tuple[int, int]


@dataclass(frozen=True)
class Joules:
    """Energy in joules by use; a device consumes the idle part all the time, in addition to the others."""

    compute: float
    tx: float
    rx: float
    idle: float
    extra: float = 0.0
    """What a policy has added."""

    @property
    def total(self) -> float:
        """Return the sum of all uses."""
        return fsum((self.compute, self.tx, self.rx, self.idle, self.extra))


def joules_of(rounds: Report | DeviceTotals) -> float:
    """Return the energy that one device used in one round, or in several."""
    cost = rounds.cost if isinstance(rounds, Report) else rounds
    links = [joules for link in rounds.links.values() for joules in (link.tx_j, link.rx_j)]
    return fsum((cost.compute_j, cost.idle_j, cost.extra_j, *links))


def has_extra_costs(devices: Sequence[DeviceTotals]) -> bool:
    """Say whether a policy has added time or energy to any round."""
    return any(device.extra_air_s or device.extra_j for device in devices)


def by_device(devices: Sequence[DeviceTotals]) -> list[Joules]:
    """Return the energy that each device used."""
    return [
        Joules(
            compute=device.compute_j,
            tx=fsum(link.tx_j for link in device.links.values()),
            rx=fsum(link.rx_j for link in device.links.values()),
            idle=device.idle_j,
            extra=device.extra_j,
        )
        for device in devices
    ]


def by_link(devices: Sequence[DeviceTotals]) -> dict[Link, float]:
    """Return the energy that both ends of each link used on it: the `tx` and `rx` of `by_device`."""
    spent: dict[Link, list[float]] = {}
    for device, totals in enumerate(devices):
        for neighbour, link in totals.links.items():
            ends = min(device, neighbour), max(device, neighbour)
            spent.setdefault(ends, []).extend((link.tx_j, link.rx_j))
    return {link: fsum(joules) for link, joules in sorted(spent.items())}
