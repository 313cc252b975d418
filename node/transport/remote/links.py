"""All links of one device to other hosts. They advance whenever the device sends or waits for frames."""

import struct
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from math import inf
from time import monotonic, time_ns
from urllib.parse import urlsplit

import zmq

from node.transport.payloads import SendBuffer
from node.transport.remote.backlog import Backlog
from node.transport.remote.connection import Connection
from node.transport.remote.dialer import Dialer, DialSettings, Socket
from node.transport.remote.link import Endpoint, Link
from node.transport.shared_memory import MIN_BYTES
from node.transport.transport import Awaited, Outlook
from node.transport.ways import PayloadWays
from protocol.experiment.base.limits import MAX_DEVICES
from protocol.wire.traffic import LinkTraffic, Route

UPDATE_WALL_S = 0.1
"""Time between two updates of all links while the device waits."""
STALE_WALL_S = 10.0
"""A link without a route for so long keeps only recent frames: old ones would delay it after its return."""
HEARTBEAT = struct.Struct("<4sIIQ")
"""A mark, the device that makes progress, the round of its next exchange, and its clock [ns]."""
_MARK = b"BUSY"
_LAST, _ALL_READ = b"LAST", b"READ"
"""A device that is about to close a link asks whether its frames were read, and gets the answer."""
_HEARTBEAT_WIRE_BYTES = 64
"""With the framing of CurveZMQ."""


@dataclass
class _Remote:
    link: Link
    backlog: Backlog = field(default_factory=Backlog)
    reported: LinkTraffic = field(default_factory=LinkTraffic)
    is_skipped: bool | None = None
    """Whether the link gets no payloads in this exchange; None until the first one."""
    has_read_all: bool | None = None
    """Whether the neighbour has confirmed that it has read the last frame; None until it is asked."""

    def signal(self, message: bytes) -> bool:
        """Send a message of a single part; False if the link has no route or no room."""
        if self.link.route:
            with suppress(zmq.Again):
                self.link.begin_message().send(message, zmq.NOBLOCK)
                return True
        return False

    @property
    def is_drained(self) -> bool:
        """Whether closing the link loses no frame.

        The neighbour reads a reversed or relayed link from a DEALER, which drops unread messages when its
        connection ends.
        """
        is_safe = self.link.route in (None, "direct") or self.has_read_all
        return bool(is_safe) and not (self.backlog.unsent or self.link.is_sending)


class RemoteLinks:
    """The links of one device, by neighbour."""

    def __init__(
        self,
        settings: DialSettings,
        router: Socket,
        ways: PayloadWays,
        pollers: tuple[zmq.Poller, zmq.Poller],
    ) -> None:
        """pollers: the one in which the device waits, and the one for a look without waiting."""
        self._settings, self._router, self._ways, self._pollers = settings, router, ways, pollers
        self._port = urlsplit(router.get_string(zmq.LAST_ENDPOINT)).port
        self._remotes: dict[int, _Remote] = {}
        self.dialers: dict[Socket, int] = {}
        """The neighbour at the other end of each outbound socket."""
        self.monitors: dict[Socket, int] = {}
        self._updated_s = -inf
        self._heartbeats_ns: dict[int, int] = {}
        self._working_round = inf
        """The earliest round of the heartbeats since the last `look`."""

    def __contains__(self, device: int) -> bool:
        return device in self._remotes

    def __bool__(self) -> bool:
        return bool(self._remotes)

    def open(self, device: int, endpoint: Endpoint, *, delay_s: float = 0.0) -> None:
        """Open the link to a neighbour; delay_s: how long to let the neighbour dial first."""
        watch, dial_s = partial(self._watch, device), monotonic() + delay_s
        link = Link(self._settings, self._router, endpoint, watch, device=device, dial_s=dial_s)
        self._remotes[device] = _Remote(link)  # first, so that it is closed also if the address is invalid
        self.update(device)

    def _watch(self, device: int, dialer: Dialer, is_new: bool) -> None:
        waiting, looking = self._pollers
        for poller, socket in ((waiting, dialer.socket), (looking, dialer.socket), (waiting, dialer.monitor)):
            poller.register(socket, zmq.POLLIN if is_new else 0)
        if is_new:
            self.dialers[dialer.socket] = self.monitors[dialer.monitor] = device
        else:
            del self.dialers[dialer.socket], self.monitors[dialer.monitor]

    def send(self, device: int, header: bytes, outgoing: SendBuffer) -> bool:
        """Send a frame, or keep it until the link has a route; False if the queue is full."""
        remote = self._remotes[device]
        if self._settings.skips_congested and len(outgoing.payload):  # a notice may precede the training
            if remote.is_skipped is None:
                remote.link.refresh(self._ways.stream_descriptors(device))
                remote.is_skipped = remote.link.is_congested
            if remote.is_skipped:
                return False
        if self._ways.has_lost_stream(device):  # first, or this frame would overtake the lost ones
            remote.backlog.rewind()
        if remote.backlog.unsent or not remote.link.route:
            self.update(device)
        if len(remote.backlog.unsent) >= (1 if remote.link.route else self._settings.queue_frames):
            return False
        remote.backlog.add(header, outgoing)
        self._send_backlog(device, remote)
        return True

    def _send_backlog(self, device: int, remote: _Remote) -> None:
        link = remote.link

        def transmit(header: bytes, outgoing: SendBuffer) -> None:
            # On other routes the neighbour reads from a dialer, which may lose its connection between two
            # parts of a message. ZeroMQ then aborts the process.
            joined = link.route != "direct"
            streams = len(outgoing.payload) >= MIN_BYTES and link.wants_stream
            self._ways.transmit(
                device, link.begin_message(), header, outgoing, streams=streams, joined=joined
            )

        if link.route:
            with suppress(zmq.Again):  # the queue is full, or the next update finds that the route is gone
                remote.backlog.send(transmit)

    def update(self, device: int) -> None:
        """Bring one link up to date, and send the frames that wait for it."""
        remote = self._remotes[device]
        if remote.link.update(monotonic()):
            self._ways.reset_streams(device)
            remote.backlog.rewind()
        if self._ways.has_lost_stream(device):  # the neighbour resets it when its own route changes
            remote.backlog.rewind()
        self._send_backlog(device, remote)

    def update_all(self, *, if_due: bool = False) -> None:
        """Read the state of all connections, and bring all links up to date."""
        if if_due and monotonic() < self._updated_s + UPDATE_WALL_S:
            return
        for device, remote in self._remotes.items():
            remote.link.refresh(self._ways.stream_descriptors(device))
            self.update(device)
        self._updated_s = monotonic()

    def receive_signal(self, device: int, message: zmq.Frame, routing_id: bytes) -> bool:
        """Handle a message of a single part; False if it is no greeting, farewell or heartbeat.

        routing_id: of the connection, if the message came to this device's own port.
        """
        remote = self._remotes.get(device)
        if not len(message):
            if remote and routing_id:
                connection = Connection(int(message.get(zmq.SRCFD)))
                if connection.local_port == self._port:  # else it has ended, and the descriptor was reused
                    remote.link.accept(routing_id, connection)
                    self.update(device)
            return True
        if remote and len(message) == len(_LAST) and message.bytes in (_LAST, _ALL_READ):
            if message.bytes == _LAST:
                remote.signal(_ALL_READ)
            else:
                remote.has_read_all = True
            return True
        if remote is None or len(message) != HEARTBEAT.size or not message.bytes.startswith(_MARK):
            return False
        remote.link.discount(_HEARTBEAT_WIRE_BYTES)
        _, origin, round_, clock_ns = HEARTBEAT.unpack(message.bytes)
        if self._pass_on(origin, round_, clock_ns):
            self._working_round = min(self._working_round, round_)
        return True

    def send_heartbeat(self, round_: int) -> None:
        """Tell all devices, from neighbour to neighbour, that this one makes progress in a round."""
        self.update_all(if_due=True)
        self._pass_on(int(self._settings.name), round_, time_ns())

    def _pass_on(self, origin: int, round_: int, clock_ns: int) -> bool:
        """Send a heartbeat to all neighbours, unless it has been here before; return whether it is new."""
        if clock_ns <= self._heartbeats_ns.get(origin, 0):
            return False
        if origin not in self._heartbeats_ns and len(self._heartbeats_ns) >= MAX_DEVICES:
            return False
        self._heartbeats_ns[origin] = clock_ns
        for remote in self._remotes.values():  # a neighbour whose queue is full has bytes to wait for
            remote.signal(HEARTBEAT.pack(_MARK, origin, round_, clock_ns))
        return True

    def look(self, awaited: Awaited, round_: int) -> Outlook:
        """Say what the links show of the frames that are awaited in a round."""
        self.update_all(if_due=True)
        devices, now_s = list(awaited()), monotonic()
        progressed = {device for device, remote in self._remotes.items() if remote.link.has_progressed()}
        is_working, self._working_round = self._working_round <= round_, inf
        if progressed.intersection(devices or progressed):  # a device that joins does not know its donor
            return Outlook.ARRIVING
        if devices and all(
            device in self and self._remotes[device].link.is_closed(now_s) for device in devices
        ):
            return Outlook.CLOSED
        return Outlook.WORKING if is_working else Outlook.QUIET

    @property
    def awaits_first_route(self) -> bool:
        """Whether frames wait for a link that was opened a moment ago."""
        now_s = monotonic()
        return any(remote.backlog.unsent and remote.link.is_new(now_s) for remote in self._remotes.values())

    @property
    def are_settled(self) -> bool:
        """Whether all links have the route that they are likely to keep."""
        now_s = monotonic()
        return all(remote.link.is_settled(now_s) for remote in self._remotes.values())

    @property
    def routes(self) -> dict[int, Route | None]:
        """The route on which this device sends to each neighbour."""
        return {device: remote.link.route for device, remote in self._remotes.items()}

    def end_exchange(self) -> None:
        """Release the frames that no neighbour needs again."""
        now_s = monotonic()
        for remote in self._remotes.values():
            remote.backlog.end_exchange(drops_unsent=remote.link.down_wall_s(now_s) > STALE_WALL_S)
            remote.is_skipped = None

    def traffic(self) -> dict[int, LinkTraffic]:
        """Return the traffic of each link since the last call; links that had none are left out."""
        self.update_all()
        found = {}
        for device, remote in self._remotes.items():
            total = remote.link.traffic
            since, remote.reported = total - remote.reported, total
            if since.bytes_sent or since.bytes_received or not since.route:
                found[device] = since.model_copy(update={"round_trip_wall_s": remote.link.round_trip_wall_s})
        return found

    def drain(self, stall_wall_s: float, wait: Callable[[], object]) -> None:
        """Wait until closing loses no frame, for as long as some advance within stall_wall_s."""
        sent, deadline_s = -1, inf
        while monotonic() < deadline_s:
            self.update_all()
            links = [one for one in self._remotes.values() if one.link.route or one.link.is_new(monotonic())]
            for one in links:
                must_ask = one.link.route != "direct" and one.has_read_all is None and not one.backlog.unsent
                if must_ask and one.signal(_LAST):
                    one.has_read_all = False
            if all(one.is_drained for one in links):
                return
            if (total := sum(one.link.traffic.bytes_sent for one in links)) != sent:
                sent, deadline_s = total, monotonic() + stall_wall_s
            wait()

    def forget(self, device: int) -> None:
        """Cut the link to a neighbour, if there is one, and drop its frames."""
        if remote := self._remotes.pop(device, None):
            remote.link.cut()
            remote.backlog.clear()

    def close(self, linger_s: float) -> None:
        """Close all links; queued frames are still sent for up to linger_s."""
        while self._remotes:
            _, remote = self._remotes.popitem()
            remote.link.close(linger_s)
            remote.backlog.clear()
