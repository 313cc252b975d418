"""The inbox of synchronous rounds on a graph whose links change.

A link that is not in use carries nothing, so a neighbour may be any number of rounds ahead. But both ends of
a link in use wait for each other. So a neighbour cannot pass a round with this device, and the inbox holds
its frames of at most two rounds: of this one, and of their next common one.

A neighbour's next frame may be many rounds away, so it does not show in time that the neighbour has stopped
waiting or has returned. A notice says so instead; without faults there is none.
"""
# See docs/decisions/aggregation.md#changing-graphs

from collections.abc import Iterable

from node.peers.frame_filter import Frame, FrameSpec, FrameStatus
from node.peers.inbox import Sender, SyncInbox
from protocol.wire.frame import FLAG_FINAL, Header, Kind

_GENUINE = (FrameStatus.TAKEN, FrameStatus.EARLY, FrameStatus.STALE, FrameStatus.TOO_EARLY)


class ChangingInbox(SyncInbox):
    """Its work in a round grows with the links in use, not with all possible ones."""

    def __init__(self, expected: FrameSpec, incarnations: dict[int, int]) -> None:
        super().__init__(expected, incarnations)
        self.partners: tuple[int, ...] = ()
        """Neighbours of the round that this device is in, or trains for."""
        self._busy: set[int] = set()
        """Neighbours with frames here, or that were heard or awaited since the last gossip step began."""
        self._untold: set[int] = set()
        self._has_given_up = False

    @property
    def may_be_awaited(self) -> bool:
        """False: the notices at the end of each round end such waits."""
        return False

    def begin(self, round_: int, gossip_step: int = 0) -> None:
        """Enter a gossip step of a round; drop earlier frames."""
        super().begin(round_, gossip_step)
        self._busy = {*self.partners, *(device for device in self._busy if self._senders[device].is_busy)}

    def feed(self, frame: Frame) -> FrameStatus:
        """Store a frame, or drop and count it; its sender is awaited again, however late it is."""
        verdict, header = super().feed(frame), frame.header
        if verdict in _GENUINE:
            self._busy.add(header.sender)
            sender = self._senders[header.sender]
            sender.await_again()
            if header.kind is Kind.ROUND_PASSED:
                sender.note_sign_of_return()
                if not header.flags & FLAG_FINAL:
                    self._untold.add(header.sender)
        return verdict

    def returned(self, device: int, incarnation: int) -> None:
        """Accept frames of a neighbour's new process; it is awaited once it has answered a notice."""
        super().returned(device, incarnation)
        self._untold.add(device)

    def join(self, round_: int) -> None:
        """Begin in the middle of a run, and let all neighbours know."""
        super().join(round_)
        self._untold.update(self._senders)

    def mark_silent(self, *, but: int | None = None) -> list[int]:
        """Mark the neighbours with missing frames as silent, and return them."""
        self._has_given_up = True
        return super().mark_silent(but=but)

    def waiting_for(self) -> list[int]:
        """Return the neighbours whose awaited frames of this round may still arrive."""
        return [device for device in self.partners if self.may_come(device)]

    def has_left(self, device: int) -> bool:
        """Say whether a neighbour has left for good."""
        return self._senders[device].has_left

    def take_notices(self) -> dict[int, bool]:
        """At the end of a round, return the neighbours that must hear of it, and whether each must answer."""
        unfinished = (device for device in self.partners if self._senders[device].missing)
        told, self._untold = self._untold.union(unfinished), set()
        return {device: self._senders[device].has_returned for device in sorted(told)}

    def _in_touch(self) -> Iterable[Sender]:
        return [self._senders[device] for device in self._busy]

    def _of_round(self) -> Iterable[Sender]:
        return [self._senders[device] for device in self.partners]

    def _end_after_last_round(self, sender: Sender) -> None:
        """Do nothing: whether a neighbour's leaving is known in time must not change what is sent."""

    def _is_too_early(self, sender: Sender, header: Header) -> bool:
        return any(self.round < key[0] != header.round for key in sender.frames)

    def _wait_anew_if_all_are_silent(self) -> None:
        if self._has_given_up:
            super()._wait_anew_if_all_are_silent()
