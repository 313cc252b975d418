"""The runner of the programs of trees, rings and servers: generators that yield what they wait for."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import TypeAlias

from node.radio.link_layer import Inbound, LinkLayer, Outbound

Wait: TypeAlias = Inbound | Outbound | Callable[[], bool]
"""A frame until no more of it can come, a sent frame until its ACKs, or a condition while it holds."""
Program: TypeAlias = Iterator[Wait]


class ProgramRunner:
    """Runs the programs of one exchange side by side, and closes the frames that they have waited for."""

    def __init__(self, link_layer: LinkLayer, *, has_small_frames: bool) -> None:
        """has_small_frames: whether several frames for a neighbour may be ready together."""
        self.link_layer = link_layer
        self.acknowledged = link_layer.radio.config.attempts > 1
        self._has_small_frames = has_small_frames
        self.broken = False
        """Whether the programs have been stopped before their end."""
        self._waits: list[tuple[Program, Wait | None]] = []

    def end(self) -> float:
        """Return the simulated time at which the last frame sent or awaited here has ended [s]."""
        return self.link_layer.end_air_s

    def break_off(self) -> None:
        """Stop waiting for frames."""
        self.broken = True

    def is_pending(self, wait: Wait) -> bool:
        """Say whether a program still has to wait."""
        if isinstance(wait, Inbound):
            return self.link_layer.may_receive(wait)
        if isinstance(wait, Outbound):
            return any(self.link_layer.awaits_ack(wait, device) for device in wait.turns)
        return wait()

    def _close_missing(self, inbound: Inbound) -> None:
        """Handle an awaited frame of which no attempt has arrived."""
        self.broken = True

    def _note_missed(self, receivers: Iterable[int]) -> None:  # they see a missing frame
        """Handle the receivers whose queue has not accepted a frame."""

    @contextmanager
    def _sharing_messages(self) -> Iterator[None]:
        """Let the small frames that are sent meanwhile share a message."""
        if self._has_small_frames and not self.acknowledged:  # with ACKs, each frame waits for another one
            self.link_layer.peers.gather()
        try:
            yield
        finally:
            self._note_missed(self.link_layer.peers.flush())

    def _start(self, programs: Iterable[Program]) -> None:
        """Run each program up to its first wait."""
        self._waits = [(program, next(program, None)) for program in programs]

    def _resume(self) -> None:
        """Run each program as far as possible, and forget those that have ended."""
        waits, self._waits = self._waits, []
        for program, awaited in waits:
            wait = awaited
            while wait is not None and not self.broken and not self.is_pending(wait):
                if isinstance(wait, Inbound) and wait.has_arrived:
                    self.link_layer.close(wait, wait.receiving.intact)
                elif isinstance(wait, Inbound):
                    self._close_missing(wait)
                wait = None if self.broken else next(program, None)
            if wait is not None:
                self._waits.append((program, wait))
