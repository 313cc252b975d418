"""The socket of the page, and the address to open in a browser."""

import re
import secrets
import socket
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from errno import EADDRINUSE
from ipaddress import ip_address
from urllib.parse import urlsplit

from protocol.errors import BadInput

LOOPBACK = "127.0.0.1"
ALLOW_HOST = "HEARSAY_ALLOW_HOST"
"""Variable with the default of `--allow-host`; it also reaches the server of `--live`."""
PORTS = range(8750, 8850)
"""Without a port of the user's, the first free one of these is taken."""


@dataclass(frozen=True)
class Address:
    """Where the page listens; token: what a browser must show, empty on loopback."""

    listener: socket.socket
    host: str
    port: int
    token: str
    proxy_hosts: tuple[str, ...] = ()
    """Further names that requests may have in their Host header, in lower case and without a port."""

    @property
    def url(self) -> str:
        """What a user opens."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"http://{host}:{self.port}/" + (f"?token={self.token}" if self.token else "")


@contextmanager
def listen(host: str, port: int | None, proxy_hosts: Iterable[str] = ()) -> Iterator[Address]:
    """Listen on a port, 0 for any, None for the first free one of PORTS; raises BadInput."""
    allowed = tuple(_host_name(one) for names in proxy_hosts for one in names.replace(",", " ").split())
    with _bind(host, port) as listener:
        bound, port = listener.getsockname()[:2]
        token = "" if ip_address(bound).is_loopback else secrets.token_urlsafe(24)
        name = socket.gethostname() if ip_address(bound).is_unspecified else host
        yield Address(listener, name, port, token, allowed)


def _host_name(text: str) -> str:
    """Return the host of a name or a URL as browsers send it; raises BadInput."""
    try:
        name = (urlsplit(text if "://" in text else f"//{text}").hostname or "").encode("idna").decode()
    except ValueError:
        name = ""
    if not re.fullmatch(r"[\w.:-]+", name):
        raise BadInput(
            f"--allow-host or {ALLOW_HOST}: {text!r} is not a host; give the name in the browser's address "
            f"bar, such as hub.example.org, without wildcards"
        )
    return f"[{name}]" if ":" in name else name


def _bind(host: str, port: int | None) -> socket.socket:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    for tried in PORTS if port is None else [port]:
        try:
            return socket.create_server((host, tried), family=family)
        except (OSError, TypeError, ValueError) as error:  # the last two: not a name at all
            if isinstance(error, PermissionError):
                raise BadInput(f"--port {tried}: not permitted; name one from 1024 on") from error
            if getattr(error, "errno", None) != EADDRINUSE:
                raise BadInput(f"--host {host}: not an address of this machine; try {LOOPBACK}") from error
    if port is None:
        raise BadInput(f"the ports {PORTS[0]} to {PORTS[-1]} are in use; name another one with --port")
    raise BadInput(f"--port {port}: is in use; name another one, or leave it out to get a free one")
