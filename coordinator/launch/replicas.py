"""Devices that are replicas behind one host name: counts them, and refuses them if there is no run."""
# See docs/decisions/0026-as-many-as-the-name-has-addresses.md

import socket
from contextlib import nullcontext, suppress
from pathlib import Path
from time import monotonic, sleep

import zmq

from coordinator.control.interrupt import Interrupt
from coordinator.control.server import control_socket, new_keys
from protocol.errors import BadInput
from protocol.host.network.keys import key_file
from protocol.host.running_clock import RunningClock
from protocol.wire.messages.base import pack
from protocol.wire.messages.from_coordinator import Refuse

SETTLED_WALL_S = 4.0
"""A host name is complete once its addresses have not changed for this long."""
LOOK_WALL_S = 0.25
"""Time between two lookups of the addresses."""
REFUSE_WALL_S = 60.0
"""How long replicas have to connect, so that they learn why their run was refused."""


def count_addresses(name: str, wait_wall_s: float, interrupt: Interrupt) -> int:
    """Return how many addresses a host name has once they no longer change: the replicas of a service.

    Returns at least 1, also if the user interrupts the wait. Raises BadInput if there is no address in time,
    or if the addresses still change.
    """
    clock = RunningClock(monotonic)
    changed_s = 0.0
    seen: set[str | int] = set()
    while not interrupt.count and (not seen or clock() - changed_s < SETTLED_WALL_S):
        if clock() > wait_wall_s:
            what = "its addresses are still changing" if seen else "no host has this name"
            raise BadInput(
                f"--as-many-as {name}: {what} after {wait_wall_s:g} s; start the service behind it, or "
                f"raise runtime.join_wall_s"
            )
        now = _addresses(name)
        if now != seen:
            seen, changed_s = now, clock()
        sleep(LOOK_WALL_S)
    return max(len(seen), 1)


def refuse_replicas(bind: str, name: str, file: Path | None, reason: str) -> None:
    """Tell the replicas behind a host name why there is no run.

    file: where they look for their key; None: they have none. Returns once the name has no more
    addresses, or after `REFUSE_WALL_S`.
    """
    clock = RunningClock(monotonic)
    seen_s = 0.0
    keys, join_key = new_keys()
    with (
        suppress(BadInput),
        key_file(join_key, file) if file else nullcontext(),
        zmq.Context() as context,
        control_socket(context, bind, keys if file else None) as (router, _),
    ):
        while clock() < REFUSE_WALL_S:
            if _addresses(name):
                seen_s = clock()
            elif clock() - seen_s >= SETTLED_WALL_S:
                break
            if router.poll(round(1000 * LOOK_WALL_S)):
                peer, *_ = router.recv_multipart()
                router.send_multipart([peer, pack(Refuse(reason=reason))])


def _addresses(name: str) -> set[str | int]:
    """Return the current addresses of a host name: only IPv4 or only IPv6, since a replica may have both."""
    found = [set[str | int]()]
    for family in (socket.AF_INET, socket.AF_INET6):
        with suppress(OSError, UnicodeError):  # no host has this name, or none yet
            found.append({info[4][0] for info in socket.getaddrinfo(name, None, family, socket.SOCK_STREAM)})
    return max(found, key=len)
