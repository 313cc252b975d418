"""Collects the routes that devices have found before their first round, and describes them."""

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field

from protocol.wire.traffic import Route
from protocol.wording import first_few

_BEST_FIRST = ("direct", "reversed", "relayed", "impossible")


@dataclass
class RouteReport:
    """The routes of a run; relay: the URL that its devices are given, empty if it has none."""

    num_devices: int
    relay: str = ""
    in_containers: bool = False
    _routes: dict[int, Mapping[int, Route | None]] = field(default_factory=dict)

    def add(self, device: int, routes: Mapping[int, Route | None]) -> list[str]:
        """Take the routes of a device; return the lines for the user once all devices have sent theirs."""
        is_new, self._routes[device] = device not in self._routes, routes
        if not is_new or len(self._routes) != self.num_devices:
            return []
        links = self._links_by_route()
        kinds = [
            f"{len(links[route])} {route}" + ("" if route == "direct" else f" ({first_few(links[route])})")
            for route in _BEST_FIRST
            if links[route]
        ]
        ends = "containers" if self.in_containers else "hosts"
        lines = [f"links between {ends}: {', '.join(kinds)}"] if kinds else []
        return lines + ([f"warning: {self._remedy()}"] if links["impossible"] else [])

    def _links_by_route(self) -> dict[str, list[str]]:
        """Class each link by the worse of its two directions."""
        ranks: dict[tuple[int, int], int] = defaultdict(int)
        for device, routes in self._routes.items():
            for other, route in routes.items():
                link = min(device, other), max(device, other)
                ranks[link] = max(ranks[link], _BEST_FIRST.index(route or "impossible"))
        return {
            route: [f"{a}-{b}" for a, b in sorted(ranks) if ranks[a, b] == rank]
            for rank, route in enumerate(_BEST_FIRST)
        }

    def _remedy(self) -> str:
        if not self.relay:
            return (
                "a link is impossible because a device cannot connect to its neighbour; open a port on the "
                "neighbour (--port, --advertise), or use keys, which allow reverse connections and the relay"
            )
        where = self.relay.replace("tcp://:", "this host's port ").removeprefix("tcp://")
        return (
            "a link is impossible: its devices cannot reach each other, and at least one cannot reach the "
            f"relay at {where}; check that the relay is running and its port is open (--relay-port). The "
            "devices keep trying"
        )
