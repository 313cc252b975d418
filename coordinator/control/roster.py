"""The roster: a state machine of the devices of a run, without sockets and without a clock.

It takes in messages of devices and returns the messages to send. A run gathers until enough devices are
ready, continues with the devices that are left, and is over when each device is done or lost. `Reception`,
`Gathering` and `Readmission` decide which new processes take part, and when.

Invariants (docs/developers/architecture.md has the states):

- The phase only advances. From the start on, each device has one `Member`; an absent one counts as lost.
- A member stands for one process. A new one gets a higher incarnation, and the old one is no longer heard.
  While a site may be alive, its new process is only a candidate, so that refusing it costs the run nothing.
- Each loss is announced to all active neighbours, or ends the run if no device can continue without it.
  In a repeatable run none can, since the results would change.
- Corrections are reset after each loss, and again once all devices are in step after a return or an outage.
- A device that waits for parameters has an active donor; if none is left, it is lost again.
- A finished device gets Bye only when none is active, since a neighbour may still need its frames.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from enum import Enum

from coordinator.control.checkpoints import CheckpointSchedule
from coordinator.control.correction_balance import CorrectionBalance
from coordinator.control.member import Member, OutgoingMessage, State
from coordinator.control.members import Members
from coordinator.control.membership.device_numbers import DeviceNumbers
from coordinator.control.membership.handover import Handover
from coordinator.control.membership.hang_detector import HangDetector
from coordinator.control.membership.late_joins import add_absent, with_estimates
from coordinator.control.membership.liveness import Liveness
from coordinator.control.membership.readmission import Readmission
from coordinator.control.membership.reception import ENDED, REPLACED, Reception
from coordinator.control.membership.returns import Returns, can_return
from coordinator.control.membership.slow_work import SlowWork
from coordinator.control.membership.takeover import restore_members_
from coordinator.control.scheduler import AllReduceScheduler, on_networks
from coordinator.control.start.data_agreement import DataAgreement, NewData
from coordinator.control.start.gathering import Gathering
from coordinator.control.start.route_report import RouteReport
from coordinator.control.start.script_runs import EndedLoops
from coordinator.control.start.start_messages import StartMessages
from coordinator.network.network import Network
from coordinator.results.folder.resume_point import ResumePoint
from coordinator.results.history.energy_totals import joules_of
from coordinator.results.history.history import History
from coordinator.results.log.events import Scheduled
from protocol.data.stored import StoredData
from protocol.errors import BadInput, DevicesLost, HearsayError, RunError
from protocol.experiment.cycles import with_flops
from protocol.experiment.evaluation import evaluates_mean
from protocol.experiment.experiment import Experiment
from protocol.experiment.sized import sizes_of, with_sizes
from protocol.host.loss import Loss, left_after
from protocol.host.network.relay_tickets import RelayAccess
from protocol.host.storage.run_files import folder_id
from protocol.radio.packet_errors import PacketErrorTable
from protocol.wire.messages.base import Working
from protocol.wire.messages.from_coordinator import (
    Bye,
    CheckpointEvery,
    DeviceDied,
    GpuAssignment,
    NeighboursFinished,
    Refuse,
    ResetCorrections,
    Start,
    Stop,
    Welcome,
)
from protocol.wire.messages.from_device import (
    DataRead,
    Done,
    Failed,
    FromDevice,
    Gains,
    HeaderRead,
    Hello,
    Ready,
    Rejoin,
    Report,
    Routes,
    Scored,
    Waiting,
)
from protocol.wire.messages.mean_model import MeanMetrics, ModelPiece

TOO_LATE = Loss("rejoined, but no neighbour was left from which to copy the model")
CLOSED = Loss("its connection was closed", "disconnected")


class RunPhase(Enum):
    """Phase of a run."""

    GATHERING = "gathering"
    RUNNING = "running"
    OVER = "over"


@dataclass
class Roster:
    """Membership of one run; the caller passes the time as `now_s`."""

    experiment: Experiment
    run_id: str
    run_dir: str
    network: Network
    packet_errors: tuple[PacketErrorTable, ...] = ()
    gpus: tuple[GpuAssignment, ...] = ()
    """GPU of each device, as in `GpuAssignment`; empty if all devices compute on the CPU."""
    resumes_at: ResumePoint = ResumePoint(0)  # noqa: RUF009  # it is frozen
    """Where an interrupted run continues."""
    data_before: StoredData | None = None
    """The data of its earlier rounds."""
    phase: RunPhase = RunPhase.GATHERING
    stopped: bool = False
    failure: str = ""
    """Why the run failed; empty if it did not."""
    bad_inputs: set[str] = field(default_factory=set)
    """The reasons for which sites were lost that only their users can correct."""
    fails_with: type[HearsayError] = DevicesLost
    """RunError if it failed because of the user's code, BadInput for other input; it would fail again."""
    notices: list[str] = field(default_factory=list)
    """Lines for the user, until they are shown: routes, or why a device could not return."""
    members: Members = field(default_factory=Members)
    """Devices that have joined, in order of device number."""
    started_s: float = 0.0
    """When the rounds began."""
    changed: list[Member] = field(default_factory=list)
    """Devices that were lost or have returned, until the event log has it."""
    in_containers: bool = False
    """Whether the devices are containers on this host."""
    is_repeatable: bool = False
    """Whether the run is a simulation that has to give the same bits whatever happens to its processes."""
    statistics_apart: bool = True
    """False for a run whose rounds so far have treated running statistics like parameters."""
    num_parameters: int = 0
    """Size of the devices' models, known from the start."""
    relay: RelayAccess | None = None
    written_paths: dict[str, str] = field(default_factory=dict)
    """For invited sites: the paths of the experiment as its user wrote them."""
    _balance: CorrectionBalance = field(default_factory=CorrectionBalance)
    _ended_loops: EndedLoops = field(default_factory=EndedLoops)

    def __post_init__(self) -> None:
        """Create the parts that share the members."""
        experiment, network = self.experiment, self.network
        self._checkpoints = CheckpointSchedule.of(experiment)
        self.first_round = self.resumes_at.rounds
        """The round with which the devices begin."""
        self.first_reports: dict[int, int] = {}
        """The first round that each device will report, unless a script loads a checkpoint of its own."""
        self._scheduler = AllReduceScheduler(
            experiment, network, self.packet_errors, self.resumes_at.scheduled
        )
        self._starts = StartMessages(
            experiment,
            network,
            self.packet_errors,
            self.members,
            self._scheduler.cost_estimates,
            relay=self.relay,
            logged=self.resumes_at.logged,
        )
        self._routes = RouteReport(
            experiment.devices, self.relay.url if self.relay else "", self.in_containers
        )
        self._returns = Returns(self.run_dir, self._starts)
        self._data = DataAgreement(experiment, self.data_before)
        self._numbers = DeviceNumbers(experiment, self.run_id, self.members, self.resumes_at)
        self._liveness = Liveness(experiment, self.members)
        self._slow = SlowWork(experiment.runtime.heartbeat_wall_s / 2)
        self._reception = reception = Reception(self, self._numbers, self._data)
        self._gathering = Gathering(self, reception, self._data, network, self.resumes_at, self._start)
        self._readmission = Readmission(self, reception, self._data, self._returns, self._take_back)

    @property
    def advanced_s(self) -> float:
        """When a device last said that its long work advances."""
        return self._slow.heard_s

    @property
    def goes_back(self) -> bool:
        """Whether the unplanned loss of a device would now restart all devices from their checkpoints."""
        # Finished devices are still needed to evaluate the averaged model.
        are_needed = evaluates_mean(self.experiment) if self.phase is RunPhase.OVER else True
        has_begun = self.phase is not RunPhase.GATHERING
        return self.is_repeatable and has_begun and are_needed and not (self.stopped or self.failure)

    @property
    def data(self) -> StoredData | None:
        """Schema and fingerprints, once devices have agreed on them."""
        return self._data.agreed

    @property
    def new_data(self) -> dict[int, NewData]:
        """Data with which devices have joined or returned, until the event log has them."""
        return self._data.admitted

    @property
    def scheduled(self) -> list[Scheduled]:
        """Schedules of new epochs that are not in the event log yet."""
        return self._scheduler.planned

    def spare_others(self) -> None:
        """Let the bad input of a device refuse only that one: sites have different owners, and try again."""
        self._data.spares_others = True

    def receive(self, peer: bytes, message: FromDevice, now_s: float) -> list[OutgoingMessage]:
        """Handle a message of a device; return the messages to send.

        Raises BadInput or RunError if the run cannot start because of it.
        """
        is_gathering = self.phase is RunPhase.GATHERING
        if isinstance(message, Hello):
            return self._reception.welcome(peer, message, now_s, is_gathering=is_gathering)
        if isinstance(message, Rejoin):
            return self._rejoin(peer, message, now_s)
        member = self.member(peer)
        if member is None:
            return []
        if is_gathering and not isinstance(message, Working):
            return self._gathering.receive(member, message, now_s)
        if isinstance(message, HeaderRead | DataRead | Ready):
            return self._readmission.prepare(member, message, now_s)
        if isinstance(message, Waiting) and message.is_cut_off and self.phase is RunPhase.RUNNING:
            member.last_heard_s = now_s
            done = tuple(m.device for m in self._starts.neighbours_of(member) if m.done)
            return [*self.hear_again(member), OutgoingMessage(peer, NeighboursFinished(devices=done))]
        if member.lost:
            if isinstance(message, Working):
                member.keep_place(now_s)
            if isinstance(message, Failed) and member.state in (State.LOADING, State.CANDIDATE):
                self._reception.refuse(member, message.reason)
            return []
        member.last_heard_s = now_s
        match message:
            case Report():
                member.rounds = message.round + 1
                member.spent_j += joules_of(message)
                member.air_s = message.cost.air_s
                for taker in self._returns.taking_from(member):
                    taker.extend_wait(now_s)
                if member.gains is not None and message.round >= member.gains.round:
                    member.gains = None  # the device went on without a schedule
                member.end_wait()
                is_unbalanced = self._balance.receive(message) | self._ended_loops.are_outlasted(
                    member.rounds
                )
                resets = self._reset_corrections() if is_unbalanced else []
                interval = self._checkpoints.announce(
                    message, self.members, run_wall_s=now_s - self.started_s, first_round=self.first_round
                )
                progress = self._note_progress(now_s)
                return interval + resets + progress + self._readmission.admit_waiting(now_s)
            case Working():
                return self._note_progress(now_s) or self._slow.pass_on(message, self.members, now_s)
            case Waiting(given_up=tuple() as given_up) if self.goes_back:
                return self._lose_awaited(member, given_up)
            case Waiting() | ModelPiece() | MeanMetrics() | Scored():
                return []
            case Routes():
                self.notices += self._routes.add(member.device, message.routes)
                return []
            case Gains():
                member.gains = message
                member.end_wait()  # a device that asks has its parameters
                return self._scheduler.answer(self.members)
            case Done():
                member.rounds, member.large_payload_bytes = message.rounds, message.large_payload_bytes
                if self.experiment.has_script and not message.was_stopped:
                    self._ended_loops.add(message.rounds)
                    self._balance.lose(member.device)
                    member.finish()
                elif message.why_early:  # it informed its neighbours after its last frame
                    member.finish(message.why_early)
                elif (message.was_stopped or message.rounds < self.experiment.rounds) and not self.stopped:
                    bye = OutgoingMessage(peer, Bye())
                    return [bye, *self.lose(member.device, left_after(message.rounds))]
                else:
                    member.finish()
                member.lacks_model = message.lacks_model
                if self._liveness.search is not None and not self.stopped:
                    return self._search_on(self._liveness.search, (), now_s)
                return (
                    self._replace_donor(member)
                    + self._scheduler.answer(self.members)
                    + self._end_if_none_is_active()
                )
            case Failed():
                return self._handle_failure(member, message, now_s)

    def _note_progress(self, now_s: float) -> list[OutgoingMessage]:
        """Keep all devices of an asynchronous simulation waiting while any of them advances.

        A device also waits for the clocks of those in later rounds, and after a resume for many such rounds.
        """
        if not (self.is_repeatable and self.experiment.aggregation.staleness_rounds):
            return []
        return self._slow.pass_on(Working(round=0), self.members, now_s)

    def _handle_failure(self, member: Member, failed: Failed, now_s: float) -> list[OutgoingMessage]:
        if failed.bad_input and not self.failure:  # a new process would fail likewise
            if self._data.spares_others:
                messages = self.lose(member.device, Loss(failed.reason))
                if member.lost:
                    member.dismiss()
                    self.bad_inputs.add(failed.reason)
                if self.failure and not failed.is_exception:  # the others cannot go on without it
                    self.fails_with = BadInput
                return messages
            self.fails_with = RunError if failed.is_exception else BadInput
            return self._fail(f"device {member.device}: {failed.reason}")
        search = self._liveness.search
        was_told_to = search is not None and failed.was_stopped
        if not (failed.missed and self.experiment.transport.in_step) and not was_told_to:
            return self.lose(member.device, Loss(failed.reason))
        member.finish()
        if self.stopped:
            return self._end_if_none_is_active()
        return self._search_on(search or HangDetector(member.device, failed.reason), failed.missed, now_s)

    def member(self, peer: bytes) -> Member | None:
        """Return the device behind a peer of the control socket; None if it has not joined."""
        return self.members.by_peer.get(peer)

    def of(self, device: int) -> Member:
        """Return a device that has joined."""
        return self.members.of(device)

    def lose(self, device: int, loss: Loss) -> list[OutgoingMessage]:
        """Mark a device as lost, and tell its neighbours not to wait for it.

        Raises RunError before the start.
        """
        member = self.of(device)
        if not self.is_loss(device, loss) or self.failure:
            return []
        if self.phase is RunPhase.GATHERING:
            return self._gathering.lose(member, loss)
        if member.active:
            member.lose(loss)
        self.changed.append(replace(member, lost=loss))  # a copy: it may be back before the log has its loss
        if self.experiment.transport.in_step and not self.stopped:
            return self._end_without(member, loss, f"over {self.experiment.transport.kind}")
        if device < self.experiment.aggregation.num_servers and not self.stopped:
            return self._end_without(member, loss, "it is the server, and")
        if self.goes_back:
            return self._end_without(member, loss, "in a simulation")
        self._balance.lose(device)
        return (
            self._announce_death(member)
            + self._reset_corrections()
            + self._replace_donor(member)
            + self._scheduler.answer(self.members)
            + self._end_if_none_is_active()
        )

    def is_loss(self, device: int, loss: Loss) -> bool:
        """Say whether the end of a process matters; a finished device may take its last frames with it."""
        return self.of(device).active or (self.goes_back and loss.cause in ("killed", "exited", "silent"))

    def _lose_awaited(self, member: Member, given_up: Sequence[int]) -> list[OutgoingMessage]:
        """Lose the device for which another one has waited in vain; a schedule waits for all devices."""
        awaited = [m for m in self.members if m.device in given_up or (not given_up and m.gains is None)]
        device = min(awaited, key=lambda m: (m.done, m.rounds, m.last_heard_s), default=member).device
        reason = f"device {member.device} waited for it longer than runtime.liveness_wall_s"
        return self.lose(device, Loss(reason, "silent"))

    def _announce_death(self, member: Member) -> list[OutgoingMessage]:
        death = DeviceDied(device=member.device, incarnation=member.incarnation)
        return [OutgoingMessage(m.peer, death) for m in self._starts.neighbours_of(member) if m.active]

    def expel(self, device: int, loss: Loss) -> list[OutgoingMessage]:
        """Give up the process of a device in any phase; another one may take its place."""
        self._reception.waiting.pop(device, None)
        if self.phase is not RunPhase.GATHERING:
            return self.lose(device, loss)
        self.of(device).refuse()
        self._data.withdraw(device)
        return []

    def _reset_corrections(self) -> list[OutgoingMessage]:
        """Tell all devices to begin anew with their corrections, if they have any."""
        experiment = self.experiment
        if (experiment.correction == "none" and experiment.aggregation.method == "mixing") or self.stopped:
            return []
        reset = ResetCorrections(correction_epoch=self._balance.begin_anew())
        return self.members.to_active(reset)

    def is_ending(self) -> bool:
        """Say whether the run was stopped or is over."""
        return self.stopped or self.phase is RunPhase.OVER

    def can_return(self, device: int) -> bool:
        """Say whether a device was lost and may take part again as a new process."""
        goes_on = self.phase is RunPhase.RUNNING and not self.stopped
        return goes_on and can_return(self.experiment) and bool(self.of(device).lost)

    def _take_back(self, member: Member, ready: Ready, now_s: float) -> list[OutgoingMessage]:
        """Let the new process of a lost device begin its rounds, if it gets a donor and can be reached."""
        self._scheduler.begin(ready)  # a new coordinator may not have done that
        self._set_size(member.device, ready.num_samples)
        messages = self._returns.readmit(member, ready, now_s)
        if member.active:
            self._data.admit(member.device)
            self.changed.append(member)
            self._balance.disturb([member.device])
            if self._checkpoints.every:
                messages.append(OutgoingMessage(member.peer, CheckpointEvery(rounds=self._checkpoints.every)))
        return messages

    def _set_size(self, device: int, num_samples: int) -> None:
        """Note the training samples of a device, on which the length of its local epochs depends."""
        sizes = list(sizes_of(self._starts.experiment))
        if sizes and sizes[device] != num_samples:
            sizes[device] = num_samples
            self._begin_with(sizes, self._starts.flops_per_sample)
            self._scheduler.update_steps(device)

    def holder(self, hello: Hello, now_s: float) -> Member | None:
        """Return the living device on another host whose number a process asks for; it may have rebooted."""
        return self._numbers.holder(self._numbers.resolve(hello, now_s))

    def hear_again(self, member: Member) -> list[OutgoingMessage]:
        """Take a device back that was lost only because it was silent: it was stopped, or cut off."""
        if not self.was_only_silent(member):
            return []
        self.changed.append(member)
        self._balance.disturb([member.device])
        member.readmit(member.ready)
        return self._returns.reconnect(member)

    def was_only_silent(self, member: Member) -> bool:
        """Say whether a lost device is taken back as soon as it is heard."""
        is_silent = member.lost is not None and member.lost.cause in ("silent", "disconnected")
        return is_silent and self.can_return(member.device)

    def _replace_donor(self, donor: Member) -> list[OutgoingMessage]:
        """Let devices that have returned take parameters from another neighbour, or lose them again."""
        messages, stranded = self._returns.replace_donor(donor)
        for member in stranded:
            messages += self.lose(member.device, TOO_LATE)
        return messages

    def _end_without(self, member: Member, loss: Loss, why: str) -> list[OutgoingMessage]:
        """End the run: the others need the server, and in lockstep or in a simulation they need everyone."""
        failure = f"device {member.device}: {loss}; {why} no device can continue without it"
        remedy = "; start this site again once the coordinator has run hearsay resume"
        return self._fail(failure, remedy if self._data.spares_others else "")

    def _fail(self, failure: str, remedy_of_sites: str = "") -> list[OutgoingMessage]:
        self.failure, self.phase = failure, RunPhase.OVER
        return self.members.to_active(Stop(failure=failure + remedy_of_sites))

    def _search_on(self, search: HangDetector, missed: Sequence[int], now_s: float) -> list[OutgoingMessage]:
        """Record the answer of a device that does not hang; the first answer also stops all other devices."""
        is_first, self._liveness.search = self._liveness.search is None, search
        search.receive_answer(missed, now_s)
        others = [m for m in self.members if m.active]
        if not others:
            return self._fail(search.failure)  # all devices have answered, so the missing one was only slow
        return [OutgoingMessage(m.peer, Stop(failure=search.failure)) for m in others] if is_first else []

    def end_search(self, now_s: float) -> list[OutgoingMessage]:
        """End the run if the search is over and found no hung device.

        Devices that have not answered may still be training.
        """
        search = self._liveness.search
        if search is None or self.is_ending():
            return []
        return self._fail(search.failure) if self._liveness.has_searched(now_s) else []

    @property
    def silence(self) -> Loss:
        """Return the reason for which an overdue device counts as lost."""
        return self._liveness.loss

    @property
    def silence_timeout_s(self) -> float:
        """Seconds without a message after which a device is lost."""
        return self._liveness.timeout_s

    def overdue(self, now_s: float) -> list[int]:
        """Return the devices that have sent no message for too long."""
        return self._liveness.overdue(now_s) if self.phase is RunPhase.RUNNING else []

    def stop(self, failure: str = "") -> list[OutgoingMessage]:
        """Tell every device to stop and leave; failure: why the run cannot start, if that is the reason."""
        self.stopped = True
        return self.members.to_active(Stop(failure=failure))

    def preview(self, device: int) -> Welcome | Refuse:
        """Return the run and any fixed schema for the dry run of a site, without admitting it."""
        if device >= self.experiment.devices:
            return Refuse(reason=f"run {self.run_id} has only {self.experiment.devices} devices")
        return self.describe(device, 0).model_copy(update={"start_schema": self._data.schema})

    def describe(self, device: int, incarnation: int) -> Welcome:
        """Return the message that gives a new device process its number and the settings of the run."""
        return Welcome(
            run_id=self.run_id,
            correction_epoch=self._balance.epoch,
            device=device,
            incarnation=incarnation,
            experiment=self.experiment,
            run_dir=self.run_dir,
            folder_id=folder_id(self.run_dir),
            gpu=self.gpus[device] if self.gpus else None,
            num_parameters=self.num_parameters,
            is_running=self.phase is not RunPhase.GATHERING,
            statistics_apart=self.statistics_apart,
            data_before=self._data.evaluated or self.data_before,
            relay=self.relay.url if self.relay else "",
            start_schema=self._data.start_schema,
            written_paths=self.written_paths,
        )

    def take_over(self, run: History, now_s: float) -> None:
        """Continue a run whose coordinator died; those of its devices that live will rejoin."""
        self.phase, self.started_s = RunPhase.RUNNING, now_s - run.ended.wall_s
        self.num_parameters = run.started.num_parameters
        self.statistics_apart = run.started.num_statistics > 0
        self._begin_with(run.started.num_samples, run.started.flops_per_sample)
        restore_members_(self.members, run, now_s)
        has_missed = any(link.missing["wall"] for link in run.links.values())
        if run.absent or run.died or has_missed:  # perhaps a reset was due
            self._balance.disturb(m.device for m in self.members if m.active)

    def end_if_none_rejoins(self, now_s: float) -> list[OutgoingMessage]:
        """End an evaluation, or a run that was taken over, once no device is active or expected."""
        earliest_s = now_s - self.silence_timeout_s
        if any(m.lost and m.last_heard_s >= earliest_s and self.was_only_silent(m) for m in self.members):
            return []
        if self.experiment.is_evaluation and any(self._may_be_scored(m, now_s) for m in self.members):
            return []
        return self._end_if_none_is_active(has_waited=True)

    def _may_be_scored(self, member: Member, now_s: float) -> bool:
        """Say whether an evaluation, which takes only a moment, still waits for a late or lost device."""
        if member.state is State.LOADING:
            is_expected = now_s < member.loads_since_s + self.experiment.runtime.join_wall_s
        else:
            is_expected = member.state is State.LOST and now_s < self.started_s + self.silence_timeout_s
        return is_expected and self.can_return(member.device)

    def _rejoin(self, peer: bytes, rejoin: Rejoin, now_s: float) -> list[OutgoingMessage]:
        """Take a device back that has been without a coordinator; tell it who died meanwhile."""
        member = self.members.find(rejoin.device)
        if rejoin.run_id != self.run_id:
            return []
        if member is None or self.phase is RunPhase.GATHERING:
            return [OutgoingMessage(peer, Bye())]  # its site can join the resumed run once it has ended
        if member.ready is not None and member.peer != peer:
            # It went on unseen, and another process took its place.
            return [OutgoingMessage(peer, REPLACED if self._data.spares_others else Stop())]
        if member.lost and not self.was_only_silent(member):
            return []
        if any(m.lost for m in self.members):  # it may have missed a reset of the corrections
            self._balance.disturb([member.device])
        if member.lost:
            self.changed.append(member)
        member.rejoin(rejoin.ready)
        self.members.connect(member, peer, rejoin.pid, rejoin.host)
        member.last_heard_s = now_s
        member.incarnation = rejoin.incarnation
        member.scheduled_until = rejoin.scheduled_until
        self._checkpoints.every = max(self._checkpoints.every, rejoin.checkpoint_every)
        self._balance.epoch = max(self._balance.epoch, rejoin.correction_epoch)
        self._scheduler.begin(rejoin.ready)
        return [*self._returns.reconnect(member), *self._scheduler.answer(self.members)]

    def _start(self, first: list[Member], handover: Handover, now_s: float) -> list[OutgoingMessage]:
        """Begin the rounds with these devices; the others count as lost."""
        ready = [m.ready for m in first if m.ready is not None]
        if self.experiment.has_script and self.num_parameters not in (0, ready[0].num_parameters):
            raise BadInput(
                f"{self.run_dir}: its model has {self.num_parameters:,} shared values, and that of the "
                f"scripts {ready[0].num_parameters:,}; resume with the command and options of the first start"
            )
        sizes = {m.device: r.num_samples for m, r in zip(first, ready, strict=True)}
        self._begin_with([sizes.get(d, 0) for d in range(self.experiment.devices)], ready[0].flops_per_sample)
        places = on_networks(self._scheduler.begin(ready[0]), (one.network for one in ready))
        absent = add_absent(self.members, self.experiment.devices, self.resumes_at, now_s)
        if absent and self.experiment.is_evaluation:
            self.notices.append(f"the other devices have {self.silence_timeout_s:g} s to join the evaluation")
        self._routes.num_devices = len(first) - len(handover.donors)
        for member in first:
            member.start()
        for taker, donor in handover.donors.items():
            self.of(taker).take_from(self.of(donor))
            if not self.resumes_at.rounds:
                earlier = f"model.start_from = {self.experiment.model.start_from}"
                self.notices.append(
                    f"{earlier}: device {taker} has no model, and takes that of device {donor}"
                )
        self.num_parameters = min(r.num_parameters for r in ready)
        self.phase, self.started_s = RunPhase.RUNNING, now_s  # from here on nothing refuses the run
        runtime = self.experiment.runtime
        for member in self.members:  # in lockstep, devices connect before they report
            member.last_heard_s = now_s + (runtime.join_wall_s if self.experiment.transport.in_step else 0)
        messages = []
        for member in first:
            device = member.device
            self._data.admit(device)
            start = self._starts.of(device, places.get(device), handover.resume_of(device))
            messages.append(OutgoingMessage(member.peer, start))
            self._note_first_round(member, start)
        for member in absent:
            messages += self._announce_death(member)
        return messages + (self._reset_corrections() if absent and self.resumes_at.rounds else [])

    def _note_first_round(self, member: Member, start: Start) -> None:
        rounds = start.resume.rounds if start.resume else 0
        self.first_reports[member.device] = rounds
        if start.handover and start.handover.epoch and member.ready and member.ready.stored:
            epoch = member.ready.stored.epochs[start.handover.epoch]
            rounds = epoch.rounds
            self.first_reports[member.device] = epoch.first_report
        self.first_round = max(self.first_round, rounds)

    @property
    def correction_step(self) -> float:
        """Step size of exact diffusion in a run that has begun; 0 without."""
        return self._starts.correction_step

    def warnings(self) -> tuple[str, ...]:
        """Return what network and expected costs say against the settings of a run that has begun."""
        return (*self.network.warnings(self.experiment), *self._scheduler.warnings)

    def _begin_with(self, num_samples: Sequence[int], flops_per_sample: float) -> None:
        self._data.has_begun = True
        first = self.experiment.aggregation.num_base_stations
        sizes = self._starts.num_samples = (*num_samples[:first], *with_estimates(num_samples[first:]))
        experiment = with_sizes(with_flops(self.experiment, flops_per_sample), sizes)
        self._scheduler.experiment = self._starts.experiment = experiment
        self._starts.flops_per_sample = flops_per_sample

    def _end_if_none_is_active(self, *, has_waited: bool = False) -> list[OutgoingMessage]:
        if self.phase is not RunPhase.RUNNING or any(m.active for m in self.members):
            return []
        if self.experiment.is_evaluation and not has_waited:  # `end_if_none_rejoins` ends it
            return []
        self.phase = RunPhase.OVER
        loading = [m for m in self.members if m.state is State.LOADING]
        loading += self._reception.candidates.values()
        too_late = [OutgoingMessage(m.peer, Stop(failure=ENDED)) for m in loading]
        return [OutgoingMessage(m.peer, Bye()) for m in self.members if m.done] + too_late
