"""Finds the key for a device that was started without one, if the run is of its user and on its host."""

import socket
import threading
from time import monotonic
from urllib.parse import urlsplit

from node.control.control import Terminated
from node.host.addresses import look_up
from protocol.errors import BadInput
from protocol.host.network.keys import JoinKey
from protocol.host.network.own_runs import own_runs
from protocol.host.running_clock import RunningClock

LOOK_WALL_S = 0.1
"""Time between two looks for a missing key."""
_EVERYWHERE = ("0.0.0.0", "::")  # noqa: S104
_REMEDY = (
    "add --key FILE with the file that `hearsay run --listen` names, or --insecure if the run has no keys"
)


def find_own_key(url: str, wait_wall_s: float, terminated: threading.Event) -> JoinKey:
    """Return the key of the run at url once it listens, since devices may start first.

    Raises BadInput or Leave.
    """
    host, port = _host_and_port(url)
    if not host or port is None:
        raise BadInput(f"--coordinator {url}: expected tcp://HOST:PORT")
    address = _own_address(host)
    if address is None:
        raise BadInput(f"--coordinator {url}: is not on this host; {_REMEDY}")
    clock = RunningClock(monotonic)
    while True:
        for run in own_runs():
            bound, bound_port = _host_and_port(run.url)
            if bound_port == port and bound in (address, *_EVERYWHERE):
                if run.invitations:
                    raise BadInput(f"--coordinator {url}: admits only invitations; use hearsay join FILE")
                if run.join_key is None:
                    raise BadInput(f"--coordinator {url}: this run has no keys; add --insecure")
                return run.join_key
        if clock() >= wait_wall_s:
            raise BadInput(f"--coordinator {url}: no run of this user within {wait_wall_s:g} s; {_REMEDY}")
        if terminated.wait(LOOK_WALL_S):
            raise Terminated("terminated")


def _host_and_port(url: str) -> tuple[str, int | None]:
    try:
        parts = urlsplit(url)
        return parts.hostname or "", parts.port
    except ValueError:
        return "", None


def _own_address(host: str) -> str | None:
    """Return the address of a host if it is one of this machine: only such an address can be bound."""
    try:
        family, (address, _, *scope) = look_up(host)
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((address, 0, *scope))
    except OSError, UnicodeError:
        return None
    return str(address)
