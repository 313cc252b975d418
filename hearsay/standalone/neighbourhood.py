"""A device's view of a run without a coordinator: a state machine without sockets and without a clock.

It takes in the presences of the neighbours, and decides what a coordinator would:

- Start. The set of ready devices spreads from neighbour to neighbour, and a device begins once it is large
  enough. A device that finds the run under way joins it, with the parameters of a neighbour, its donor.
- Death and return. Each device judges its own neighbours. Address and key for frames are taken only from the
  device itself, over a link that its admitted key has opened.
- Corrections. Each fault raises the epoch, and the highest one spreads.

Invariants (docs/developers/architecture.md has the states):

- The phase only advances, `beginning` is set once, and the epoch never falls.
- At most one process of a neighbour counts as living; a newer one replaces it.
- An admitted neighbour is living. After the beginning, each change of the admitted ones is in `news`.
- Losing an admitted neighbour raises the epoch, unless it or this device is done.
- After `advance`, the donor is a running neighbour whose link works in both directions, or None.
- A presence is the whole state of its sender, so the next one makes up for one that was lost.
"""
# See docs/decisions/sites.md#runs-without-a-coordinator

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

import networkx as nx

from hearsay.standalone.differences import find_difference
from protocol.errors import BadInput, HearsayError
from protocol.experiment.experiment import Experiment
from protocol.wire.messages.base import Working
from protocol.wire.messages.from_coordinator import (
    DeviceDied,
    DeviceReturned,
    Neighbour,
    News,
    ResetCorrections,
)
from protocol.wire.presence import Introduction, Presence, SitePhase, Starter, Versioned
from protocol.wording import name_devices

MIN_SILENCE_WALL_S = 10.0
"""Least silence after which a neighbour counts as dead; a call that keeps Python's lock delays heartbeats."""
DIFFERENCE_WALL_S = 3.0
"""How long a device stays after it has found a difference, so that the other one finds it, too."""
WORKING_WALL_S = 3.0
"""How long the heartbeat of a slow device is passed on."""


class Beginning(NamedTuple):
    """How a device begins its rounds."""

    neighbours: tuple[Neighbour, ...]
    absent: frozenset[int]
    """Neighbours that do not take part at present; they have no address."""
    starters: Mapping[int, Starter]
    joins: bool
    """Whether the others are amid the run."""
    rounds: int
    """Rounds that the run had done when its devices began together; they continue from checkpoints."""


@dataclass
class _Process:
    """A living process of a neighbour."""

    introduction: Introduction
    presence: Presence
    heard_s: float


@dataclass(kw_only=True)
class Neighbourhood:
    """The state of one process of a device; the caller passes the time as `now_s`."""

    experiment: Experiment
    device: int
    version: str
    own: Starter
    introduction: Introduction
    graph: "nx.Graph[int]"
    links: dict[int, Neighbour]
    """The neighbours as planned, with their relay tickets."""
    public_keys: dict[int, str | None] = field(default_factory=dict)
    """The key for frames of each living neighbour; it is here before that neighbour can dial."""
    needs_company: bool = False
    """Whether the device must not begin alone, even if `runtime.start_devices` allows it."""
    phase: SitePhase = "waiting"
    epoch: int = 0
    beginning: Beginning | None = None
    failure: HearsayError | None = None
    """Why this device cannot go on."""
    news: list[News] = field(default_factory=list)
    notices: list[str] = field(default_factory=list)
    """Lines for the user, until they are shown."""
    num_changes: int = 0
    """Grows whenever the neighbours should get a new presence."""
    _living: dict[int, _Process] = field(default_factory=dict)
    _admitted: dict[int, Neighbour] = field(default_factory=dict)
    """Neighbours with which the device exchanges frames."""
    _began_with: set[int] = field(default_factory=set)
    _starters: dict[int, Starter] = field(default_factory=dict)
    _done: set[int] = field(default_factory=set)
    _revoked: set[int] = field(default_factory=set)
    _differences: dict[int, tuple[str, float, bool]] = field(default_factory=dict)
    """For each neighbour that differs: how, since when, and whether it has begun its rounds."""
    _donor: int | None = None
    _may_lack_model: bool = False
    """Whether this script has begun, and may still wait for the first model."""
    _working: dict[int, tuple[int, int, float]] = field(default_factory=dict)
    """The newest heartbeat of each slow device, and when it arrived."""

    def __post_init__(self) -> None:
        """Find the devices of which this one can learn; a graph may fall into parts, or have no edges."""
        self._reachable: set[int] = nx.node_connected_component(self.graph, self.device)

    def presence_for(self, device: int, now_s: float) -> Presence:
        """Return the message for a neighbour."""
        known = self._living.get(device)
        return Presence(
            version=self.version,
            process=self.own.process,
            phase=self.phase,
            seen=known.presence.process if known else 0,
            introduction=None if known and self._has_seen_me(known) else self.introduction,
            starters=self._starters if known and known.presence.phase == "waiting" else {},
            awaits_first_round=device in self._began_with,
            needs_parameters=device == self._donor,
            epoch=self.epoch,
            working={d: (ns, at) for d, (ns, at, s) in self._working.items() if now_s < s + WORKING_WALL_S},
        )

    def _has_seen_me(self, neighbour: _Process) -> bool:
        return neighbour.presence.seen == self.own.process

    def receive(self, device: int, presence: Presence | Versioned, now_s: float) -> None:
        """Handle a message of a neighbour; only the version of another release is known."""
        if device in self._revoked:
            return
        if not isinstance(presence, Presence):
            line = f"device {device} has hearsay {presence.version} (here {self.version})"
            self._differ(device, f"{line}; install the same release on all hosts", now_s, has_begun=False)
            return
        known = self._living.get(device)
        if known and presence.process < known.presence.process:  # it has been replaced
            return
        if known is None or presence.process > known.presence.process:
            if presence.introduction is None:  # it sends that again once it sees that it is unknown here
                return
            if line := find_difference(self.introduction, presence.introduction, device):
                self._differ(device, line, now_s, has_begun=presence.phase != "waiting")
                return
            self.lose(device, "was started again")  # only now: a copy that differs replaces nothing
            self._differences.pop(device, None)
            known = self._living[device] = _Process(presence.introduction, presence, now_s)
            self.public_keys[device] = presence.introduction.ready.public_key
            self.num_changes += 1
        before, known.presence, known.heard_s = known.presence, presence, now_s
        (self._done.add if presence.phase == "done" else self._done.discard)(device)
        if presence.epoch > self.epoch:
            self._enter_epoch(presence.epoch)
        for origin, (clock_ns, round_) in presence.working.items():
            if self.note_work(origin, clock_ns, round_, now_s) and self.beginning:
                self.news.append(Working(round=round_))
        if self.phase == "waiting":
            self._add_starters(presence.starters)
        elif self.phase != "done" and self._has_seen_me(known):
            self._follow(device, known, before)

    def _differ(self, device: int, line: str, now_s: float, *, has_begun: bool) -> None:
        before, since_s, _ = self._differences.get(device, ("", now_s, False))
        self._differences[device] = line, since_s, has_begun
        if line != before and (self.beginning or (self._living and not has_begun)):
            self.notices.append(line)  # else it is about to be this device's error

    def _add_starters(self, starters: Mapping[int, Starter]) -> None:
        for device, starter in starters.items():
            known = self._starters.get(device)
            is_new = known is None or (starter.process, starter.revision) > (known.process, known.revision)
            if device == self.device:
                if is_new and starter.process == self.own.process:
                    self._starters[device] = starter.revised() if starter.is_lost else starter
                    self.num_changes += 1
            elif is_new and device < self.experiment.devices:
                self._starters[device] = starter
                self.num_changes += 1

    def _follow(self, device: int, known: _Process, before: Presence) -> None:
        """Admit a neighbour that takes part, and note that it needs parameters."""
        presence = known.presence
        if presence.phase == "joining" and device in self._began_with:  # it has missed the common start
            self._expel(device)
        is_new = device not in self._admitted and presence.phase in ("joining", "running")
        needs = presence.needs_parameters and (is_new or not before.needs_parameters)
        if is_new:
            self._admitted[device] = self._describe(device)
            self.notices.append(
                f"device {device} {'has joined' if self.phase == 'running' else 'is connected'}"
            )
            if presence.phase == self.phase == "running":  # one that joins does so once it is in step
                self.reset_corrections()
        if is_new or (needs and device in self._admitted):
            self.news.append(DeviceReturned(neighbour=self._admitted[device], needs_parameters=needs))

    def _describe(self, device: int) -> Neighbour:
        introduction = self._living[device].introduction
        ready = introduction.ready
        found = {"address": ready.address, "public_key": ready.public_key}
        return self.links[device].model_copy(update=found | {"incarnation": introduction.incarnation})

    def _expel(self, device: int) -> None:
        self._began_with.discard(device)
        self.news.append(DeviceDied(device=device, incarnation=self._admitted.pop(device).incarnation))

    def lose(self, device: int, reason: str) -> None:
        """Give up the process of a neighbour; it is taken back if it turns out to live."""
        if self.beginning:
            self._differences.pop(device, None)
        if (known := self._living.pop(device, None)) is None:
            return
        del self.public_keys[device]
        starter = self._starters.get(device)
        if self.phase == "waiting" and starter and not starter.is_lost:
            self._starters[device] = (
                starter.revised() if starter.process == known.presence.process else starter
            )
        self.num_changes += 1
        if device in self._admitted:
            self._expel(device)
            if "done" not in (known.presence.phase, self.phase):
                self.notices.append(f"device {device} {reason}")
                self.reset_corrections()

    def revoke(self, devices: Iterable[int]) -> None:
        """Give up devices for good."""
        for device in set(devices) - self._revoked - {self.device}:
            self._revoked.add(device)
            left = self.graph.subgraph(self._reachable - {device})
            self._reachable = nx.node_connected_component(left, self.device)
            self._differences.pop(device, None)
            self.lose(device, "was revoked")

    def reset_corrections(self) -> None:
        """Raise the epoch: the biases of corrections may no longer sum to zero."""
        self._enter_epoch(self.epoch + 1)

    def _enter_epoch(self, epoch: int) -> None:
        self.epoch = min(epoch, 2**31 - 1)
        self.num_changes += 1
        if self.experiment.correction != "none" or self.experiment.aggregation.method != "mixing":
            self.news.append(ResetCorrections(correction_epoch=self.epoch))

    def note_work(self, origin: int, clock_ns: int, round_: int, now_s: float) -> bool:
        """Pass on the heartbeat of a slow device; return whether it is new."""
        if origin >= self.experiment.devices or clock_ns <= self._working.get(origin, (0,))[0]:
            return False
        self._working[origin] = clock_ns, round_, now_s
        self.num_changes += 1
        return True

    def is_covered(self, round_: int, now_s: float) -> bool:
        """Say whether another device's recent heartbeat makes this one's unnecessary, on metered links."""
        since_s = now_s - self.experiment.runtime.keepalive_wall_s
        return any(
            d != self.device and at <= round_ and s > since_s for d, (_, at, s) in self._working.items()
        )

    def enter(self, phase: SitePhase) -> None:
        """Note that this device has reported a round, or is done."""
        self.phase, self._donor, self._may_lack_model = phase, None, False
        self.num_changes += 1

    def advance(self, now_s: float) -> None:
        """Take the decisions that are due."""
        timeout_s = max(MIN_SILENCE_WALL_S, 2 * self.experiment.runtime.liveness_wall_s)
        for device in [d for d, one in self._living.items() if now_s > one.heard_s + timeout_s]:
            self.lose(device, f"was silent for {timeout_s:g} s")
        if self._living and all(one.presence.seen > self.own.process for one in self._living.values()):
            self.failure = BadInput(f"a newer process runs as device {self.device}, and replaces this one")
        if self.phase == "waiting" and not self.failure:
            self._begin_if_possible(now_s)
        if self.phase == "waiting":
            for line, since_s, has_begun in self._differences.values():
                if now_s > since_s + DIFFERENCE_WALL_S and (has_begun or not self._living):
                    self.failure = BadInput(line)
        if self._donor not in (donors := self._possible_donors()):
            self.num_changes += bool(donors)
            self._donor = min(donors, default=None)

    def _possible_donors(self) -> list[int]:
        """Return the neighbours that this device may ask for their model; none if it needs no model."""
        running = self._in_phase("running")
        if self._may_lack_model:  # a neighbour that has begun without this device does not send it unasked
            return [d for d in running if not self._living[d].presence.awaits_first_round]
        return running if self.phase == "joining" else []

    def _in_phase(self, *phases: SitePhase) -> list[int]:
        """Return the neighbours in these phases whose link works in both directions."""
        return [
            d for d, one in self._living.items() if one.presence.phase in phases and self._has_seen_me(one)
        ]

    def _begin_if_possible(self, now_s: float) -> None:
        # Frames of the first round are lost on a link that comes up later, and the run would not repeat.
        is_linked = self.experiment.has_late_devices or not self._unlinked
        if is_linked and self.device not in self._starters:
            self._starters[self.device] = self.own
            self.num_changes += 1
        running = self._in_phase("running")
        has_all_rounds = self.own.saved_rounds == self.experiment.rounds
        if has_all_rounds and not self.experiment.has_final_rounds:  # it only has to store its model
            self._begin({self.device: self.own}, joins=False)
            self.enter("done")
        elif inviting := [d for d in running if self._living[d].presence.awaits_first_round]:
            self._begin(self._living[inviting[0]].presence.starters, joins=False)
        elif informed := [d for d in running if self._living[d].presence.starters]:
            self._begin(self._living[informed[0]].presence.starters, joins=True)
        elif self._done and not running:
            # This error stops a site's restarts, so neighbours that still run get time to connect.
            if self.links.keys() <= self.finished or now_s > MIN_SILENCE_WALL_S:
                self.failure = BadInput(
                    f"no run is left to join: it has ended at {name_devices(sorted(self._done))}"
                )
        elif not (running or self._in_phase("joining") or self._num_lacking) and is_linked:
            newest = max(one.saved_rounds for one in self._ready.values())
            if self.own.saved_rounds == newest:  # else it joins those with the newest checkpoint
                self._begin(self._ready, joins=False)

    @property
    def _unlinked(self) -> set[int]:
        return set(self.links) - self._revoked - {*self._in_phase("waiting", "joining", "running")}

    @property
    def _ready(self) -> dict[int, Starter]:
        return {d: one for d, one in self._starters.items() if not (one.is_lost or d in self._revoked)}

    @property
    def _num_lacking(self) -> int:
        needed = max(min(self.experiment.start_devices, len(self._reachable)), 2 * self.needs_company)
        return max(0, needed - len(self._ready))

    def _begin(self, starters: Mapping[int, Starter], *, joins: bool) -> None:
        self._starters = {d: one for d, one in starters.items() if d < self.experiment.devices} or {
            self.device: self.own
        }
        rounds = max((one.saved_rounds for one in self._starters.values()), default=0)
        if joins:  # all else stays as the run has agreed on it
            agreed = self._starters.get(self.device) or self._starters[min(self._starters)]
            self._starters[self.device] = agreed.model_copy(update={"num_samples": self.own.num_samples})
        if not joins:
            self._began_with = {
                d
                for d in self._in_phase("waiting", "running")
                if d in self._starters and self._starters[d].saved_rounds == rounds
            }
        present = self._in_phase("joining", "running") if joins else self._began_with
        self._admitted = {device: self._describe(device) for device in present}
        absent = [link for device, link in self.links.items() if device not in present]
        self.news += [DeviceDied(device=link.device, incarnation=link.incarnation) for link in absent]
        neighbours = tuple(self._admitted.get(device, link) for device, link in self.links.items())
        self.beginning = Beginning(
            neighbours, frozenset(self.links.keys() - present), self._starters, joins, rounds
        )
        self.enter("joining" if joins else "running")
        self._may_lack_model = self.experiment.has_script and not joins

    @property
    def finished(self) -> set[int]:
        """The devices that are known to be done, or are revoked."""
        return self._done | self._revoked

    @property
    def has_company(self) -> bool:
        """Whether the process of any neighbour is connected."""
        return bool(self._living)

    @property
    def is_needed(self) -> bool:
        """Whether a neighbour may still wait for frames of this device."""
        return any(self._living[device].presence.phase != "done" for device in self._admitted)

    def describe_wait(self) -> str:
        """Say what the device waits for before its first round."""
        if self._differences:
            named = name_devices(sorted(self._differences))
            return f"{named}, which cannot take part with these settings and model"
        if not self.experiment.has_late_devices and self._unlinked:
            return f"a connection to {name_devices(sorted(self._unlinked))}"
        if not self._num_lacking:
            return "the model of a neighbour that has done more rounds"
        others = self._reachable - self._ready.keys()
        some = f"{self._num_lacking} of " if self._num_lacking < len(others) else ""
        return f"{some}{name_devices(sorted(others))} to be ready" if others else "a neighbour"
