"""Finds devices that need another address, so that devices on other hosts can reach them."""
# See docs/decisions/transport.md#addresses

from collections.abc import Sequence

from protocol.errors import BadInput
from protocol.host.network.addresses import is_local
from protocol.wire.messages.from_device import Ready


class Unreachable(BadInput):
    """A device has only an address that works on its own host."""

    def __init__(self, device: int, host: str) -> None:
        super().__init__(
            f"device {device}: its address {host} works on its own host only; start it with --advertise "
            f"HOST, a name or address that devices on other hosts can reach"
        )
        self.devices = [device]


def find_address_changes(ready: Sequence[Ready], devices: Sequence[int] = ()) -> dict[int, str]:
    """Return, for each device whose address works on its own host only, the host of a device elsewhere.

    The device then takes its address on the route to that host. The result is empty if all devices are on
    one host, and its keys are places in `ready`. devices: their numbers, if these differ from the places.
    Raises Unreachable if no device elsewhere has an address to route to.
    """
    if len({device.network for device in ready}) == 1:
        return {}
    stuck = [number for number, device in enumerate(ready) if is_local(device.host)]
    detours = {}
    for number in stuck:
        elsewhere = (
            device.host
            for device in ready
            if device.network != ready[number].network and not is_local(device.host)
        )
        if (host := next(elsewhere, None)) is None:
            raise Unreachable(devices[number] if devices else number, ready[number].host)
        detours[number] = host
    return detours
