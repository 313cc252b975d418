"""Shows a device's ticket on each new connection to the relay, also while the device trains.

Otherwise a connection that is reset during long training would stay down, and look like a killed process.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TypeAlias
from uuid import uuid4

import zmq
from zmq.utils.monitor import parse_monitor_message

from node.transport.remote.connection import Connection
from protocol.host.threads import start_thread

Socket: TypeAlias = "zmq.Socket[bytes]"

CUT_WALL_S = 2.0
"""How long ZeroMQ has to notice that a connection was cut."""


@contextmanager
def showing_ticket(monitor: Socket, ticket: str, relay_port: int | None) -> Iterator[Socket]:
    """Read the events of a dialer in a thread; yield a socket that receives them in place of `monitor`."""
    address = f"inproc://tickets-{uuid4()}"
    with monitor.context.socket(zmq.PAIR) as reader, monitor.context.socket(zmq.PAIR) as writer:
        for end in (reader, writer):
            end.set(zmq.LINGER, 0)
            end.set_hwm(0)  # as for the monitor: no event may be lost
        reader.bind(address)
        writer.connect(address)
        thread = start_thread("ticket", _pass_on, monitor, writer, ticket.encode(), relay_port)
        try:
            yield reader
        finally:
            reader.send(b"")
            thread.join()


def _pass_on(monitor: Socket, writer: Socket, ticket: bytes, relay_port: int | None) -> None:
    """Pass events on until a message comes back; then end any handshake that the ticket has allowed."""
    in_handshake: Connection | None = None
    poller = zmq.Poller()
    poller.register(monitor, zmq.POLLIN)
    poller.register(writer, zmq.POLLIN)
    while writer not in dict(poller.poll()):
        parts = monitor.recv_multipart()
        event = parse_monitor_message(parts)
        in_handshake = None
        # After a further event, the connection has ended, and its descriptor may have been reused.
        if event["event"] == zmq.Event.CONNECTED and not monitor.poll(0):
            connection = Connection(event["value"])
            if connection.remote_port == relay_port:
                connection.send(ticket)  # ZeroMQ has sent only its signature, so no message is split
                in_handshake = connection
        writer.send_multipart(parts)
    # A closed socket continues its handshake until the guard has noticed the closing. If the guard was asked
    # about an earlier connection of that socket, libzmq 4.3.5 aborts the process at the next question.
    if in_handshake and not monitor.poll(0):
        in_handshake.cut()
        monitor.poll(round(1000 * CUT_WALL_S))
