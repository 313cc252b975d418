"""What an inbox does (`Inbox`), and the inbox of synchronous rounds, `SyncInbox`.

`SyncInbox` decides which frames of which neighbour belong to this round. It has no sockets and no clock.
Frames go in; their status and the state of the round come out. In a round every neighbour sends one frame or
several, the parts of the round: first those of the schedule, if there is one, then one for each gossip step,
in order. The device waits for a neighbour's awaited frames until they have arrived, or until one of these
holds:

- The neighbour is known to be dead.
- It has moved on to a later part or round. Its frames arrive in order, so the missing ones were lost.
- It was silent until a deadline once, and has neither caught up since nor begun to.
"""
# See docs/decisions/failures.md#resynchronisation

from collections import Counter, deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from math import inf
from typing import Protocol

import numpy as np

from node.host.checkpoint import State
from node.peers.frame_filter import SCHEDULED, Frame, FrameSpec, FrameStatus, PartFormat, Position
from node.peers.sender_state import SenderState
from protocol.wire.frame import FLAG_LEAVES, FLAG_VOID, Header, Kind

_NO_PAYLOAD = np.empty(0, dtype=np.uint8)
ROUNDS_ALONE = 3
"""Rounds that a device continues without its neighbours, all silent, before it waits for them again.

Two devices may give each other up at the same moment, while both wait for a third. They receive each other's
frames again within these rounds.
"""


class Inbox(Protocol):
    """Stores the frames of all neighbours, and tracks which neighbours may still send."""

    dropped: Counter[tuple[int, FrameStatus]]

    @property
    def round(self) -> int:
        """The round this device is in."""

    @property
    def may_be_awaited(self) -> bool:
        """Whether a neighbour may still wait for this device in a round that this device has finished."""

    def feed(self, frame: Frame) -> FrameStatus:
        """Store a frame, or drop and count it."""

    def died(self, device: int, incarnation: int) -> bool:
        """Stop waiting for a neighbour; False if the incarnation that ended is not its current one."""

    def returned(self, device: int, incarnation: int) -> None:
        """Accept frames of a dead neighbour's new process; it is awaited a round after its first one."""

    def join(self, round_: int) -> None:
        """Begin in the middle of a run."""

    def pause(self, device: int, round_: int) -> None:
        """Note that a neighbour waits in a collective call, and has sent all its frames of earlier rounds."""

    def is_dead(self, device: int) -> bool:
        """Say whether a neighbour is no longer sent any frames."""

    def is_behind(self, round_: int) -> bool:
        """Say whether a living neighbour is further ahead than is possible without faults."""

    def can_catch_up(self, round_: int) -> bool:
        """Say whether this device is behind, and would be faster without its local steps."""

    def waiting_for(self) -> list[int]:
        """Return the neighbours whose frames the current exchange awaits."""

    def mark_silent(self) -> list[int]:
        """Mark the neighbours with missing frames as silent, and return them.

        Each costs one deadline once: the device does not wait for it again before it receives its next frame.
        """


@dataclass
class Sender(SenderState):
    """What an inbox of synchronous rounds knows of a neighbour."""

    position: Position = (-1, SCHEDULED)
    """Its latest position, by its frames."""
    last_round: float = inf
    """The last round in which it is sent frames, as it has announced."""
    has_left: bool = False
    """Whether it has left for good: no more frames will come from it."""
    missed: int = -1
    """Newest round of which a frame came too early and was dropped; up to it, nothing more is awaited."""
    frames: dict[tuple[int, int, Kind, int], Frame] = field(default_factory=dict)
    """By round, part, kind, and attempt or bucket; no frame has both."""
    newest_bucket: dict[int, tuple[int, int]] = field(default_factory=dict)
    """Round and number of the latest bucket of each part."""
    lost_bucket: dict[int, tuple[int, int]] = field(default_factory=dict)
    """The same for the latest one that this device has done without."""
    missing: dict[tuple[int, Kind], set[int]] = field(default_factory=dict)
    """Awaited frames of this round that have not arrived: their attempts or buckets, by part and kind."""

    @property
    def is_busy(self) -> bool:
        """Whether the next gossip step or round has to look at it."""
        return bool(self.frames) or self._has_advanced

    def keep(self, frame: Frame, *, is_of_this_round: bool) -> None:
        """Store a frame."""
        header = frame.header
        if self.lost_bucket and (header.round, header.bucket) <= self.lost_bucket.get(header.part, ()):
            frame = Frame(header, _NO_PAYLOAD)  # late buckets would add up to a whole model
        self.frames[header.round, header.part, header.kind, header.attempt or header.bucket] = frame
        if header.bucket:
            self.newest_bucket[header.part] = header.round, header.bucket
        if is_of_this_round and (attempts := self.missing.get((header.part, header.kind))):
            attempts.discard(header.attempt)
            if header.bucket:  # earlier ones that are still missing were lost
                attempts -= {bucket for bucket in attempts if bucket <= header.bucket}
            if not attempts:
                del self.missing[header.part, header.kind]


class SyncInbox:
    """State machine for the frames that one device receives in synchronous rounds.

    A neighbour never has frames of more than two rounds in flight, which bounds the memory used here: it
    cannot finish round r + 1 without this device's frame of r + 1, unless it has given this device up for
    dead.
    """

    ROUNDS_AHEAD = 1

    def __init__(self, expected: FrameSpec, incarnations: dict[int, int]) -> None:
        self._expected = expected
        self._senders = {device: Sender(incarnation) for device, incarnation in incarnations.items()}
        self.round = 0
        """The round this device is in."""
        self._position: Position = (0, SCHEDULED)
        self._scheduled: Mapping[int, PartFormat] = {}
        self._scheduled_since = 0
        self._rounds_alone = 0
        """Consecutive rounds that began with all neighbours silent."""
        self._followed = -1
        """The latest round in which this device followed the schedule, at least in part."""
        self._has_had_fault = False
        """Whether a neighbour was ever given up or has returned, or this device has joined."""
        self.dropped: Counter[tuple[int, FrameStatus]] = Counter()
        self.num_buckets_taken = 0
        self.heard: set[int] = set()
        """Neighbours with frames that the link layer has not looked at yet."""
        self.round_ends = deque[Frame]()
        """On a client that sleeps: the frames of kind ROUND_PASSED that it has not read yet."""
        self.keeps_void_frames = False
        """Whether void frames of any later round are kept; a server with a deadline may be far ahead."""

    @property
    def may_be_awaited(self) -> bool:
        """Whether a neighbour may still wait for this device in a round that this device has finished.

        After a fault one end of a link may await the other, which does not await it and so sends no ACK.
        """
        return self._has_had_fault

    def state_dict(self) -> State:
        """Return the neighbours that have done their last round; a resumed run must not send to them."""
        last_rounds = {
            device: sender.last_round
            for device, sender in self._senders.items()
            if sender.last_round <= self.round
        }
        return {"round": self.round, "last_rounds": last_rounds}

    def load_state_dict(self, state: State) -> None:
        """Continue from a checkpoint."""
        for device, sender in self._senders.items():
            sender.last_round = state["last_rounds"].get(device, sender.last_round)
            if device in state["last_rounds"] and state["round"] > sender.last_round:
                self._end_after_last_round(sender)

    def expect(self, scheduled: Mapping[int, PartFormat], *, since: int = 0) -> None:
        """Set the parts of the current schedule, valid from round `since` on; replaces all earlier parts."""
        self._scheduled, self._scheduled_since = scheduled, since

    def begin(self, round_: int, gossip_step: int = 0) -> None:
        """Enter a gossip step of a round, or its schedule; drop earlier frames. Nothing is awaited yet."""
        if round_ > self.round:
            for sender in self._in_touch():
                sender.begin_round()
            self._wait_anew_if_all_are_silent()
        self.round, self._position = round_, (round_, gossip_step)
        if gossip_step == SCHEDULED:
            self._followed = round_
        for sender in self._in_touch():
            if round_ > sender.last_round:
                self._end_after_last_round(sender)
            sender.frames = {
                key: frame
                for key, frame in sender.frames.items()
                if key[0] >= round_ and self._expected.position(frame.header) >= self._position
            }
            sender.missing = {}

    def _in_touch(self) -> Iterable[Sender]:
        """Return the neighbours whose state may change when a gossip step begins."""
        return self._senders.values()

    def _of_round(self) -> Iterable[Sender]:
        """Return the neighbours that cannot finish this round without this device."""
        return self._senders.values()

    def _end_after_last_round(self, sender: Sender) -> None:
        sender.dead = True

    def _is_too_early(self, sender: Sender, header: Header) -> bool:
        if self.keeps_void_frames and header.flags & FLAG_VOID:
            return False
        return header.round > self.round + self.ROUNDS_AHEAD

    def _wait_anew_if_all_are_silent(self) -> None:
        """Wait for the neighbours again if all of them have been silent for more than ROUNDS_ALONE rounds.

        Then this device is the one that was cut off. Without waiting it would run ahead of its neighbours,
        and not be in step with them once their frames arrive again.
        """
        living = [sender for sender in self._senders.values() if not (sender.dead or sender.has_left)]
        alone = len(living) > 1 and all(sender.silent for sender in living)
        self._rounds_alone = self._rounds_alone + 1 if alone else 0
        if self._rounds_alone > ROUNDS_ALONE:
            for sender in living:
                sender.await_again()

    def await_(self, devices: Iterable[int], kind: Kind, *, part: int = 0, attempt: int = 0) -> None:
        """Await one more frame of this round from some neighbours."""
        for device in devices:
            sender = self._senders[device]
            if (self.round, part, kind, attempt) not in sender.frames:
                sender.missing.setdefault((part, kind), set()).add(attempt)

    def await_bucket(self, device: int, *, part: int, bucket: int) -> bool:
        """Await a bucket of parameters; False once it has arrived, or can no longer come."""
        if self._senders[device].newest_bucket.get(part, (-1, 0)) < (self.round, bucket):
            self.await_((device,), Kind.PARAMETERS, part=part, attempt=bucket)
            missing = self._senders[device].missing.get((part, Kind.PARAMETERS), ())
            return bucket in missing and self.may_come(device, Kind.PARAMETERS, part)
        return False

    def stop_awaiting(self, device: int, kind: Kind, *, part: int) -> None:
        """Stop waiting for frames of this round that a neighbour will not send."""
        self._senders[device].missing.pop((part, kind), None)

    def give_up_round(self, device: int) -> None:
        """Stop waiting for all frames of this round from a neighbour; later rounds wait for it again."""
        self._senders[device].missing.clear()

    def feed(self, frame: Frame) -> FrameStatus:
        """Store a frame, or drop and count it; TAKEN means that it belongs to this round."""
        position = self._expected.position(frame.header)
        verdict = self._judge(frame, position)
        if verdict in (FrameStatus.TAKEN, FrameStatus.EARLY):
            sender, header = self._senders[frame.header.sender], frame.header
            if header.kind is Kind.ROUND_PASSED:
                if header.flags & FLAG_LEAVES:
                    sender.has_left, sender.last_round = True, min(sender.last_round, header.round)
                else:
                    sender.position = max(sender.position, (header.round, SCHEDULED))
                if self._expected.has_round_ends:
                    self.round_ends.append(frame)
                return verdict
            sender.keep(frame, is_of_this_round=verdict is FrameStatus.TAKEN)
            self.heard.add(header.sender)
            sender.position = max(sender.position, position)
            sender.await_again()
            if header.flags & FLAG_LEAVES:
                sender.last_round = min(sender.last_round, header.round)
        else:
            self.dropped[frame.header.sender, verdict] += 1
        return verdict

    def get(self, device: int, kind: Kind, *, part: int = 0, attempt: int = 0) -> Frame | None:
        """Return a neighbour's frame of this round; None if it has not arrived."""
        return self._senders[device].frames.get((self.round, part, kind, attempt))

    def take(self, device: int, kind: Kind, *, part: int, bucket: int | None = None) -> Frame | None:
        """Return a first attempt as `get` does, and keep only its header: the sender can reuse its buffer."""
        frames, key = self._senders[device].frames, (self.round, part, kind, bucket or 0)
        if bucket is not None:
            self.num_buckets_taken += 1
            if key not in frames:
                self._senders[device].lost_bucket[part] = self.round, bucket
        if (frame := frames.get(key)) is not None:
            frames[key] = Frame(frame.header, _NO_PAYLOAD)
        return frame

    def died(self, device: int, incarnation: int) -> bool:
        """Stop waiting for a neighbour; False if the incarnation that ended is not its current one."""
        sender = self._senders.get(device)
        if sender is None or sender.incarnation != incarnation:
            return False
        sender.dead = True
        return True

    def returned(self, device: int, incarnation: int) -> None:
        """Accept frames of a dead neighbour's new process; it is awaited a round after its first one."""
        self._senders[device] = Sender(incarnation, silent=True, has_returned=True)
        self._has_had_fault = True

    def await_returned(self, device: int) -> None:
        """Await a neighbour that has returned from the next exchange on, since it gets all its frames."""
        sender = self._senders[device]
        if sender.has_returned:
            sender.silent = sender.has_returned = False

    def join(self, round_: int) -> None:
        """Begin in the middle of a run."""
        self.round, self._position = round_, (round_, SCHEDULED)
        self._has_had_fault = True

    def pause(self, device: int, round_: int) -> None:
        """Stop waiting for the frames of earlier rounds from a neighbour that waits in a collective call."""
        sender = self._senders[device]
        sender.missed = max(sender.missed, round_ - 1)

    def is_dead(self, device: int) -> bool:
        """Say whether a neighbour is known to be dead, or to have left in an earlier round."""
        return self._senders[device].dead

    def has_ended(self, device: int) -> bool:
        """Say whether a neighbour is dead or has left."""
        return self._senders[device].dead or self._senders[device].has_left

    def is_returning(self, device: int) -> bool:
        """Say whether a neighbour has joined or returned, and is not awaited yet."""
        return self._senders[device].has_returned

    def is_gone(self, device: int) -> bool:
        """Say whether a neighbour can send no more frames for this device's current position."""
        sender = self._senders[device]
        return (
            sender.dead
            or sender.has_left
            or sender.silent
            or sender.position > self._position
            or sender.missed >= self.round
        )

    def is_schedule_abandoned(self) -> bool:
        """Say whether a living neighbour fell back to gossip in an earlier round of the schedule.

        That neighbour will not follow the schedule again, and waits for gossip of that round. Devices that
        completed the round by the schedule send such gossip only if they leave the schedule, too.
        """
        return any(
            self._scheduled_since <= sender.position[0] < self.round
            and sender.position[1] != SCHEDULED
            and not sender.dead
            for sender in self._senders.values()
        )

    def is_behind(self, round_: int) -> bool:
        """Say whether a living neighbour has sent a frame of a later round; without faults it cannot."""
        return any(sender.position[0] > round_ and not sender.dead for sender in self._of_round())

    def can_catch_up(self, round_: int) -> bool:
        """Say whether this device is behind, and would be faster without its local steps."""
        others = (sender for sender in self._of_round() if sender.position[0] <= round_)
        return self.is_behind(round_) and not any(sender.sets_pace for sender in others)

    def mark_silent(self, *, but: int | None = None) -> list[int]:
        """Mark the neighbours with missing frames as silent, but for one, and return them.

        Each costs one deadline once: the device does not wait for it again before it receives its next frame.
        """
        late = [device for device in self.waiting_for() if device != but]
        for device in late:
            self._senders[device].silent = self._has_had_fault = True
        return late

    def waiting_for(self) -> list[int]:
        """Return the neighbours whose awaited frames of this round may still arrive."""
        return [device for device in self._senders if self.may_come(device)]

    def may_come(self, device: int, kind: Kind | None = None, part: int | None = None) -> bool:
        """Say whether an awaited frame (of this kind, of this part) is missing and may still arrive."""
        missing = self._senders[device].missing
        if kind is None or part is None:
            is_missing = any(
                kind in (None, its_kind) and part in (None, its_part) for its_part, its_kind in missing
            )
        else:
            is_missing = (part, kind) in missing
        return is_missing and not self.is_gone(device) and not self._is_overtaken()

    def _is_overtaken(self) -> bool:
        """Say whether this device broke off this round's schedule while a living neighbour completed it.

        That neighbour waits in the next round. If this device waited here for a silent one, the neighbour
        would give up on both.
        """
        if self._followed != self.round or self._position[1] == SCHEDULED:
            return False
        return any(
            kind is Kind.PARAMETERS and 0 in attempts
            for sender in self._senders.values()
            if sender.position > self._position and not sender.dead
            for (_, kind), attempts in sender.missing.items()
        )

    def _judge(self, frame: Frame, position: Position) -> FrameStatus:
        header, expected = frame.header, self._expected
        sender = self._senders.get(header.sender)
        refusal = expected.refusal(frame, sender.incarnation if sender else None, self._scheduled)
        if sender is None or refusal:
            return refusal or FrameStatus.NOT_A_NEIGHBOUR
        if header.kind is Kind.ROUND_PASSED:
            return FrameStatus.TAKEN
        if position > sender.position:
            sender.advance(header)
        if position < self._position:
            sender.position = max(sender.position, position)
            # If this device waits once, both are in step again. Frames are read only during exchanges, so
            # a sender may be two rounds behind, and still lack FLAG_BEHIND.
            if position >= (self.round - 2, SCHEDULED):
                sender.await_again()
            return FrameStatus.STALE
        if header.round > self.round and self._is_too_early(sender, header):
            # The sender has finished this round.
            sender.position = max(sender.position, position)
            sender.missed = max(sender.missed, header.round)
            return FrameStatus.TOO_EARLY
        if (header.round, header.part, header.kind, header.attempt or header.bucket) in sender.frames:
            return FrameStatus.DUPLICATE
        return FrameStatus.TAKEN if header.round == self.round else FrameStatus.EARLY
