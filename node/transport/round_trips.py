"""Round-trip times of the connections to neighbours on other hosts, as the kernel measures them."""

from contextlib import ExitStack, suppress

import zmq
from zmq.utils.monitor import recv_monitor_message

from protocol.host.connections import borrowed, monitored
from protocol.host.system import round_trip_wall_s


class RoundTrips:
    """The connections of one device to its neighbours."""

    def __init__(self) -> None:
        self._monitors: dict[int, zmq.Socket[bytes]] = {}
        """Sockets on which ZeroMQ tells of new and of closed connections, by neighbour."""
        self._watches: dict[int, ExitStack] = {}
        self._descriptors: dict[int, int] = {}

    def watch(self, device: int, dealer: "zmq.Socket[bytes]") -> None:
        """Watch a socket that is about to connect to a neighbour."""
        watch = self._watches[device] = ExitStack()
        events = zmq.Event.CONNECTED | zmq.Event.DISCONNECTED
        self._monitors[device] = watch.enter_context(monitored(dealer, events))

    def forget(self, device: int) -> None:
        """Stop watching, before the socket is closed."""
        if watch := self._watches.pop(device, None):
            watch.close()
        self._monitors.pop(device, None)
        self._descriptors.pop(device, None)

    def wall_s(self) -> dict[int, float]:
        """Return the host seconds of a round trip to each neighbour that is watched and connected."""
        found = {}
        for device, monitor in self._monitors.items():
            while monitor.poll(0):
                event = recv_monitor_message(monitor)
                self._descriptors.pop(device, None)
                if event["event"] == zmq.Event.CONNECTED:
                    self._descriptors[device] = event["value"]
            if device in self._descriptors:
                with suppress(OSError), borrowed(self._descriptors[device]) as stream:
                    if (wall_s := round_trip_wall_s(stream)) is not None:
                        found[device] = wall_s
        return found
