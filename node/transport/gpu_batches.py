"""Decides when large payloads pass over nccl, so that ranks cannot deadlock. It does no I/O.

nccl has no tags and no receive from any source. It matches the sends and receives of a link in order, and a
rank's batch of transfers blocks its later ones until the other ends have begun all of them. Within a batch,
a second send or receive for one peer waits for the first. So all ranks must begin their transfers in one
common order. They agree on it by Lamport clocks:

1. The sender announces a payload by an envelope, with its clock.
2. The receiver accepts it by another envelope, whenever it waits for a frame or a transfer. That gives the
   transfer a time later than both clocks, to which both advance.
3. A rank whose announcements are all accepted begins its earliest accepted transfers as one batch. The batch
   ends before the second send, or the second receive, for any peer.

Proof (derived for this project): order all transfers by time, then by receiver. When a rank begins a batch,
any transfer of its own that has no time yet will get a later one, so its later batches have only later
transfers. The earliest unfinished transfer therefore has no unfinished batch before it at either end, and
waits for nothing in its own. Both ends begin it once their announcements are accepted, and accepting waits
for no transfer.

The receiver of an announcement must come to wait again. That holds if it awaits this frame or a later one.
"""

from collections import defaultdict, deque
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from node.transport.envelopes import Envelope, Payload


class Batch(NamedTuple):
    """Transfers that begin together: receivers with their payloads, and senders with their sizes [bytes]."""

    sends: list[tuple[int, Payload]]
    receives: list[tuple[int, int]]

    @property
    def ranks(self) -> set[int]:
        """The other ends of its transfers."""
        return {rank for rank, _ in (*self.sends, *self.receives)}


class _Accepted(NamedTuple):
    """A transfer that has not begun; payload: None at its receiver."""

    time: int
    receiver: int
    peer: int
    payload: Payload | None = None
    payload_bytes: int = 0


class GpuBatches:
    """The transfers of one rank over nccl; at most one batch is under way."""

    def __init__(self, rank: int) -> None:
        self._rank = rank
        self.clock = 0
        self._announced: defaultdict[int, deque[Payload]] = defaultdict(deque)
        """Payloads that their receivers have not accepted yet."""
        self._to_accept: list[tuple[int, int]] = []
        self._accepted: list[_Accepted] = []
        self._begun: Batch | None = None
        self._held: defaultdict[int, deque[Envelope]] = defaultdict(deque)
        """Frames of each sender, from the oldest one that lacks its payload on."""

    def waiting_for(self) -> set[int]:
        """Return the ranks with which this one has announced, accepted or begun a transfer."""
        accepted = {one.peer for one in self._accepted}
        return self._announced.keys() | accepted | (self._begun.ranks if self._begun else set())

    def holds_frames_of(self, sender: int) -> bool:
        """Say whether frames of a rank wait for a payload."""
        return bool(self._held.get(sender))

    def announce(self, receiver: int, payload: Payload) -> None:
        """Record that an envelope has announced a payload of this rank."""
        self._announced[receiver].append(payload)

    def record_acceptance(self, receiver: int, time: int) -> None:
        """Schedule the oldest payload that was announced to a rank."""
        self.clock = max(self.clock, time)
        self._accepted.append(_Accepted(time, receiver, receiver, self._announced[receiver].popleft()))
        if not self._announced[receiver]:
            del self._announced[receiver]

    def withdraw(self, receiver: int) -> None:
        """Drop the payloads that a rank has not accepted, since it has left."""
        self._announced.pop(receiver, None)

    def hold(self, frame: Envelope) -> bool:
        """Keep a received frame if it or an earlier one of its sender lacks its payload; else False."""
        if frame.payload is None:
            self.clock = max(self.clock, frame.clock)
            self._to_accept.append((frame.sender, frame.payload_bytes))
        elif not self.holds_frames_of(frame.sender):
            return False
        self._held[frame.sender].append(frame)
        return True

    def accept(self) -> list[tuple[int, int]]:
        """Accept all announced payloads; return the sender of each, and the time that it must be sent now."""
        accepted = [
            _Accepted(time, self._rank, sender, payload_bytes=size)
            for time, (sender, size) in enumerate(self._to_accept, self.clock + 1)
        ]
        self.clock += len(accepted)
        self._accepted += accepted
        self._to_accept = []
        return [(one.peer, one.time) for one in accepted]

    def begin(self) -> Batch | None:
        """Return the batch that must begin now, if any."""
        if self._begun or self._announced or not self._accepted:
            return None
        self._accepted.sort(key=lambda one: (one.time, one.receiver))
        self._begun, links = Batch([], []), set()
        for _, receiver, peer, payload, payload_bytes in self._accepted:
            if (receiver, peer) in links:
                break
            links.add((receiver, peer))
            if payload is None:
                self._begun.receives.append((peer, payload_bytes))
            else:
                self._begun.sends.append((peer, payload))
        del self._accepted[: len(links)]
        return self._begun

    def finish(self, payloads: Sequence[Payload]) -> Iterator[Envelope]:
        """End the batch with the payloads of its receives; yield the frames that are now complete."""
        assert self._begun is not None
        batch, self._begun = self._begun, None
        for (sender, _), payload in zip(batch.receives, payloads, strict=True):
            held = self._held[sender]
            yield held.popleft()._replace(payload=payload)
            while held and held[0].payload is not None:
                yield held.popleft()
