"""Finds the round from which an interrupted run can continue: the newest one that all devices have saved."""
# See docs/decisions/failures.md#checkpoints

from array import array
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import batched, chain
from math import inf
from pathlib import Path
from typing import NamedTuple

from coordinator.results.history.attendance import Attendance
from coordinator.results.history.energy_totals import joules_of
from coordinator.results.log.events import (
    Consensus,
    DataChanged,
    Died,
    Event,
    Joined,
    Left,
    MeanEvaluated,
    Resumed,
    Returned,
    Scheduled,
    Started,
    Thinned,
    Transferred,
)
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import clusters_of
from protocol.host.notes import note
from protocol.host.storage.checksums import intact_checkpoints
from protocol.host.storage.run_files import checkpoint_file, find_checkpoints
from protocol.stored.formats.settings import RELEASE
from protocol.stored.personalised import checkpoint_attributes
from protocol.wire.messages.from_coordinator import Resume
from protocol.wire.messages.from_device import Report

MAX_UNREPORTED = 100
"""Rounds before its death that a device may not have reported: reports wait for up to 0.1 s."""


@dataclass(frozen=True)
class ResumePoint:
    """A run after so many rounds; 0: nothing can be used, and the run begins anew."""

    rounds: int
    devices: Mapping[int, Resume] = field(default_factory=dict)
    """Where each device continues."""
    returned: tuple[int, ...] = ()
    """Devices that had been lost, and take part again."""
    spent_j: Mapping[int, float] = field(default_factory=dict)
    """Energy that each device has used [J]."""
    scheduled: Scheduled | None = None
    """The newest schedule."""
    wall_s: float = 0.0
    """Host seconds that the rounds took."""
    is_open: bool = False
    """Whether the devices choose the round, as scripts do by the models that they have stored."""
    logged: tuple[int, float] = (0, 0.0)
    """For scripts: the rounds that the log has, and their simulated time."""

    @property
    def continues(self) -> bool:
        """Whether the log goes on, instead of beginning anew."""
        return self.rounds > 0 or self.is_open

    def resumed(
        self, *, pids: tuple[int, ...], absent: tuple[int, ...] = (), processors: tuple[str, ...] = ()
    ) -> Resumed:
        """Return the event that records a resume from here."""
        return Resumed(
            round=self.rounds,
            release=str(RELEASE),
            pids=pids,
            returned=tuple(device for device in self.returned if device not in absent),
            absent=absent,
            processors=processors,
            faults_from=tuple(start.faults_from for _, start in sorted(self.devices.items())),
            resets_corrections=any(start.anew for start in self.devices.values()),
        )

    def includes(self, event: Event) -> bool:
        """Say whether an event of the log remains: it belongs to a round that is not done again."""
        if self.is_open:
            return event.kind not in ("ended", "finished", "left")
        match event:
            case Report() | Consensus() | MeanEvaluated() | Scheduled():
                return event.round < self.rounds
            case Died() | Returned() | Joined() | DataChanged() | Resumed() | Thinned() | Transferred():
                return self.rounds > 0
            case Left():  # a device that had left says so again
                return False
            case _:
                return self.rounds > 0 and event.kind in ("started", "coordinator_lost")


def is_of_round_from(event: Event, round_: int) -> bool:
    """Say whether an event describes a round, and that is this one or a later one."""
    return isinstance(event, Report | Consensus | MeanEvaluated) and event.round >= round_


def is_repeated(event: Event, first_rounds: Mapping[int, int]) -> bool:
    """Say whether an event describes a round that is reported again; first_rounds: of some devices."""
    if isinstance(event, Report) and event.device in first_rounds:
        return event.round >= first_rounds[event.device]
    return is_of_round_from(event, max(first_rounds.values()))


@dataclass
class _Trouble:
    """A death, or a frame that the host did not deliver: biases may no longer sum to zero after it."""

    slowest: int
    """Fewest rounds that a living device had reported; checkpoints up to these were written before."""
    death: int | None = None
    """Rounds that the device had reported, if one died."""
    resumed_at: float = inf
    """Rounds after which the run has continued since a death; later checkpoints are free of it."""

    def may_be_in(self, rounds: int, experiment: Experiment) -> bool:
        """Say whether some device may have met the trouble before its checkpoint of so many rounds."""
        if rounds <= self.slowest:
            return False
        if self.death is None:  # also after a resume: each takeover resets corrections for it
            return True
        # A death resets corrections, on distant devices up to so many rounds before those next to it.
        # Devices that seldom meet may be any number of rounds apart.
        is_near = experiment.links_change or self.death < rounds + experiment.devices
        return is_near and rounds <= self.resumed_at and not experiment.transport.in_step


@dataclass
class _Logged:
    """What the log of an interrupted run says about its devices."""

    reported: list[int]
    """Rounds that each device has reported."""
    faults_from: list[int]
    """First round of each device whose planned faults had not happened at an earlier interruption."""
    died: set[int] = field(default_factory=set)
    """Devices that have died or were absent at some time, and so may lack checkpoints."""
    attendance: Attendance = field(default_factory=Attendance)
    troubles: list[_Trouble] = field(default_factory=list)
    was_out_of_step: bool = False
    """Whether frames were missing on the host; only the first time is a trouble."""
    resumed_at: int = 0
    """Rounds after which the run has continued last."""
    inexact: set[int] = field(default_factory=set)
    """Checkpoints that an earlier resume found troubled; it has removed the reports that showed this."""
    checkpointed: set[int] = field(default_factory=set)
    """Numbers of rounds after which some device wrote a checkpoint; it may be removed by now."""
    measured: set[int] = field(default_factory=set)
    """Numbers of rounds that all living devices have reported."""
    costs: "array[float]" = field(default_factory=lambda: array("d"))
    """Round, device, energy, host time and simulated clock of each report; round 0 for thinned ones."""
    schedules: list[Scheduled] = field(default_factory=list)

    @property
    def living(self) -> list[int]:
        """Rounds that each living device has reported."""
        gone = self.attendance.gone
        return [rounds for device, rounds in enumerate(self.reported) if device not in gone]

    def add(self, event: Event) -> None:
        """Add an event."""
        if isinstance(event, Started | Resumed):
            self.died.update(event.absent)
        match event:
            case Joined():  # corrections are reset, as after a death
                rounds = min(self.living, default=0)
                self.troubles.append(_Trouble(rounds, death=rounds))
            case Died(is_undone=False):
                self.troubles.append(_Trouble(min([event.rounds, *self.living]), death=event.rounds))
                self.died.add(event.device)
            case Resumed():
                self.faults_from = list(event.faults_from)
                self.resumed_at = event.round
                if event.resets_corrections:
                    self.inexact.add(event.round)
                for trouble in self.troubles:
                    trouble.resumed_at = min(trouble.resumed_at, event.round)
            case Report():
                if event.is_out_of_step and not self.was_out_of_step:
                    self.troubles.append(_Trouble(min([event.round, *self.living])))
                    self.was_out_of_step = True
                if event.stages_wall_s.checkpoint:
                    self.checkpointed.add(event.round + 1)
                self.reported[event.device] = event.round + 1
                self.costs.extend(
                    (event.round, event.device, joules_of(event), event.wall_s, event.cost.air_s)
                )
            case Scheduled():
                self.schedules.append(event)
            case Thinned():  # its sums cannot be divided
                self.reported[event.device] = event.totals.last_round + 1
                self.costs.extend((0, event.device, joules_of(event.totals), event.totals.wall_s, 0))
                self.measured = {rounds for rounds in self.measured if rounds > event.totals.last_round}
            case Consensus():
                self.measured.add(event.round + 1)
        self.attendance.add(event)  # last: a trouble depends on who was living before it


class _Cut(NamedTuple):
    """The checkpoints of all devices after so many rounds."""

    rounds: int
    absent: set[int]
    """Devices that have died and lack theirs; they take the parameters of the donor."""
    donor: int
    gone: dict[int, int]
    """Device -> after how many rounds it had left."""
    is_exact: bool
    """Whether no device is absent, and no trouble may be in any checkpoint."""


def _usable_cuts(
    saved: Mapping[int, Sequence[int]], logged: _Logged, experiment: Experiment, damaged: Collection[int] = ()
) -> Iterator[_Cut]:
    """Yield the cuts from which a run can continue, the newest first.

    saved: rounds of each device. damaged: servers that may lack their checkpoint, if a client has its own.
    """
    devices = range(experiment.devices)
    servers = range(experiment.aggregation.num_servers)
    left = {event.device: event.rounds for event in logged.attendance.left}

    def has(device: int, rounds: int) -> bool:
        own, gone = saved.get(device, []), left.get(device, rounds + 1)
        if gone <= rounds:
            return gone in own
        is_logged = (
            logged.reported[device] >= rounds or device in logged.died
        )  # a death costs the last reports
        return rounds in own and is_logged

    for rounds in sorted(logged.measured.intersection(chain(*saved.values())), reverse=True):
        absent = {device for device in devices if not has(device, rounds)}
        gone = {device: after for device, after in left.items() if after <= rounds}
        donor = next((device for device in devices if device not in absent | gone.keys()), None)
        has_global_model = all(
            server in damaged and _clients(experiment, server) - absent - gone.keys()
            for server in absent.intersection(servers)
        )
        if absent <= logged.died and donor is not None and has_global_model:
            is_troubled = any(trouble.may_be_in(rounds, experiment) for trouble in logged.troubles)
            yield _Cut(
                rounds, absent, donor, gone, is_exact=not (absent or is_troubled or rounds in logged.inexact)
            )


def _clients(experiment: Experiment, server: int) -> set[int]:
    return set(clusters_of(experiment)[server]) - {server}


def _newest_client(events: Iterable[Event], cut: _Cut, experiment: Experiment, server: int) -> int:
    """Return the client whose checkpoint has the newest copy of a server's model."""
    clients = _clients(experiment, server) - cut.absent - cut.gone.keys()
    received = dict.fromkeys(sorted(clients), -1)
    for event in events:
        if isinstance(event, Report) and event.device in clients and event.round < cut.rounds:
            senders = event.links if event.sources is None else [sender for _, sender, _ in event.sources]
            if server in senders:
                received[event.device] = event.round
    return max(received, key=received.__getitem__)


def _choose(cuts: Sequence[_Cut], logged: _Logged, experiment: Experiment) -> _Cut:
    """Return the newest cut; or the one before, if only that is exact and no device went on."""
    newest, before = cuts[0], cuts[min(1, len(cuts) - 1)]
    have_ended = not logged.living or experiment.transport.in_step
    is_next = not any(before.rounds < rounds < newest.rounds for rounds in logged.checkpointed)
    is_progress = before.rounds > logged.resumed_at  # without any, devices are not started again
    return (
        before
        if before.is_exact and not newest.is_exact and have_ended and is_next and is_progress
        else newest
    )


def find_resume_point(
    folder: Path,
    events: Iterable[Event],
    experiment: Experiment,
    on_event: Callable[[Event], None] = lambda _: None,
) -> ResumePoint:
    """Return the newest round that all devices have saved, and that the log has whole.

    A device that died may lack it, and then continues with the parameters of another one. A server may only
    if its checkpoint is damaged and no older round can be used. It then takes the global model from a client,
    which is the only case in which a run with a server resets its corrections.

    on_event: is called with each event, so that the caller need not read them again.
    """
    if experiment.has_script:
        return _point_of_scripts(events, on_event)
    saved, devices = find_checkpoints(folder), range(experiment.devices)
    logged = _Logged([0] * len(devices), [0] * len(devices))
    for event in events:
        logged.add(event)
        on_event(event)
    died = set(logged.died)
    intact = {device: intact_checkpoints(folder, device, own) for device, own in saved.items()}
    damaged = {device for device, own in intact.items() if own != saved[device]}
    if not any(_usable_cuts(intact, logged, experiment)):  # they take the parameters of another device
        logged.died.update(damaged)
    cuts = list(_usable_cuts(intact, logged, experiment))
    # Where checkpoints stay at the sites, the client itself must send the model, as only zmq lets it.
    if not cuts and (experiment.runtime.site_files != "local" or experiment.transport.kind == "zmq"):
        cuts = list(_usable_cuts(intact, logged, experiment, damaged))
    if cuts:
        saved = intact
    else:  # the run fails at the damaged file, rather than discard all its rounds
        logged.died = died
        cuts = list(_usable_cuts(saved, logged, experiment))
    if not cuts:
        return ResumePoint(0)
    cut = _choose(cuts, logged, experiment)
    rounds, absent, donor, gone, is_exact = cut
    donors = dict.fromkeys(absent, donor)
    lost_servers = absent.intersection(range(experiment.aggregation.num_servers))
    for server in sorted(lost_servers):
        donors[server] = _newest_client(events, cut, experiment, server)
        note(
            f"warning: the server on device {server} has no intact checkpoint of round {rounds}; it takes "
            f"the global model from device {donors[server]}, and corrections are reset"
        )

    spent_j, wall_s, air_s = defaultdict[int, float](float), defaultdict[int, float](float), 0.0
    for round_, sender, joules, took_s, clock_s in batched(logged.costs, 5, strict=True):
        if round_ < rounds:
            spent_j[int(sender)] += joules
            wall_s[int(sender)] += took_s
            air_s = max(air_s, clock_s)
    scheduled = next((event for event in reversed(logged.schedules) if event.round < rounds), None)
    starts, lost = {}, logged.attendance.missing
    for device in devices:
        newest = max((own for own in saved.get(device, []) if own <= rounds), default=0)
        starts[device] = Resume(
            rounds=gone.get(device, rounds),
            checkpoint=str(checkpoint_file("", device, newest)) if newest else "",
            parameters=str(checkpoint_file("", donors[device], rounds)) if device in absent else "",
            faults_from=max(
                logged.faults_from[device],
                after_faults(experiment, device, logged.reported[device], died=device in lost),
            ),
            air_s=air_s,
            spent_j=spent_j[device] if device in damaged else 0.0,
            anew=bool(lost_servers) or (not is_exact and experiment.aggregation.kind != "server"),
        )
    returned = tuple(sorted(lost | absent))
    return ResumePoint(rounds, starts, returned, spent_j, scheduled, max(wall_s.values()))


def require_whole_state(folder: Path, point: ResumePoint) -> None:
    """Raise BadInput if a checkpoint needed for resuming omits part of a custom component's state."""
    for start in point.devices.values():
        if (
            start.checkpoint
            and start.is_exact
            and (reason := checkpoint_attributes(folder / start.checkpoint))
        ):
            raise BadInput(reason)


def _point_of_scripts(events: Iterable[Event], on_event: Callable[[Event], None]) -> ResumePoint:
    attendance = Attendance()
    wall_s = defaultdict[int, float](float)
    logged = (0, 0.0)
    for event in events:
        attendance.add(event)
        on_event(event)
        if isinstance(event, Report):
            logged = max(logged, (event.round + 1, event.cost.air_s))
            wall_s[event.device] += event.wall_s
        elif isinstance(event, Thinned):
            wall_s[event.device] += event.totals.wall_s
    if not wall_s:
        return ResumePoint(0)
    returned = tuple(sorted(attendance.missing))
    return ResumePoint(0, returned=returned, wall_s=max(wall_s.values()), is_open=True, logged=logged)


def after_faults(experiment: Experiment, device: int, reported: int, *, died: bool) -> int:
    """Return the first round whose planned faults have not happened to a device yet.

    reported: rounds that it has reported. died: whether it has died since, perhaps as planned.
    """
    kill = find_planned_kill(experiment, device, reported) if died else None
    return reported if kill is None else experiment.fault[kill].round + 1


def find_planned_kill(experiment: Experiment, device: int, reported: int) -> int | None:
    """Return the index of the planned fault that explains a death after so many reported rounds, if any."""
    kills = {
        index: fault.round
        for index, fault in enumerate(experiment.fault)
        if fault.kind == "kill" and device in fault.devices and 0 <= fault.round - reported < MAX_UNREPORTED
    }
    return min(kills, key=kills.__getitem__, default=None)
