"""Limits a wait over gloo or nccl, measured in seconds in which this process ran.

gloo's own timeouts continue while a process is stopped, and one that expires closes all links for good. So
waits have no timeout of their own. Such a wait cannot be interrupted: if a link closes amid a transfer, gloo
never wakes the thread that waits for it. Other threads therefore wait for gloo and nccl, and the rank's own
thread waits for their events, with a deadline.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from queue import Empty, SimpleQueue
from time import monotonic
from typing import NamedTuple, TypeAlias

import torch.distributed as dist

from node.transport.envelopes import Envelope
from node.transport.process_group import ENDLESS, error_line
from protocol.host.running_clock import MAX_GAP_S, RunningClock
from protocol.host.threads import start_thread


class Transfer(NamedTuple):
    """A transfer that has begun, and the ranks on which it depends."""

    ranks: set[int]
    work: dist.Work
    over_nccl: bool = False


class Completed(NamedTuple):
    """Event: all watched transfers are complete."""


class Disconnected(NamedTuple):
    """Event: the link to one of these ranks has closed. An exception would keep its transfers, by a cycle."""

    ranks: set[int]
    nccl_error: str = ""


Event: TypeAlias = Envelope | Completed | Disconnected


class Watchdog:
    """The events of one rank; each may take wall_s to come."""

    def __init__(self, wall_s: float, others_work: Callable[[], bool]) -> None:
        """others_work: says whether a slow rank advances; it is called only while this rank waits."""
        self._wall_s = wall_s
        self._others_work = others_work
        self._requests: SimpleQueue[Sequence[Transfer] | None] = SimpleQueue()
        self.events: SimpleQueue[Event] = SimpleQueue()
        self.watched: set[int] = set()
        """The ranks of the oldest watched transfer that is not complete."""
        self.restart()

    @contextmanager
    def at_work(self) -> Iterator[None]:
        """Run the waiting thread while the context is open. It is not joined, since gloo may hold it."""
        start_thread("gloo wait", self._run)
        try:
            yield
        finally:
            self._requests.put(None)

    def watch(self, transfers: Sequence[Transfer]) -> None:
        """Wait for one or more transfers in the background; the event is Completed or Disconnected."""
        self.watched = transfers[0].ranks
        self._requests.put(transfers)

    def restart(self) -> None:
        """Let the deadline count from now."""
        self._clock = RunningClock(monotonic)

    @property
    def is_half_over(self) -> bool:
        """Whether half of the time until the deadline has passed."""
        return self._clock() > self._wall_s / 2

    def next_event(self) -> Event:
        """Wait for an event; raises TimeoutError at the deadline, and the caller must then cut the links."""
        while True:
            try:
                return self.events.get(timeout=MAX_GAP_S / 2)
            except Empty:
                if self._others_work():
                    self.restart()
                elif self._clock() > self._wall_s:
                    raise TimeoutError from None

    def _run(self) -> None:
        while self._serve(self._requests.get()):
            pass

    def _serve(self, transfers: Sequence[Transfer] | None) -> bool:
        """Wait for some transfers; False at the end.

        No transfer may outlive this call: it would keep the links open after the rank has left its group.
        """
        if transfers is None:
            return False
        try:
            for transfer in transfers:
                self.watched = transfer.ranks
                transfer.work.wait(ENDLESS)
        except RuntimeError as error:
            self.events.put(Disconnected(self.watched, error_line(error) if transfer.over_nccl else ""))
        else:
            self.events.put(Completed())
        return True
