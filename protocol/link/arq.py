"""Selective-repeat ARQ: which packets each receiver misses, and what the sender retransmits. No sockets.

The sender transmits the whole frame (attempt 0). Every receiver acknowledges each attempt with the bitmap of
all packets that it has by then (an ACK). Missing packets are retransmitted until none is missing, or until a
packet has been sent `max_attempts` times. With broadcast the sender waits for the ACKs of all addressed
receivers. Then it sends the union of the missing packets once, to all receivers that miss some. With unicast
every receiver has its own retransmissions.
"""
# See docs/decisions/radio.md#retransmissions

from collections.abc import Iterable
from dataclasses import dataclass

import numpy as np

from protocol.link.bit_errors import Counts, Mask


@dataclass(frozen=True)
class Retransmission:
    """One more attempt: these packets, in ascending order, to these receivers, not before ready_air_s."""

    attempt: int
    packets: Counts
    receivers: tuple[int, ...]
    ready_air_s: float


@dataclass
class _Receiver:
    got: Mask | None = None
    """Packets that it had at its last ACK."""
    final: bool = False
    attempt: int = 0
    """Last attempt that was addressed to it."""
    given_up: bool = False
    ack_air_s: float = 0.0
    """Simulated time at which its last ACK arrived [s]."""


class Sending:
    """Sender's state of one frame."""

    def __init__(self, receivers: Iterable[int], *, max_attempts: int, together: bool) -> None:
        self._receivers = {device: _Receiver() for device in receivers}
        self.unanswered = dict.fromkeys(self._receivers, 0)
        """The attempt that each receiver has not acknowledged yet, even if it was given up."""
        self._max_attempts = max_attempts
        self._together = together

    def unacknowledged(self, device: int) -> int | None:
        """Return the attempt that a receiver has not acknowledged yet, if any, even if it was given up."""
        return self.unanswered.get(device)

    def wants(self, device: int) -> bool:
        """Return whether a receiver still needs retransmissions."""
        receiver = self._receivers.get(device)
        return receiver is not None and self._wants_more(receiver)

    def got(self, device: int) -> Mask | None:
        """Return the packets that a receiver had at its last ACK; None if it never sent one."""
        receiver = self._receivers.get(device)
        return None if receiver is None or (receiver.given_up and device in self.unanswered) else receiver.got

    def record_ack(self, device: int, got: Mask, *, final: bool, air_s: float) -> None:
        """Record a receiver's ACK of the awaited attempt; it arrived at air_s."""
        receiver = self._receivers[device]
        receiver.got = got
        receiver.final = final
        receiver.ack_air_s = air_s
        self.unanswered.pop(device, None)

    def give_up(self, device: int) -> None:
        """Stop waiting for a receiver and sending to it; a late ACK is still accepted."""
        self._receivers[device].given_up = True

    def cancel_retransmission(self, device: int) -> None:
        """Cancel a retransmission that could not be sent; the receiver's last ACK becomes final."""
        self._receivers[device].final = True
        self.unanswered.pop(device, None)

    def retransmissions(self) -> list[Retransmission]:
        """Return the retransmissions to send now; from here on the ACKs of their receivers are awaited."""
        receivers = list(self._receivers)
        groups = [receivers] if self._together else [[device] for device in receivers]
        return [again for group in groups if (again := self._retransmit(group)) is not None]

    def _retransmit(self, group: list[int]) -> Retransmission | None:
        if any(device in self.unanswered and not self._receivers[device].given_up for device in group):
            return None
        wanting = [device for device in group if self._wants_more(self._receivers[device])]
        if not wanting:
            return None
        masks = [got for device in wanting if (got := self._receivers[device].got) is not None]
        attempt = self._receivers[wanting[0]].attempt + 1
        # By then all receivers of the last attempt have acknowledged it, also those that miss nothing.
        ready_air_s = max(
            receiver.ack_air_s
            for receiver in map(self._receivers.__getitem__, group)
            if receiver.attempt == attempt - 1
        )
        for device in wanting:
            self._receivers[device].attempt = attempt
            self.unanswered[device] = attempt
        missing = np.flatnonzero(~np.logical_and.reduce(masks))
        return Retransmission(attempt, missing, tuple(wanting), ready_air_s)

    def _wants_more(self, receiver: _Receiver) -> bool:
        return not receiver.final and not receiver.given_up and receiver.attempt + 1 < self._max_attempts


class Receiving:
    """Receiver's state of one frame: which packets are intact, and whether more attempts are wanted."""

    def __init__(self, num_packets: int, *, max_attempts: int) -> None:
        self.intact: Mask = np.zeros(num_packets, dtype=np.bool_)
        self.attempt = -1
        self._max_attempts = max_attempts
        self.late = False
        """An attempt arrived after the deadline, so the later ones would, too."""

    def take(self, attempt: int, packets: Counts | slice, intact: Mask, *, on_time: bool) -> Mask:
        """Process an attempt; return which of its packets are new and intact, same shape as intact."""
        self.attempt = attempt
        self.late = self.late or not on_time
        if not on_time:
            return np.zeros_like(intact)
        if attempt == 0:  # the whole frame: every intact packet is new
            self.intact = intact.copy()
            return intact
        fresh = intact & ~self.intact[packets]
        self.intact[packets] |= fresh
        return fresh

    @property
    def complete(self) -> bool:
        """Whether no further attempt is wanted: all packets are intact, none is left, or it is too late."""
        return self.late or self.attempt + 1 >= self._max_attempts or bool(self.intact.all())
