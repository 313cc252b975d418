"""Runs the programs of trees, rings and servers: generators that yield what they wait for."""

from collections.abc import Callable, Iterable, Iterator
from typing import TypeAlias

from node.radio.buckets import Inbound, Outbound
from node.radio.link import Link

Wait: TypeAlias = Inbound | Outbound | Callable[[], bool]
"""A bucket until no more of it can arrive, a sent bucket until its ACKs, or a condition while it holds."""
Program: TypeAlias = Iterator[Wait]


class ProgramRunner:
    """Runs the programs of one exchange side by side, and closes the buckets that they have waited for."""

    def __init__(self, link: Link, *, has_small_frames: bool, needs_acks: bool = False) -> None:
        """Prepare the exchanges over a link.

        Args:
            link: The link.
            has_small_frames: Whether several frames for a neighbour may be ready together. They then share a
                message, unless each waits for an ACK.
            needs_acks: Whether receivers send ACKs even without retransmissions.
        """
        self.link = link
        self.acknowledged = needs_acks or link.radio.config.attempts > 1
        self._bundles_frames = has_small_frames and not (self.acknowledged or link.streams)
        self.broken = False
        """Whether the programs have been stopped before their end."""
        self._waits: list[tuple[Program, Wait | None]] = []

    def end(self) -> float:
        """Return the simulated time at which the last frame that was sent or awaited here has ended."""
        return self.link.end_air_s

    def break_off(self) -> None:
        """Stop waiting for frames."""
        self.broken = True

    def is_pending(self, wait: Wait) -> bool:
        """Return whether a program still has to wait."""
        if isinstance(wait, Inbound):
            return self.link.is_pending(wait)
        if isinstance(wait, Outbound):
            return any(self.link.awaits_ack(wait, device) for device in wait.turns)
        return wait()

    def _close_missing(self, inbound: Inbound) -> None:
        """Handle an awaited bucket of which no attempt has arrived."""
        self.broken = True

    def _note_missed(self, receivers: Iterable[int]) -> None:
        """Handle the receivers whose queue has not accepted a frame. By default, they see a missing frame."""

    def _start(self, programs: Iterable[Program]) -> None:
        """Run each program up to its first wait."""
        if self._bundles_frames:
            self.link.peers.gather()
        try:
            self._waits = [(program, next(program, None)) for program in programs]
        finally:
            if self._bundles_frames:
                self._note_missed(self.link.peers.flush())

    def _resume(self) -> None:
        """Run each program as far as possible, and forget those that have ended."""
        waits = self._waits
        self._waits = []
        if self._bundles_frames:
            self.link.peers.gather()
        try:
            for program, awaited in waits:
                wait = awaited
                while wait is not None and not self.broken and not self.is_pending(wait):
                    if isinstance(wait, Inbound):
                        if wait.has_arrived:
                            self.link.close(wait, wait.intact)
                        else:
                            self._close_missing(wait)
                    wait = None if self.broken else next(program, None)
                if wait is not None:
                    self._waits.append((program, wait))
        finally:
            if self._bundles_frames:
                self._note_missed(self.link.peers.flush())
