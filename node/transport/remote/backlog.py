"""The recent frames for one neighbour, which are sent again if their connection is replaced.

A neighbour whose frames of an exchange have arrived has completed the exchange before. So the frames of the
current exchange and of the previous one are enough, and of buckets those that may be in flight. The receiver
drops duplicates.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass

from node.transport.payloads import SendBuffer


@dataclass(slots=True)
class _Kept:
    """A frame; it is also the tracker that keeps its payload from being overwritten."""

    header: bytes
    outgoing: SendBuffer | None
    exchange: int

    @property
    def done(self) -> bool:
        return self.outgoing is None


class Backlog:
    """Frames in order: first those that were sent, then those that wait for a route."""

    def __init__(self) -> None:
        self._sent: deque[_Kept] = deque()
        self.unsent: deque[_Kept] = deque()
        self._exchange = 0

    def add(self, header: bytes, outgoing: SendBuffer) -> None:
        """Keep a frame until it is old."""
        self.unsent.append(kept := _Kept(header, outgoing, self._exchange))
        if len(outgoing.payload):  # all notices share an empty buffer, which no pool ever checks
            outgoing.sent(kept)

    def send(self, transmit: Callable[[bytes, SendBuffer], None]) -> None:
        """Pass the unsent frames to a function; the one at which it raises remains unsent."""
        while self.unsent:
            kept = self.unsent[0]
            assert kept.outgoing is not None
            transmit(kept.header, kept.outgoing)
            self._sent.append(self.unsent.popleft())
            if kept.outgoing.is_bucket:
                buckets = [one for one in self._sent if one.outgoing and one.outgoing.is_bucket]
                for old in buckets[: -kept.outgoing.max_in_flight]:
                    old.outgoing = None
                    self._sent.remove(old)

    def rewind(self) -> None:
        """Count all frames as unsent."""
        self.unsent, self._sent = self._sent + self.unsent, deque()

    def end_exchange(self, *, drops_unsent: bool) -> None:
        """Drop the frames that are older than the exchange that has ended."""
        while self._sent and self._sent[0].exchange < self._exchange:
            self._sent.popleft().outgoing = None
        if drops_unsent:
            for kept in self.unsent:
                if kept.exchange < self._exchange and kept.outgoing and kept.outgoing.expires:
                    kept.outgoing = None
            self.unsent = deque(kept for kept in self.unsent if not kept.done)
        self._exchange += 1

    def clear(self) -> None:
        """Drop all frames."""
        self.rewind()
        while self.unsent:
            self.unsent.pop().outgoing = None
