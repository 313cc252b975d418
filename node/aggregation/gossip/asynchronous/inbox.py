"""The inbox of asynchronous gossip: keeps frames until they arrive by the simulated clock.

It uses no sockets and no host clock. After a device has sent its own frame, its round lasts until it has a
frame of each living neighbour that is at most `staleness_rounds` rounds older than its own. Which frames have
arrived by then must not depend on the speed of the host. A round is therefore settled only when no more
frames can arrive within it (conservative simulation with null messages: Chandy and Misra, "Distributed
simulation", IEEE Trans. Software Eng. SE-5, 1979).

Devices cannot wait in a circle. Let L be the earliest possible end of a device's round k. Its neighbours know
L from its frame or from a later message, and its next frame, of round k + 1, begins no earlier. A device that
waits for a newer frame has an L no smaller than the sender's, and a higher round. A device that waits to
learn which frames arrive by L waits for a sender with a smaller (L, k). So the device with the smallest
(L, k) waits for no other.

With a staleness of s rounds, a device is at most s + 1 rounds ahead of a neighbour, and in round k no frame
older than k - s is still to come. The inbox therefore holds at most 2 s + 2 frames of a neighbour.
"""
# See docs/decisions/aggregation.md#asynchronous-gossip

from collections import Counter, deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from math import inf
from typing import Literal, NamedTuple

from node.host.checkpoint import State
from node.peers.frame_filter import Frame, FrameSpec, FrameStatus
from node.peers.sender_state import SenderState
from protocol.wire.frame import FLAG_FINAL, FLAG_LEAVES, Header, Kind


class WholeFrame(NamedTuple):
    """A frame with all its attempts."""

    attempts: list[Frame]
    arrival_air_s: float
    """Simulated time at which the last attempt has arrived [s]; 0 if no such time is kept."""

    @property
    def header(self) -> Header:
        """The header of the first attempt."""
        return self.attempts[0].header

    @property
    def is_void(self) -> bool:
        """Whether the frame has no parameters."""
        return self.attempts[0].is_void


@dataclass
class AsyncSender(SenderState):
    """What an inbox of asynchronous gossip knows of a neighbour."""

    left_air_s: float = inf
    """Simulated time at which its next frame would have arrived at the earliest, once it has left [s]."""
    round: int = -1
    """Round of its newest frame; all devices start with parameters of round -1."""
    not_before_air_s: float = 0.0
    """Earliest simulated time at which its next frame can arrive [s]."""
    taken: int = -1
    """Round of its newest frame that has arrived by the simulated clock."""
    repeated: int = -1
    """After an interruption: round up to which it repeats frames that had arrived before."""
    paused: int = 0
    """Round in which it waits in a collective call, with its clock stopped."""
    frames: deque[WholeFrame] = field(default_factory=deque)
    """Newer frames, in order: received by the host, but not yet arrived by the simulated clock."""
    attempts: list[Frame] = field(default_factory=list)
    """With ARQ: attempts of its next frame, until it announces that they were all."""


class AsyncInbox:
    """State machine of one device's reception; frames of other rounds than its own count, too."""

    def __init__(
        self,
        expected: FrameSpec,
        incarnations: Mapping[int, int],
        *,
        staleness_rounds: int,
        num_rounds: int,
        airtimes_s: Mapping[int, float] | None,
    ) -> None:
        """airtimes_s: airtime of a frame for each modulation number [s]; None without simulated time."""
        self._expected = expected
        self._senders = {device: AsyncSender(incarnation) for device, incarnation in incarnations.items()}
        self._staleness_rounds = staleness_rounds
        self._last_round = num_rounds - 1
        self._airtimes_s = airtimes_s
        self._shortest_s = min(airtimes_s.values()) if airtimes_s else 0.0
        self._round = 0
        self._air_s = 0.0
        """Simulated end of the last settled round [s]."""
        self.may_resume = False
        """Whether a script may yet load a checkpoint, so that frames of any round could be the next ones."""
        self.waits_for: list[int] = []
        """Neighbours that must send another message before the round can be settled."""
        self.dropped: Counter[tuple[int, FrameStatus]] = Counter()

    def state_dict(self) -> State:
        """Return what has arrived by the simulated clock; neighbours send all later frames again."""
        arrived = {d: [sender.taken, sender.not_before_air_s] for d, sender in self._senders.items()}
        return {"arrived": arrived, "air_s": self._air_s}

    def load_state_dict(self, state: State) -> None:
        """Continue from a checkpoint."""
        self._air_s = state["air_s"]
        for device, (taken, not_before_air_s) in state["arrived"].items():
            sender = self._senders[device]
            sender.taken = taken
            sender.repeated = taken
            # A neighbour that has loaded its checkpoint earlier may have sent frames and its clock already.
            sender.frames = deque(frame for frame in sender.frames if frame.header.round > taken)
            sender.round = sender.frames[-1].header.round if sender.frames else taken
            announced_air_s = sender.not_before_air_s if self.may_resume or sender.frames else 0.0
            # A later time may lie beyond frames that were under way, which have to be awaited again.
            sender.not_before_air_s = max(announced_air_s, min(not_before_air_s, self._air_s))

    def departures(self) -> dict[int, float]:
        """Return the neighbours that had left when the last round ended, with the simulated times [s]."""
        times_s = {device: sender.left_air_s for device, sender in self._senders.items()}
        return {device: air_s for device, air_s in times_s.items() if -inf < air_s < self._air_s}

    def restore_departures(self, departures: dict[int, float]) -> None:
        """Stop sending to neighbours that had left before a checkpoint."""
        for device, air_s in departures.items():
            self._senders[device].left_air_s = air_s

    @property
    def round(self) -> int:
        """The current round of this device."""
        return self._round

    @property
    def max_frames_to_come(self) -> int:
        """Maximum number of frames that can arrive from all neighbours until the end of the next round."""
        newest = min(self._round + 1 + self._staleness_rounds + 1, self._last_round)
        return sum(
            len(sender.frames) if self.is_dead(device) else newest - sender.taken
            for device, sender in self._senders.items()
        )

    @property
    def may_be_awaited(self) -> bool:
        """False: there are no ACKs to wait for."""
        return False

    def begin(self, round_: int) -> None:
        """Start a round."""
        self.may_resume = False
        self._round = round_
        for sender in self._senders.values():
            sender.begin_round()

    def feed(self, frame: Frame) -> FrameStatus:
        """Accept a frame, or drop and count it."""
        verdict = self._judge(frame)
        if verdict is not FrameStatus.TAKEN and not self._is_repeated(frame.header):
            self.dropped[frame.header.sender, verdict] += 1
        return verdict

    def _is_repeated(self, header: Header) -> bool:
        sender = self._senders.get(header.sender)
        return sender is not None and header.round <= sender.repeated

    def settle(self, air_s: float, until_air_s: float) -> tuple[float, bool]:
        """Return the earliest possible simulated end of this round [s], and whether it is final.

        air_s: when this device's own frame was complete. until_air_s: when the round ends even if frames are
        missing.
        """
        oldest, end_air_s, lacking = self._oldest, air_s, list[int]()
        for device, sender in self._senders.items():
            if sender.taken >= oldest:
                continue
            fresh = next((frame for frame in sender.frames if frame.header.round >= oldest), None)
            if not fresh and sender.round >= oldest:
                # It is far ahead, and may wait for this device: their clocks would drive each other up.
                continue
            reached_air_s = fresh.arrival_air_s if fresh else sender.not_before_air_s
            end_air_s = max(end_air_s, reached_air_s)
            if not fresh and self._may_send(sender):
                lacking.append(device)
        if end_air_s >= until_air_s:
            end_air_s, lacking = until_air_s, []
        if not lacking and self._airtimes_s is not None:
            now = end_air_s, self._round
            lacking = [
                device
                for device, sender in self._senders.items()
                if self._may_send(sender) and (sender.not_before_air_s, sender.round + 1) <= now
            ]
        self.waits_for = lacking
        if not lacking:
            self._air_s = end_air_s
        return end_air_s, not lacking

    def take(self, device: int) -> list[WholeFrame]:
        """Return the frames that have arrived from a neighbour by the end of this round, oldest first."""
        sender, taken, now = self._senders[device], list[WholeFrame](), (self._air_s, self._round)
        while sender.frames:
            header = sender.frames[0].header
            if self._airtimes_s is not None and (sender.frames[0].arrival_air_s, header.round) > now:
                break
            taken.append(sender.frames.popleft())
            sender.taken = header.round
        return taken

    def why_missing(self, device: int) -> Literal["air", "wall", "dead"]:
        """Return why there is no sufficiently new frame of a neighbour."""
        sender = self._senders[device]
        if sender.dead or sender.left_air_s <= self._air_s:
            return "dead"
        refused = sender.round > sender.taken and not sender.frames
        return "wall" if sender.silent or refused else "air"

    def died(self, device: int, incarnation: int) -> bool:
        """Stop waiting for a neighbour; False if the incarnation that ended is not its current one."""
        sender = self._senders.get(device)
        if sender is None or sender.incarnation != incarnation:
            return False
        sender.dead = True
        return True

    def returned(self, device: int, incarnation: int) -> None:
        """Accept frames of a dead neighbour's new process; it is awaited a round after its first one."""
        self._senders[device] = AsyncSender(
            incarnation, silent=True, has_returned=True, taken=self._oldest - 1
        )

    def join(self, round_: int) -> None:
        """Begin in the middle of a run."""
        self.may_resume = False
        self._round = round_
        for sender in self._senders.values():
            sender.taken = self._oldest - 1

    def pause(self, device: int, round_: int) -> None:
        """In earlier rounds, stop waiting for the clock of a neighbour that waits in a collective call."""
        self._senders[device].paused = round_

    def is_dead(self, device: int) -> bool:
        """Return whether a neighbour is dead, or had left before this device's last round ended."""
        return self._senders[device].dead or self._senders[device].left_air_s < self._air_s

    def is_behind(self, round_: int) -> bool:
        """Return whether a living neighbour is further ahead than is possible without faults."""
        most = round_ + self._staleness_rounds
        return any(sender.round > most and not sender.dead for sender in self._of_round())

    def can_catch_up(self, round_: int) -> bool:
        """Say whether this device is behind, and would be faster without its local steps."""
        most = round_ + self._staleness_rounds
        others = (sender for sender in self._of_round() if sender.round <= most)
        return self.is_behind(round_) and not any(s.sets_pace and self._may_send(s) for s in others)

    def waiting_for(self) -> list[int]:
        """Return the neighbours that are still awaited."""
        return self.waits_for

    def mark_silent(self) -> list[int]:
        """Give up the neighbours still awaited; each costs one deadline, once, until it sends again."""
        for device in self.waits_for:
            self._senders[device].silent = True
        return self.waits_for

    @property
    def _oldest(self) -> int:
        """The oldest round whose frames are still new enough."""
        return self._round - self._staleness_rounds

    def _may_send(self, sender: AsyncSender) -> bool:
        gone = sender.dead or sender.silent or sender.left_air_s < inf or self._round < sender.paused
        return not gone and sender.round < self._last_round

    def _of_round(self) -> Iterable[AsyncSender]:
        """Return the neighbours that this device's next frames go to or come from."""
        return self._senders.values()

    def _arrival_air_s(self, frame: Frame) -> float:
        if not self._airtimes_s:
            return 0.0
        header = frame.header
        if frame.is_void:
            return header.air_s + self._shortest_s
        return header.air_s + (header.adaptation.airtime_s or self._airtimes_s[header.modulation])

    def _judge(self, frame: Frame) -> FrameStatus:
        header = frame.header
        sender = self._senders.get(header.sender)
        refusal = self._expected.refusal(frame, sender.incarnation if sender else None, {})
        if sender is None or refusal:
            return refusal or FrameStatus.NOT_A_NEIGHBOUR
        if header.kind is Kind.ROUND_PASSED:
            self._note_clock(sender, header)
            return FrameStatus.TAKEN
        is_first = not (header.attempt or header.flags & FLAG_FINAL)
        if is_first and (frame.is_void or self._expected.max_attempts == 1):
            return self._store(sender, WholeFrame([frame], self._arrival_air_s(frame)))
        if is_first:
            sender.attempts = [frame]
            return FrameStatus.TAKEN
        return self._extend(sender, frame)

    def _extend(self, sender: AsyncSender, frame: Frame) -> FrameStatus:
        """Add a retransmission to a frame, or complete it: a final void frame has the time of its arrival."""
        header, attempts = frame.header, sender.attempts
        if not attempts or attempts[0].header.round != header.round:
            return FrameStatus.STALE  # the host has lost its first attempt
        if not frame.is_void:
            attempts.append(frame)
        elif header.flags & FLAG_FINAL:
            sender.attempts = []
            return self._store(sender, WholeFrame(attempts, header.air_s if self._airtimes_s else 0.0))
        return FrameStatus.TAKEN

    def _note_clock(self, sender: AsyncSender, header: Header) -> None:
        sender.not_before_air_s = max(sender.not_before_air_s, header.air_s + self._shortest_s)
        # Nothing is awaited after a frame of the last round, so a later notice would count only by chance.
        if header.flags & FLAG_LEAVES and header.round <= self._last_round:
            sender.left_air_s = -inf if self._airtimes_s is None else sender.not_before_air_s

    def _note_frame(self, sender: AsyncSender, frame: WholeFrame) -> FrameStatus | None:
        """Advance the round and the clock of a frame's sender; return a refusal if the frame is not new."""
        header = frame.header
        if header.round <= sender.round:
            return FrameStatus.DUPLICATE if header.round == sender.round else FrameStatus.STALE
        sender.round = header.round
        sender.advance(header)
        # Frames of one sender do not overlap.
        next_air_s = frame.arrival_air_s + (0.0 if frame.is_void else self._shortest_s)
        sender.not_before_air_s = max(sender.not_before_air_s, next_air_s)
        return None

    def _store(self, sender: AsyncSender, frame: WholeFrame) -> FrameStatus:
        header = frame.header
        if frame.is_void:  # ignored: a device that leaves announces it separately
            return FrameStatus.TAKEN
        if refusal := self._note_frame(sender, frame):
            return refusal
        if header.round >= self._oldest - 1:  # it has caught up, so it is awaited again
            sender.await_again()
        is_full = len(sender.frames) >= 2 * self._staleness_rounds + 2
        is_ahead = header.round > self._round + self._staleness_rounds + 1
        if is_ahead and (is_full or not self.may_resume):
            return FrameStatus.TOO_EARLY
        if header.round <= sender.taken or (is_full and header.round < self._oldest):  # it catches up
            return FrameStatus.STALE
        sender.frames.append(frame)
        return FrameStatus.TAKEN
