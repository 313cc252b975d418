"""Running totals of a device's links to other hosts, and the rounds in which it exchanged nothing."""

from collections import Counter
from collections.abc import Mapping
from dataclasses import astuple, dataclass, field
from operator import add
from typing import Annotated

from pydantic import Field

from protocol.wire.traffic import LinkTraffic, Route

MAX_OUTAGES = 16
"""Outages that are kept of a device: the newest one, and the longest of the others."""


@dataclass
class RealLinkTotals:
    """What a device reported about its connections with one neighbour; fields as in `LinkTraffic`."""

    route: Route | None = None
    """The last one that it had."""
    has_route: bool = False
    """Whether it still had one in the last report."""
    bytes_sent: int = 0
    bytes_received: int = 0
    sending_wall_s: float = 0.0
    round_trips: dict[Route, tuple[float, int]] = field(default_factory=dict)
    """Route -> sum of the reported round trips in seconds, and their number."""

    @classmethod
    def of(cls, traffic: LinkTraffic) -> "RealLinkTotals":
        """Return the totals of one round."""
        route, wall_s = traffic.route, traffic.round_trip_wall_s
        return cls(
            route=route,
            has_route=route is not None,
            bytes_sent=traffic.bytes_sent,
            bytes_received=traffic.bytes_received,
            sending_wall_s=traffic.sending_wall_s,
            round_trips={route: (wall_s, 1)} if route and wall_s else {},
        )

    def extend(self, later: "RealLinkTotals") -> None:
        """Add the totals of later rounds."""
        self.route, self.has_route = later.route or self.route, later.has_route
        self.bytes_sent += later.bytes_sent
        self.bytes_received += later.bytes_received
        self.sending_wall_s += later.sending_wall_s
        for route, (wall_s, number) in later.round_trips.items():
            earlier_wall_s, num_earlier = self.round_trips.get(route, (0.0, 0))
            self.round_trips[route] = earlier_wall_s + wall_s, num_earlier + number

    def round_trip_wall_s(self, route: Route | None) -> float | None:
        """Return the mean round trip on a route; None if it was not measured."""
        wall_s, number = self.round_trips.get(route, (0.0, 0)) if route else (0.0, 0)
        return wall_s / number if number else None


@dataclass
class CoordinatorBytes:
    """Bytes of the messages that a device has sent to the coordinator, and received from it."""

    control_bytes_sent: int = 0
    control_bytes_received: int = 0
    file_bytes_sent: int = 0
    file_bytes_received: int = 0

    def __add__(self, other: "CoordinatorBytes") -> "CoordinatorBytes":
        return CoordinatorBytes(*map(add, astuple(self), astuple(other)))


@dataclass
class LoggedOutage:
    """Consecutive rounds in which a device had neighbours, and the host delivered a frame of none."""

    first_round: int
    last_round: int
    silent: Counter[int] = field(default_factory=Counter)
    """Neighbour -> frames missing as `wall`."""
    dead: Counter[int] = field(default_factory=Counter)
    """Neighbour -> frames missing as `dead`."""


@dataclass
class RealTotals:
    """What a device with links to other hosts reported about them."""

    links: dict[int, RealLinkTotals] = field(default_factory=dict)
    # A thinned log keeps the reports with silent neighbours, so it does not store outages.
    outages: Annotated[list[LoggedOutage], Field(exclude=True)] = field(default_factory=list)
    is_cut_off: Annotated[bool, Field(exclude=True)] = False
    """Whether the last outage has not ended."""

    def add_links(self, links: Mapping[int, RealLinkTotals]) -> None:
        """Add the traffic of later rounds."""
        for neighbour, link in links.items():
            self.links.setdefault(neighbour, RealLinkTotals()).extend(link)

    def add_frames(self, first_round: int, last_round: int, missing: Mapping[int, Counter[str]]) -> None:
        """Add later rounds; missing: neighbour -> number of frames by their `LinkReport.missing`."""
        if any(reasons[""] or reasons["air"] for reasons in missing.values()):
            self.is_cut_off = False
        elif missing:
            if not self.is_cut_off:
                if len(self.outages) == MAX_OUTAGES:
                    self.outages.remove(min(self.outages, key=lambda one: one.last_round - one.first_round))
                self.outages.append(LoggedOutage(first_round, last_round))
            self.is_cut_off, outage = True, self.outages[-1]
            outage.last_round = last_round
            for neighbour, reasons in missing.items():
                outage.silent[neighbour] += reasons["wall"]
                outage.dead[neighbour] += reasons["dead"]
