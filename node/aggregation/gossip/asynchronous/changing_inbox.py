"""The inbox of asynchronous gossip on a graph whose links change.

A frame of round r travels over a link of that round's graph. Its receiver takes it in the first of its rounds
r to r + s by whose end the frame has arrived, and round r + s lasts until then. The inbox knows from the
graph which frames are outstanding, so it ignores all other neighbours.

Devices cannot wait in a circle. A device in round k waits only for frames of rounds up to k, and every device
sends its frames of a round before it waits. So it waits only for devices in earlier rounds.

On a directed link the receiver sends a void frame back, which the sender awaits like any other frame but in
no simulated time. A neighbour's frames are therefore at most s rounds ahead of the next common round, and the
inbox holds at most 2 s + 2 of them.
"""

from collections import defaultdict
from collections.abc import Mapping
from math import inf
from typing import NamedTuple

from node.aggregation.gossip.asynchronous.inbox import AsyncInbox, AsyncSender, WholeFrame
from node.host.checkpoint import State
from node.peers.frame_filter import FrameSpec, FrameStatus
from node.radio.tally import Missing
from protocol.topology.links import MixingRow
from protocol.wire.frame import Header


class Outstanding(NamedTuple):
    """A frame that this device has not taken yet."""

    round: int
    device: int
    weight: float | None
    """Mixing weight of the sender in that round; None for the void reply on a directed link."""


class AsyncChangingInbox(AsyncInbox):
    """Tracks the frames of the last rounds' links; its work does not grow with all possible links."""

    def __init__(
        self,
        expected: FrameSpec,
        incarnations: Mapping[int, int],
        *,
        staleness_rounds: int,
        num_rounds: int,
        airtimes_s: Mapping[int, float] | None,
    ) -> None:
        super().__init__(
            expected,
            incarnations,
            staleness_rounds=staleness_rounds,
            num_rounds=num_rounds,
            airtimes_s=airtimes_s,
        )
        self.partners: tuple[int, ...] = ()
        """Neighbours of the round that this device is in, or trains for."""
        self._outstanding: list[Outstanding] = []
        """Oldest first."""
        self._frames = defaultdict[int, dict[int, WholeFrame]](dict)
        """By sender and round."""
        self._due = -1
        """Newest round whose frames cannot wait beyond this round."""
        self._to_notify: set[int] = set()

    def state_dict(self) -> State:
        """Return which frames are outstanding; neighbours send them again."""
        return {"round": self._round, "outstanding": [list(one) for one in self._outstanding]}

    def load_state_dict(self, state: State) -> None:
        """Continue from a checkpoint."""
        self._round = state["round"]
        self._outstanding = [Outstanding(*one) for one in state["outstanding"]]
        for sender in self._senders.values():
            sender.repeated = self._round
        # A neighbour that has loaded its checkpoint earlier may have repeated frames that were mixed already.
        awaited = {(one.device, one.round) for one in self._outstanding}
        for device, frames in self._frames.items():
            for round_ in list(frames):
                if round_ <= self._round and (device, round_) not in awaited:
                    del frames[round_]

    def departures(self) -> dict[int, float]:
        """Return none: a departure does not change what is sent, and its last frames may be outstanding."""
        return {}

    @property
    def max_frames_to_come(self) -> int:
        """Number of outstanding frames with parameters."""
        return sum(one.weight is not None for one in self._outstanding)

    def begin(self, round_: int) -> None:
        """Start a round."""
        self._round = round_

    def expect(self, row: MixingRow, *, is_all_due: bool) -> None:
        """Expect the frames of this round's links; is_all_due: whether none may wait for a later round."""
        self._outstanding += [Outstanding(self._round, d, row.weights.get(d)) for d in row.partners]
        self._due = self._round if is_all_due else self._oldest

    def settle(self, air_s: float, until_air_s: float) -> tuple[float, bool]:
        """Return the earliest possible simulated end of this round [s], and whether it is final.

        air_s: when this device's own frames were complete. until_air_s: when the round ends even if frames
        are missing.
        """
        end_air_s, lacking, undecided = air_s, list[int](), list[int]()
        for one in self._outstanding:
            sender, frame = self._senders[one.device], self._frames[one.device].get(one.round)
            may_come = sender.round < one.round and self._may_send(sender)
            if one.round > self._due:
                undecided += [one.device] * (may_come and one.weight is not None)
                continue
            lacking += [one.device] * may_come
            if frame and one.weight is not None:
                end_air_s = max(end_air_s, frame.arrival_air_s)
            elif one.weight is not None and (may_come or self.has_left(one.device)):
                end_air_s = max(end_air_s, sender.not_before_air_s)
        end_air_s = min(end_air_s, until_air_s)
        if not lacking and self._airtimes_s is not None:
            lacking = [device for device in undecided if self._senders[device].not_before_air_s <= end_air_s]
        self.waits_for = sorted(set(lacking))
        if not lacking:
            self._air_s = end_air_s
        return end_air_s, not lacking

    def take_arrived(self) -> list[tuple[Outstanding, WholeFrame | Missing]]:
        """Return the parameters that have arrived by the end of this round, oldest first.

        A frame that was due and has not arrived is replaced by the reason.
        """
        taken, later = list[tuple[Outstanding, WholeFrame | Missing]](), list[Outstanding]()
        for one in self._outstanding:
            frame = self._frames[one.device].get(one.round)
            has_arrived = frame and one.weight is not None and frame.arrival_air_s <= self._air_s
            if not has_arrived and one.round > self._due:
                later.append(one)
                continue
            self._frames[one.device].pop(one.round, None)
            if frame is None:
                has_ended = self.is_dead(one.device) or self.has_left(one.device)
                taken.append((one, "dead" if has_ended else "wall"))
            elif one.weight is not None:  # "air": the budget of either end had no time left for it
                taken.append((one, frame if has_arrived and not frame.is_void else "air"))
        self._outstanding = later
        return taken

    def returned(self, device: int, incarnation: int) -> None:
        """Accept frames of a neighbour's new process; it is awaited from its first message on."""
        super().returned(device, incarnation)
        self._frames.pop(device, None)
        self._to_notify.add(device)

    def join(self, round_: int) -> None:
        """Begin in the middle of a run, and let all neighbours know."""
        self._round = round_
        self._to_notify.update(self._senders)

    def take_notices(self) -> dict[int, bool]:
        """Return the neighbours that must learn of this device's round after a return; none must reply."""
        notified, self._to_notify = self._to_notify, set()
        return dict.fromkeys(sorted(notified), False)

    def has_left(self, device: int) -> bool:
        """Return whether a neighbour has left for good."""
        return self._senders[device].left_air_s < inf

    def is_dead(self, device: int) -> bool:
        """Return whether a neighbour is known to be dead."""
        return self._senders[device].dead

    def _of_round(self) -> list[AsyncSender]:
        return [self._senders[device] for device in self.partners]

    def _note_clock(self, sender: AsyncSender, header: Header) -> None:
        super()._note_clock(sender, header)
        sender.round = max(sender.round, header.round - 1)
        self._await_again(sender, header)

    def _store(self, sender: AsyncSender, frame: WholeFrame) -> FrameStatus:
        header, frames = frame.header, self._frames[frame.header.sender]
        if refusal := self._note_frame(sender, frame):
            return refusal
        self._await_again(sender, header)
        is_outstanding = any(one[:2] == (header.round, header.sender) for one in self._outstanding)
        if header.round <= self._round and not is_outstanding:
            return FrameStatus.STALE
        if len(frames) >= 2 * self._staleness_rounds + 2:
            return FrameStatus.TOO_EARLY
        frames[header.round] = frame
        return FrameStatus.TAKEN

    def _await_again(self, sender: AsyncSender, header: Header) -> None:
        """Await a neighbour that is in touch, however late it is: its next frame may be many rounds away."""
        if sender.has_returned:  # it may have dropped the first notice while it waited for parameters
            self._to_notify.add(header.sender)
        sender.silent = sender.has_returned = False
