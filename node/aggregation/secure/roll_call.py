"""The roll call before each secure sum: it collects the public keys, and waits for missing devices."""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cached_property
from time import monotonic

import numpy as np
from numpy.typing import NDArray

from node.aggregation.collective.calls import Call
from node.aggregation.collective.reduction import Reducer
from node.aggregation.secure.masks import Masks
from node.control.control import SLICE_WALL_S
from node.control.supervisor import Supervisor
from node.peers.inbox import Inbox
from node.peers.membership import Membership
from node.peers.neighbours import Peers
from protocol.errors import RunError
from protocol.experiment.base.limits import MIN_SECURE_DEVICES
from protocol.experiment.experiment import Experiment
from protocol.host.notes import say
from protocol.host.running_clock import RunningClock
from protocol.host.status import own_status
from protocol.wire.notice import Notice, Position, Status
from protocol.wire.secure_sum import ENTRY, Secrecy
from protocol.wording import name_devices


@dataclass(frozen=True)
class Roll:
    """The result of a roll call."""

    notice: Notice
    masks: Masks
    """Those whose public key this device has offered."""

    @property
    def entries(self) -> NDArray[np.void]:
        """The entry of each device."""
        return self.notice.values.view(ENTRY)

    @cached_property
    def keys(self) -> dict[int, bytes]:
        """The public key of each member."""
        return {device: key.tobytes() for device, key in enumerate(self.entries["key"]) if key.any()}

    @property
    def num_required(self) -> int:
        """The fewest devices whose values may be summed. A device whose policy is unknown requires all."""
        limits = self.entries["min_sites"]
        return max(MIN_SECURE_DEVICES, int(limits.max()) if limits.all() else len(limits))

    @property
    def has_quorum(self) -> bool:
        """Whether enough devices have answered."""
        return len(self.keys) >= self.num_required

    @property
    def missing(self) -> list[int]:
        """The devices that have not answered."""
        return [device for device in range(len(self.entries)) if device not in self.keys]

    @cached_property
    def callers(self) -> dict[Call, tuple[int, int]]:
        """As in `Meeting`."""
        entries = self.entries
        ranked = sorted((int(entries["num_steps"][device]), device) for device in self.keys)
        return {Call(int(entries["call"][device])): (num_steps, device) for num_steps, device in ranked}

    def members_with(self, *secrecies: Secrecy) -> frozenset[int]:
        """Return the members that have announced such values for the call that is served."""
        entries = self.entries
        served = min(self.callers)
        return frozenset(
            device
            for device in self.keys
            if entries["call"][device] == served and entries["secrecy"][device] in secrecies
        )


@dataclass
class RollCall:
    """One device's part in all roll calls. Each attempt is a reduction, numbered by its bucket."""

    experiment: Experiment
    reducer: Reducer
    peers: Peers[Inbox]
    membership: Membership
    control: Supervisor
    min_sites: int
    """The fewest devices over which this one lets its values be summed."""
    donate: Callable[[], object]
    """Sends the common model to neighbours that have restarted."""
    _known: NDArray[np.uint32] = field(init=False)
    """The `min_sites` of each device in its latest roll call; 0 if it is unknown."""
    _awaited: str = ""
    """The devices that this roll call has said it waits for."""

    def __post_init__(self) -> None:
        self._known = np.zeros(self.experiment.devices, np.uint32)

    def take(self, call: Call, num_steps: int, secrecy: Secrecy, air_s: float) -> Roll | dict[int, Notice]:
        """Repeat the roll call until it has a quorum, or until no further device can come; raises Leave.

        Returns the notices of neighbours that have passed, as in `Reducer.reduce`, and none if a missing one
        has skipped this call. Raises RunError if devices stay away for too long.
        """
        clock = RunningClock(monotonic)
        self._awaited = ""
        while True:
            masks = Masks(self.peers.device)
            entries = np.zeros(self.experiment.devices, ENTRY)
            entries["min_sites"] = self._known
            key = np.frombuffer(masks.public_key, np.uint8)
            entries[self.peers.device] = key, air_s, num_steps, self.min_sites, call, secrecy
            own = Notice(Position(0), Status.WAITING, values=entries.view(np.uint8))
            result = self.reducer.reduce(own, _join_entries)
            if isinstance(result, dict):
                return self._end_wait(result)
            roll = Roll(result, masks)
            self._known = np.where(roll.entries["min_sites"], roll.entries["min_sites"], self._known)
            if not self._is_worth_waiting(roll):
                return self._end_wait(roll)
            self._note_wait(roll, clock())
            if not self._pause():
                return self._end_wait({})

    def _is_worth_waiting(self, roll: Roll) -> bool:
        """Say whether the call needs more devices, and enough of them may still come."""
        if roll.has_quorum or min(roll.callers) in (Call.AVERAGE, Call.LEAVE):
            return False
        ended = {*self.peers.left, *self.control.finished}.intersection(roll.missing)
        return self.experiment.devices - len(ended) >= roll.num_required

    def _note_wait(self, roll: Roll, waited_s: float) -> None:
        """Say for whom this device waits; raises RunError once the time is up."""
        limit_s = self.experiment.runtime.outage_wall_s
        missing = name_devices(roll.missing)
        if waited_s >= limit_s:
            raise RunError(
                f"aggregation.secure: a sum needs {roll.num_required} devices, and has lacked {missing} for "
                f"{limit_s:g} s (runtime.outage_wall_s); start all devices, and resume the run"
            )
        # A device that has restarted may first get the results of the attempts that have waited for it.
        if missing != self._awaited and self.peers.device in roll.keys:
            self._awaited = missing
            own_status().update(detail=f"a secure sum waits for {missing}")
            say(
                f"device {self.peers.device} waits up to {limit_s:g} s for {missing}, since a secure sum "
                f"needs {roll.num_required} devices (runtime.outage_wall_s)"
            )

    def _end_wait(self, result: Roll | dict[int, Notice]) -> Roll | dict[int, Notice]:
        if self._awaited:
            own_status().update(detail="")
        return result

    def _pause(self) -> bool:
        """Wait for the next attempt, or join a later one of a neighbour; False if one has left this call."""
        reducer = self.reducer
        position = reducer.position._replace(bucket=reducer.position.bucket + 1)
        reducer.move_to(position)
        self.control.say_cut_off()
        reducer.announce()
        clock = RunningClock(monotonic)
        while True:
            self.peers.receive(SLICE_WALL_S)
            self.membership.handle_news()
            self.donate()
            furthest = reducer.furthest_position
            if furthest > position:
                is_this_call = furthest._replace(bucket=position.bucket) == position
                if is_this_call:
                    reducer.move_to(furthest)
                return is_this_call
            if clock() >= self.experiment.runtime.heartbeat_wall_s:
                return True


def _join_entries(first: Notice, second: Notice) -> Notice:
    """Take the entry of each device from the side that has its key, and else the stricter one."""
    a = first.values.view(ENTRY)
    b = second.values.view(ENTRY)
    prefers_b = b["key"].any(axis=1) | (~a["key"].any(axis=1) & (b["min_sites"] > a["min_sites"]))
    return first._replace(values=np.where(prefers_b, b, a).view(np.uint8))
