"""Follows the training of each device through the network, from the sources that devices report.

The set of devices that can have influenced a device is an integer with one bit for each. Training sets a
device's own bit, and mixing adds the sender's set as it was when it sent. Sets only grow, which also covers
what codecs, corrections and optimisers remember.
"""
# See docs/decisions/results.md#reach

from bisect import bisect_left
from collections import defaultdict, deque
from dataclasses import dataclass, field
from heapq import heappop, heappush
from math import inf
from typing import TypeAlias

from coordinator.results.log.events import Scheduled, Thinned
from protocol.wire.sources import TRAINING, Source

Time: TypeAlias = tuple[int, int]
"""A round, and a step in it."""


@dataclass(slots=True)
class _Device:
    times: list[Time] = field(default_factory=list)
    """When its set has grown."""
    sets: list[int] = field(default_factory=lambda: [0])
    """Its set before each of these times, and at present."""
    queue: deque[tuple[Time, int, Time]] = field(default_factory=deque)
    """Sources that are still to be added: when they were mixed, their sender, and when they were sent."""
    last_round: int = -1

    def forget_before(self, round_: int) -> None:
        """Drop the sets that only earlier rounds could ask for."""
        number = bisect_left(self.times, (round_, 0))
        del self.times[:number], self.sets[:number]


class Influence:
    """The sets of all devices, in memory that does not grow with the rounds."""

    def __init__(self, num_devices: int = 0, staleness_rounds: int = 0) -> None:
        self._devices = [_Device() for _ in range(num_devices)]
        self._staleness_rounds = staleness_rounds
        self._reported = defaultdict[int, dict[int, tuple[Source, ...]]](dict)
        """Round -> device -> its sources, until the round is closed."""
        self._members: dict[int, int] = {}
        """First round of a schedule -> the set of devices in its tree or ring."""
        self._everyone, self._num_incomplete = (1 << num_devices) - 1, num_devices
        self.is_known = True
        """False if some rounds were logged before format 5."""

    def of(self, device: int) -> int:
        """Return the set of a device after the closed rounds."""
        return self._devices[device].sets[-1]

    def add(self, device: int, round_: int, sources: tuple[Source, ...] | None) -> None:
        """Add a device's report of a round."""
        if sources is None:
            self.is_known = False
        elif self._num_incomplete:
            self._reported[round_][device] = sources

    def add_thinned(self, event: Thinned) -> None:
        """Add the rounds whose reports were removed from the log."""
        self.is_known &= bool(event.sources)
        for start, stop, sources in event.sources:
            for round_ in range(start, stop):
                self.add(event.device, round_, sources)

    def add_schedule(self, event: Scheduled) -> None:
        """Add a schedule, which tells what a device without a report may have passed on."""
        in_tree = (device for device, parent in enumerate(event.parents) if parent >= -1)
        members = sum(1 << device for device in event.order or in_tree)
        if members != self._members_in(event.round):
            self._members[event.round] = members

    def _members_in(self, round_: int) -> int:
        return next((one for first, one in reversed(self._members.items()) if first <= round_), 0)

    def close(self, last_round: float = inf) -> None:
        """Apply the rounds up to one of which no more reports are expected; by default all."""
        for round_ in sorted(one for one in self._reported if one <= last_round):
            self._enqueue(round_, self._reported.pop(round_))
            self._propagate(round_)
            oldest = min((one.queue[0][0][0] for one in self._devices if one.queue), default=round_ + 1)
            for one in self._devices:
                if one.times:
                    one.forget_before(oldest - self._staleness_rounds)
        if last_round == inf:
            self._propagate(inf)

    def _enqueue(self, round_: int, reported: dict[int, tuple[Source, ...]]) -> None:
        devices, presumed = self._devices, defaultdict[int, set[Source]](set)
        for device in reported:
            devices[device].last_round = round_
        for device, sources in reported.items():
            for step, sender, age in sources:
                if sender >= len(devices):
                    continue
                devices[device].queue.append(((round_, step), sender, (round_ - age, step)))
                if sender not in reported and devices[sender].last_round < round_ - age:
                    # Its report is missing, as after a kill. It may have trained, and mixed these values too.
                    presumed[sender] |= {(TRAINING, sender, age), (step, device, 0)}
        for device, guessed in presumed.items():
            self._grow(devices[device], (round_, TRAINING), self._members_in(round_))
            devices[device].queue += [
                ((round_ - max(age, 0), step), sender, (round_, step))
                for step, sender, age in sorted(guessed)
            ]

    def _propagate(self, closed_round: float) -> None:
        """Add each queued source as soon as its sender's set is known for the time of sending."""
        devices = self._devices
        ready = deque(device for device, one in enumerate(devices) if one.queue)
        waiting = defaultdict[int, list[tuple[Time, int]]](list)
        awaits_reports = False
        while ready:
            device = ready.popleft()
            queue = devices[device].queue
            while queue:
                _, sender, sent = queue[0]
                if sent[0] > closed_round:
                    awaits_reports = True
                    break
                if sender != device and (theirs := devices[sender].queue) and theirs[0][0] < sent:
                    heappush(waiting[sender], (sent, device))
                    break
                self._add_next(device)
            receivers = waiting.get(device)
            while receivers and not (queue and queue[0][0] < receivers[0][0]):
                ready.append(heappop(receivers)[1])
            if not (ready or awaits_reports) and (stuck := next(filter(None, waiting.values()), None)):
                # A restarted site repeats rounds, so asynchronous sources can depend on each other.
                ready.append(heappop(stuck)[1])
                self._add_next(ready[0])

    def _add_next(self, device: int) -> None:
        own = self._devices[device]
        time, sender, sent = own.queue.popleft()
        other = self._devices[sender]
        added = 1 << device if sender == device else other.sets[bisect_left(other.times, sent)]
        self._grow(own, time, added)

    def _grow(self, own: _Device, time: Time, added: int) -> None:
        grown = own.sets[-1] | added
        if grown == own.sets[-1]:
            return
        self._num_incomplete -= grown == self._everyone
        if own.times and time <= own.times[-1]:
            own.sets[-1] = grown
        else:
            own.times.append(time)
            own.sets.append(grown)
