"""The port of a tunnel or a proxy, which ends each connection until its target listens."""

import os
import socket
from contextlib import contextmanager, suppress

import zmq

TIMEOUT_S = 20.0
BAD_GATEWAY = b"HTTP/1.1 502 Bad Gateway\r\n\r\n"


class Tunnel:
    """A listening port, operated by the test."""

    def __init__(self, server):
        self._server = server
        self.url = f"tcp://127.0.0.1:{server.getsockname()[1]}"

    def hang_up(self, num_connections):
        for _ in range(num_connections):
            self._server.accept()[0].close()

    def answer(self, text, num_connections):
        """Answer with a text, and wait until the client has hung up."""
        for _ in range(num_connections):
            with self._server.accept()[0] as connection, suppress(ConnectionError):
                connection.sendall(text)
                while connection.recv(4096):
                    pass

    def lead_to(self, router):
        """Hand the port over; it is never free, so no other test can take it."""
        router.set(zmq.USE_FD, os.dup(self._server.fileno()))
        router.bind(self.url)


@contextmanager
def open_tunnel(context):
    """Yield a tunnel; later sockets of the context try again after a millisecond."""
    context.setsockopt(zmq.RECONNECT_IVL, 1)
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(TIMEOUT_S)
        yield Tunnel(server)
