"""Devices that are replicas behind one host name: counts them, and notices if they die before the start."""
# See docs/decisions/processes.md#containers

import socket
from contextlib import suppress
from time import monotonic, sleep

from coordinator.control.interrupt import Interrupt
from protocol.errors import BadInput, RunError
from protocol.host.out_of_memory import SIGKILL_HINT
from protocol.host.running_clock import RunningClock

SETTLED_WALL_S = 4.0
"""A host name is complete once its addresses have not changed for this long."""
LOOK_WALL_S = 0.25
"""Time between two lookups of the addresses."""
RESTART_WALL_S = 10.0
"""How long the engine may take to restart a container."""
_DIED = f"`docker compose ps --all` shows their exit codes, 137 after a kill; {SIGKILL_HINT}"


def count_addresses(name: str, wait_wall_s: float, interrupt: Interrupt, *, are_started: bool = False) -> int:
    """Return how many addresses a host name has once they no longer change: the replicas of a service.

    are_started: whether Compose has started the replicas already, so that there is no point in waiting for a
    first one. Raises BadInput if there is no address in time, or if the addresses still change, and RunError
    if all started replicas have ended.
    """
    clock = RunningClock(monotonic)
    changed_s = 0.0
    seen: set[str | int] = set()
    while not interrupt.count and (not seen or clock() - changed_s < SETTLED_WALL_S):
        if are_started and not seen and clock() - changed_s > RESTART_WALL_S:
            raise RunError(f"the containers of all devices have ended before the start; {_DIED}")
        if clock() > wait_wall_s:
            what = "its addresses are still changing" if seen else "no host has this name"
            raise BadInput(
                f"--as-many-as {name}: {what} after {wait_wall_s:g} s; start the service behind it, or "
                f"raise runtime.join_wall_s"
            )
        now = addresses(name)
        if now != seen:
            seen, changed_s = now, clock()
        sleep(LOOK_WALL_S)
    return len(seen)


class ReplicaWatch:
    """Ends the wait for the start of a run once too few of its containers are left."""

    def __init__(self, name: str, needed: int) -> None:
        self._name = name
        self._needed = needed
        self._clock = RunningClock(monotonic)
        self._looked_s = self._enough_s = 0.0

    def check(self) -> None:
        """Raise RunError if containers are missing, and the engine has had the time to restart them."""
        if self._clock() - self._looked_s < LOOK_WALL_S:
            return
        number, self._looked_s = len(addresses(self._name)), self._clock()
        if number >= self._needed:
            self._enough_s = self._looked_s
        elif self._looked_s - self._enough_s > RESTART_WALL_S:
            left = f"{number} of the {self._needed} that the run needs are left"
            raise RunError(f"containers of devices have ended before the start, and {left}; {_DIED}")


def addresses(name: str) -> set[str | int]:
    """Return the current addresses of a host name: only IPv4 or only IPv6, since a replica may have both."""
    found = [set[str | int]()]
    for family in (socket.AF_INET, socket.AF_INET6):
        with suppress(OSError, UnicodeError):  # no host has this name, or none yet
            found.append({info[4][0] for info in socket.getaddrinfo(name, None, family, socket.SOCK_STREAM)})
    return max(found, key=len)
