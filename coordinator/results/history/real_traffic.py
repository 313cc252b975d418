"""The real traffic of a run with links between hosts, for each link and each device."""

from collections.abc import Sequence
from typing import Literal

from coordinator.results.history.history import History
from coordinator.results.log.real_totals import CoordinatorBytes, RealLinkTotals
from coordinator.results.models import Strict
from protocol.wire.traffic import Route


class RealLink(Strict):
    """One direction of a link between two hosts."""

    sender: int
    receiver: int
    route: Route | Literal["impossible"]
    """The last one that the sender had."""
    real_bytes: int
    """As the kernels count them: with encryption and handshakes, without the headers of TCP/IP."""
    throughput_bytes_per_s: float | None
    """Over the time in which bytes were under way."""
    round_trip_wall_s: float | None
    """Mean over the rounds on this route."""


class RealDevice(Strict):
    """All traffic of a device with other hosts and the coordinator."""

    device: int
    real_bytes_sent: int
    """Sum of links, control messages and files."""
    real_bytes_received: int
    link_bytes_sent: int
    link_bytes_received: int
    control_bytes_sent: int
    """Reports and other messages to the coordinator."""
    control_bytes_received: int
    file_bytes_sent: int
    """Checkpoints, final parameters and other files."""
    file_bytes_received: int


class RealTraffic(Strict):
    """What the links between hosts and the devices have really carried."""

    links: tuple[RealLink, ...]
    devices: tuple[RealDevice, ...]


def real_traffic(run: History) -> RealTraffic | None:
    """Return the traffic of a run; None if it has no link between hosts."""
    ends = {
        (device, neighbour): link
        for device, totals in enumerate(run.devices)
        if totals.real
        for neighbour, link in totals.real.links.items()
    }
    if not ends:
        return None
    links = [
        _link(a, b, ends.get((a, b), RealLinkTotals()), ends.get((b, a), RealLinkTotals()))
        for a, b in sorted(ends.keys() | {way[::-1] for way in ends})
    ]
    sent, received = [0] * run.num_devices, [0] * run.num_devices
    for link in links:
        sent[link.sender] += link.real_bytes
        received[link.receiver] += link.real_bytes
    devices = (
        _device(device, sent[device], received[device], run.transferred.get(device, CoordinatorBytes()))
        for device in range(run.num_devices)
    )
    return RealTraffic(links=tuple(links), devices=tuple(devices))


def slowest_first(links: Sequence[RealLink]) -> list[RealLink]:
    """Sort links by their throughput, those without any first."""
    return sorted(links, key=lambda link: link.throughput_bytes_per_s or 0.0)


def _link(sender: int, receiver: int, here: RealLinkTotals, there: RealLinkTotals) -> RealLink:
    """Return a direction of a link, from what its sender (here) and its receiver (there) reported."""
    round_trip_wall_s = here.round_trip_wall_s(here.route)
    throughput = _throughput(here)
    if here.route == "relayed":  # each end measures its way to the relay
        throughput = throughput and min(throughput, _throughput(there) or throughput)
        rest_wall_s = there.round_trip_wall_s("relayed")
        round_trip_wall_s = round_trip_wall_s + rest_wall_s if round_trip_wall_s and rest_wall_s else None
    return RealLink(
        sender=sender,
        receiver=receiver,
        route=here.route or there.route or "impossible",
        # Either end may have made its last report before the last bytes were acknowledged, or had arrived.
        real_bytes=max(here.bytes_sent, there.bytes_received),
        throughput_bytes_per_s=throughput,
        round_trip_wall_s=round_trip_wall_s,
    )


def _throughput(totals: RealLinkTotals) -> float | None:
    return totals.bytes_sent / totals.sending_wall_s if totals.sending_wall_s > 0 else None


def _device(device: int, sent: int, received: int, other: CoordinatorBytes) -> RealDevice:
    return RealDevice(
        device=device,
        real_bytes_sent=sent + other.control_bytes_sent + other.file_bytes_sent,
        real_bytes_received=received + other.control_bytes_received + other.file_bytes_received,
        link_bytes_sent=sent,
        link_bytes_received=received,
        **vars(other),
    )
