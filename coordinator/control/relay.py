"""The relay: splices two inbound connections that show the tickets of the two ends of one link.

It never dials out, and holds no key of a device, so it sees only ciphertext. A connection begins with the
ticket and the signature of ZeroMQ's greeting, in either order. The relay passes the signature on when the
other end has arrived; until then ZeroMQ sends nothing more.
"""

import asyncio
import os
import socket
from collections import Counter, deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple
from urllib.parse import urlsplit

from protocol.errors import BadInput
from protocol.host.network.addresses import is_local, tcp_url
from protocol.host.network.connections import Keys
from protocol.host.network.relay_tickets import TICKET_BYTES, RelayAccess, derive_relay_secret, read_ticket
from protocol.host.threads import start_thread

TICKET_WALL_S = 5.0
"""How long a connection may take to show its ticket."""
MAX_UNNAMED = 256
"""Connections without a ticket yet. Beyond that, the oldest one is closed."""
PIECE_BYTES = 2**18
SILENT_WALL_S = 30
"""A connection ends if its host does not answer for so long; devices notice earlier, and dial again."""
CLOSE_WALL_S = 60.0
"""How long one direction of a link may go on after the other one has ended."""
FULL_WALL_S = 0.1
"""Pause before accepting again if the process has no descriptor left."""
SIGNATURE_BYTES = 10
"""Length of the signature of ZMTP. Its first byte is 0xFF, which no ticket has."""


class _End(NamedTuple):
    """The connection of one device, and the signature that it has sent."""

    connection: socket.socket
    signature: bytes


@dataclass
class _Pair:
    """The connections of one link, by their end, and the task that watches or splices them."""

    ends: dict[bool, _End]
    task: "asyncio.Task[None]"


@dataclass
class Relay:
    """A running relay; other threads may read its counts."""

    listener: socket.socket
    secret: bytes = field(repr=False)
    keepalive_wall_s: int = 0
    counts: Counter[str] = field(default_factory=Counter)
    """`links` that were spliced, `bytes` that were passed on, and connections that were `refused`."""
    _unnamed: "deque[asyncio.Task[None]]" = field(default_factory=deque)
    _pairs: dict[bytes, _Pair] = field(default_factory=dict)

    @property
    def port(self) -> int:
        """The port at which the relay listens."""
        return int(self.listener.getsockname()[1])

    async def serve(self, stop: socket.socket) -> None:
        """Accept connections until a socket becomes readable."""
        accepting = asyncio.create_task(self._accept())
        stopped = asyncio.create_task(asyncio.get_running_loop().sock_recv(stop, 1))
        await asyncio.wait((accepting, stopped), return_when=asyncio.FIRST_COMPLETED)
        if accepting.done():
            accepting.result()

    async def _accept(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            try:
                connection, _ = await loop.sock_accept(self.listener)
            except OSError:
                await asyncio.sleep(FULL_WALL_S)
                continue
            self._unnamed.append(task := asyncio.create_task(self._admit(connection)))
            task.add_done_callback(partial(self._end_admission, connection))
            if len(self._unnamed) > MAX_UNNAMED:
                self._unnamed.popleft().cancel()
            await asyncio.sleep(0)  # a flood of connections must not starve the links

    def _end_admission(self, connection: socket.socket, task: "asyncio.Task[None]") -> None:
        with suppress(ValueError):
            self._unnamed.remove(task)
        if task.cancelled() or task.exception():
            self.counts["refused"] += 1
            connection.close()

    async def _admit(self, connection: socket.socket) -> None:
        """Read a ticket, and pair the connection; raises OSError for a stranger."""
        async with asyncio.timeout(TICKET_WALL_S):
            first = await _read(connection, TICKET_BYTES + SIGNATURE_BYTES)
        if not first.startswith(b"\xff"):
            first = first[TICKET_BYTES:] + first[:TICKET_BYTES]
        named = read_ticket(self.secret, first[SIGNATURE_BYTES:])
        if named is None:
            raise ConnectionError("not a ticket")
        link, end = named
        _tune(connection, self.keepalive_wall_s or SILENT_WALL_S - 15)
        ends = {end: _End(connection, first[:SIGNATURE_BYTES])}
        if old := self._pairs.get(link):  # a device that dials again has given up its earlier connection
            if list(old.ends) == [not end]:
                waiting = old.ends[not end]
                ends[not end] = _End(waiting.connection.dup(), waiting.signature)
            old.task.cancel()
        task = asyncio.create_task(
            self._splice(*ends.values()) if len(ends) > 1 else _until_closed(connection)
        )
        self._pairs[link] = pair = _Pair(ends, task)
        task.add_done_callback(lambda _: self._end_pair(link, pair))

    def _end_pair(self, link: bytes, pair: _Pair) -> None:
        if self._pairs.get(link) is pair:
            del self._pairs[link]
        for end in pair.ends.values():
            end.connection.close()

    async def _splice(self, one: _End, other: _End) -> None:
        self.counts["links"] += 1
        async with asyncio.TaskGroup() as group:
            both = [group.create_task(self._pass_on(*way)) for way in ((one, other), (other, one))]
            await asyncio.wait(both, return_when=asyncio.FIRST_COMPLETED)
            await asyncio.wait(both, timeout=CLOSE_WALL_S)
            for task in both:
                task.cancel()

    async def _pass_on(self, source: _End, sink: _End) -> None:
        """Copy bytes until the source ends. The other direction goes on, so that no last frame is lost."""
        loop, piece = asyncio.get_running_loop(), memoryview(bytearray(PIECE_BYTES))
        with suppress(OSError):
            await loop.sock_sendall(sink.connection, source.signature)
            while num_bytes := await loop.sock_recv_into(source.connection, piece):
                await loop.sock_sendall(sink.connection, piece[:num_bytes])
                self.counts["bytes"] += num_bytes
                await asyncio.sleep(0)  # neither call yields while data are ready
        with suppress(OSError):
            sink.connection.shutdown(socket.SHUT_WR)


async def _read(connection: socket.socket, num_bytes: int) -> bytes:
    found = b""
    while len(found) < num_bytes:
        if not (piece := await asyncio.get_running_loop().sock_recv(connection, num_bytes - len(found))):
            raise ConnectionError("closed")
        found += piece
    return found


async def _until_closed(connection: socket.socket) -> None:
    """Wait for the end of a connection; a device sends nothing more before its neighbour's signature."""
    with suppress(OSError):
        await asyncio.get_running_loop().sock_recv(connection, 1)


def _tune(connection: socket.socket, idle_wall_s: int) -> None:
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in (("TCP_KEEPIDLE", idle_wall_s), ("TCP_KEEPINTVL", 5), ("TCP_KEEPCNT", 3)):
        if hasattr(socket, name):
            connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


@contextmanager
def relay_of_run(
    url: str, control_url: str, keys: Keys | None, keepalive_wall_s: int = 0
) -> Iterator[RelayAccess | None]:
    """Yield the relay for the devices of a run, and run it if it is on this host; raises BadInput.

    url: as in `RelayAccess`, with port 0 for any; empty: no relay. A run without keys has none either, nor
    one whose coordinator other hosts cannot reach.
    """
    host, where = urlsplit(control_url).hostname or "", urlsplit(url)
    if not url or keys is None or (is_local(host) and not where.hostname):
        yield None
    elif where.hostname:
        yield RelayAccess(url, derive_relay_secret(keys.own.secret))
    else:
        with running_relay(
            host, where.port or 0, derive_relay_secret(keys.own.secret), keepalive_wall_s
        ) as relay:
            yield RelayAccess(tcp_url("", relay.port), relay.secret)


@contextmanager
def running_relay(host: str, port: int, secret: bytes, keepalive_wall_s: int = 0) -> Iterator[Relay]:
    """Run a relay in a thread while the context is open; port 0: any. Raises BadInput if it cannot listen."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        listener = socket.create_server(
            (host, port), family=family, backlog=1024, dualstack_ipv6=host == "::"
        )
    except (OSError, OverflowError) as error:
        code = getattr(error, "errno", None) or 0
        reason = os.strerror(code) if code > 0 else error
        raise BadInput(
            f"{tcp_url(host, port)}: the relay cannot listen there ({reason}); end the program that uses the "
            f"port, or choose another port or an address of this host"
        ) from error
    stop, stopping = socket.socketpair()
    with listener, stop, stopping:
        listener.setblocking(False)
        stop.setblocking(False)
        relay = Relay(listener, secret, keepalive_wall_s)
        thread = start_thread("relay", lambda: asyncio.run(relay.serve(stop)))
        try:
            yield relay
        finally:
            stopping.send(b"!")
            thread.join()
