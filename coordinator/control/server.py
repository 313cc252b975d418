"""The control socket: receives messages of devices, and passes them to roster and recorder.

No gossip passes through it.
"""

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from time import monotonic, sleep
from typing import Protocol, TypeAlias

import zmq

from coordinator.control.admission import Admission
from coordinator.control.file_server import FileServer
from coordinator.control.interrupt import Interrupt
from coordinator.control.mean_model.evaluation import MeanEvaluation
from coordinator.control.member import Member, OutgoingMessage, State
from coordinator.control.membership.connection_watch import ConnectionWatch
from coordinator.control.membership.restarts import Restarts
from coordinator.control.membership.returns import can_return
from coordinator.control.membership.stalls import StallWatch
from coordinator.control.recorder import Recorder, View
from coordinator.control.roster import CLOSED, Roster, RunPhase
from coordinator.control.run_status import update_run_status
from coordinator.control.start.script_runs import LateScripts, early_end
from coordinator.control.traffic_meter import TrafficMeter
from coordinator.results.folder.run_folder import RunFolder
from protocol.errors import BadInput, DevicesLost, FrameError, Interrupted, RunError
from protocol.experiment.evaluation import evaluates_mean
from protocol.experiment.sharding import Sharding
from protocol.experiment.workers import worker_of
from protocol.host.loss import Loss
from protocol.host.network.addresses import is_local
from protocol.host.network.connections import Keys, new_key_pair, protected, receive_parts
from protocol.host.network.invitations import ASK_EXPERIMENT, ASK_SHARDING, KNOCK
from protocol.host.network.keys import JoinKey, KeyPair
from protocol.host.network.large_messages import LARGE_LOST, describe_large_loss
from protocol.host.out_of_memory import sigkill_hint
from protocol.host.running_clock import RunningClock
from protocol.host.status import LOOK_WALL_S, own_status
from protocol.host.storage.unsent import take_unsent
from protocol.wire.deflate import inflate
from protocol.wire.file_transfer import DEVICE_ID_BYTES
from protocol.wire.messages.base import pack
from protocol.wire.messages.from_coordinator import Bye, Logged, Refuse
from protocol.wire.messages.from_device import (
    DATA_READ,
    HEADER_READ,
    MAX_PART_BYTES,
    STOP_SCORING_WALL_S,
    Done,
    FromDevice,
    Hello,
    Rejoin,
    Report,
    Scored,
    Waiting,
    consensus_sample_size,
    from_device,
)

Socket: TypeAlias = "zmq.Socket[bytes]"

POLL_WALL_S = 0.2
"""Longest time between two checks for deaths, deadlines and signals."""
LINGER_WALL_S = 1.0
"""How long the last messages may take to be sent."""
MAX_UNREAD_BYTES = 256 * 2**20
"""What a device may send before it is read: all reports that it keeps if the coordinator is slow."""
MAX_DEVICE_PARTS = 2**19
"""Parts that are read of a device's message: two for each report that it may have kept."""
MAX_OTHER_PARTS = 3
"""Parts that are read of other messages; valid ones have up to two."""
MAX_HELLO_BYTES = 4096
"""Limit for messages of processes that have neither joined nor proven an invitation."""
MAX_MESSAGE_BYTES = 64 * 2**10
"""Limit for messages of devices, links in reports apart: faults in a message take 1,000 times its memory."""
MAX_LINK_BYTES = 2**10
"""Limit for each link in a report."""
STOP_AGAIN_WALL_S = 1.0
LOGGED_WALL_S = 1.0
"""Time between two messages that say which reports are logged."""
SIGNAL_WALL_S = 1.0
"""How much later than its devices the coordinator may get a signal that is meant for all of them."""
STOP_WALL_S = 10.0
"""How long devices have to write their parameters after a stop message, or to send another piece of them."""


class Processes(Protocol):
    """The processes of a run's devices. Deaths of processes on this host are known at once."""

    @property
    def logs(self) -> str:
        """Where to read the output of the processes."""

    @property
    def sentinels(self) -> Sequence[int]:
        """File descriptors that become readable when a process dies."""

    def deaths(self) -> list[tuple[int, Loss]]:
        """Return (device, how its process ended) of all devices that died since the last call."""

    def kill(self, device: int) -> None:
        """Kill the process of a device."""

    def start(self, devices: Sequence[int]) -> None:
        """Start a process for the lost devices of one worker."""

    def had_started(self, pid: int) -> bool:
        """Say whether a dead coordinator had started this process here."""

    def adopt(self, device: int, pid: int) -> None:
        """Watch over the process of a device, if a dead coordinator had started it here."""


class Server:
    """Serves one run, from the first Hello to the last Bye.

    launched_s: start of its first process. on_start: called just before devices are told to begin.
    check_start: called until then; it may raise RunError. admission: checks the senders, if devices join with
    invitations.
    """

    def __init__(
        self,
        socket: Socket,
        roster: Roster,
        folder: RunFolder,
        view: View,
        *,
        launched_s: float,
        on_start: Callable[[], None] = lambda: None,
        check_start: Callable[[], None] = lambda: None,
        admission: Admission | None = None,
        warnings: tuple[str, ...] = (),
    ) -> None:
        self._admission = admission
        self._socket = socket
        self._roster = roster
        self._folder = folder
        self._view = view
        self._on_start = on_start
        self._check_start = check_start
        self._clock = RunningClock(monotonic)
        """Clock for the timeouts of joining, liveness and stopping."""
        self._recorder = Recorder(
            roster, folder, view, launched_s=launched_s, warnings=warnings, at_sites=admission is not None
        )
        is_scheduled = roster.experiment.aggregation.is_scheduled  # then links need not be those of the graph
        num_links = roster.experiment.devices if is_scheduled else roster.network.max_degree
        self._max_message_bytes = MAX_MESSAGE_BYTES + num_links * MAX_LINK_BYTES
        self._files = FileServer(folder.path, roster)
        self._connections = ConnectionWatch(socket)
        self._meter = TrafficMeter(roster)
        self._means: MeanEvaluation | None = None
        self._last_messages: list[OutgoingMessage] = []
        """Messages that end the run; they wait for the last evaluation of the averaged model."""
        self._has_checkpoints = False
        """Whether devices have written checkpoints since old ones were removed."""
        self._num_logged = 0
        """Rounds that devices know to be logged."""
        self._acknowledged_s = 0.0
        self._done_s = self._scored_s = self._status_s = float("-inf")
        self._restarts = Restarts(roster.experiment.runtime.restarts)
        self._stalls = StallWatch()
        self._interrupt = Interrupt()
        self._watched: Sequence[int] = []
        self._poller = zmq.Poller()
        self._poller.register(socket, zmq.POLLIN)

    def serve(self, processes: Processes, interrupt: Interrupt) -> None:
        """Serve until every device is done, lost, or did not stop in time.

        Raises BadInput or RunError if the run cannot start, Interrupted if the user ended it before the
        start, RunError if it failed or no device is left.
        """
        self._interrupt = interrupt
        try:
            self._serve(processes, interrupt)
        except BaseException as error:
            # Devices may be waiting for the start: stop them, and say why the run was refused.
            refused = isinstance(error, BadInput | RunError) and self._roster.phase is RunPhase.GATHERING
            self._send(self._roster.stop(str(error) if refused else ""))
            raise
        finally:
            self._files.close()
            if self._means:
                self._means.close()

    def _serve(self, processes: Processes, interrupt: Interrupt) -> None:
        began_s, join_wall_s = self._clock(), self._roster.experiment.runtime.join_wall_s
        stop_deadline, next_stop_s, next_look_s, emptied_s = float("inf"), 0.0, 0.0, self._clock()
        late = LateScripts(self._roster.experiment, self._roster.members, began_s)
        has_script = self._roster.experiment.has_script
        if self._folder.is_taken_over:
            self._take_over(processes)
        while self._advance_means() or self._roster.phase is not RunPhase.OVER:
            if self._admission:
                self._send(self._admission.follow(self._clock()))
                self._note_changes()
            has_read_all = self._listen(processes.sentinels, interrupt)
            deaths = processes.deaths()
            if deaths:
                self._listen([], interrupt)  # a device's last message says more than an exit code
            for device, how in deaths:
                if self._roster.phase is RunPhase.GATHERING:
                    if interrupt.count:  # the same signal ended the process
                        raise Interrupted
                    if has_script:
                        has_joined = self._roster.members.find(device) is not None
                        raise early_end(device, how, processes.logs, has_joined=has_joined)
                    is_accident = how.cause == "killed" or self._folder.is_rewinding  # it has started before
                    kind = DevicesLost if self._roster.is_repeatable and is_accident else RunError
                    raise kind(f"a device's process ended before the start ({how}); see {processes.logs}")
                self._lose(device, how)
                if self._roster.can_return(device) and self._roster.of(device).state is not State.DISMISSED:
                    self._plan_restart(device)
            now_s = self._clock()
            for device in self._restarts.take_due(now_s):
                self._restart(device, processes)
            emptied_s = now_s if has_read_all else emptied_s
            is_flooded = now_s - emptied_s > self._roster.silence_timeout_s
            if now_s >= next_look_s and (has_read_all or is_flooded):  # a message that waits is no silence
                next_look_s = now_s + POLL_WALL_S
                for device in self._roster.overdue(now_s):
                    self._lose(device, self._roster.silence)
                    processes.kill(device)
                if not processes.sentinels:
                    self._lose_closed(now_s)
                self._decide_claims(now_s)
                self._name_awaited(now_s)
                self._send(self._roster.end_search(now_s) + self._roster.end_if_none_rejoins(now_s))
            if interrupt.count and self._roster.phase is RunPhase.GATHERING:
                raise Interrupted
            if interrupt.count and now_s >= next_stop_s:
                # Repeated, since a message is lost if its connection is being replaced at that moment.
                self._send(self._roster.stop())
                stop_deadline = min(stop_deadline, now_s + STOP_WALL_S)
                next_stop_s = now_s + STOP_AGAIN_WALL_S
            kill_s = max(stop_deadline, self._last_written_s + STOP_WALL_S) + interrupt.grace_wall_s
            if interrupt.count > 1 or now_s > kill_s:
                for member in [m for m in self._roster.members if m.active]:
                    processes.kill(member.device)
                    self._lose(member.device, Loss("did not stop in time", "stopped"))
                break
            join_deadline = max(began_s, self._roster.advanced_s) + join_wall_s
            if self._roster.phase is RunPhase.GATHERING and has_script and processes.sentinels:
                late.check_deadline(now_s, processes.logs)
                self._send(late.heartbeats(now_s))
                self._roster.notices += late.notes(now_s)
                self._note_changes()
            elif self._roster.phase is RunPhase.GATHERING and now_s > join_deadline:
                raise RunError(self._who_is_missing(processes.logs))
            elif self._roster.phase is RunPhase.GATHERING:
                self._check_start()
            self._log_traffic(now_s)
            if now_s >= self._status_s + LOOK_WALL_S:
                self._status_s = now_s
                update_run_status(self._roster, self._folder.history, now_s)
            self._view.tick()
        self._send(self._last_messages, holds_last=False)
        for member in self._roster.members:
            if member.lost:  # its new process came too late
                processes.kill(member.device)
        self._end(processes.logs)

    def _name_awaited(self, now_s: float) -> None:
        roster = self._roster
        if roster.phase is RunPhase.RUNNING:
            num_rounds = max(m.rounds for m in roster.members) - roster.first_round
            usual_s = (self._stalls.ended_s - roster.started_s) / num_rounds if num_rounds > 0 else 0.0
            roster.notices += self._stalls.lines(roster.members, now_s, usual_s=usual_s)
            self._note_changes()

    def _await_signal(self) -> None:
        """Before all devices go back, see whether the run is being stopped: Slurm signals one at a time."""
        if self._roster.goes_back:
            end_s = monotonic() + SIGNAL_WALL_S
            while not self._interrupt.count and monotonic() < end_s:
                sleep(SIGNAL_WALL_S / 100)
            self._roster.stopped = bool(self._interrupt.count)

    def _plan_restart(self, device: int) -> None:
        self._restarts.plan(worker_of(self._roster.experiment, device)[0], self._clock())

    def _restart(self, first: int, processes: Processes) -> None:
        """Start a process for those devices of a worker that can return."""
        if devices := [d for d in worker_of(self._roster.experiment, first) if self._roster.can_return(d)]:
            try:
                processes.start(devices)
            except (RunError, OSError) as error:  # too little memory, perhaps only for now
                sys.stderr.write(f"hearsay: device {devices[0]}: not started again: {error}\n")
                self._plan_restart(first)

    def _begin_means(self) -> None:
        if evaluates_mean(self._roster.experiment):
            self._means = MeanEvaluation(self._roster, self._folder, self._recorder.note)
            self._means.open()

    def _advance_means(self) -> bool:
        """Advance the evaluation of the averaged model; return whether the run has to wait for it."""
        if self._means is None:
            return False
        self._send(self._means.advance(self._clock()), holds_last=False)
        self._note_changes()
        return self._means.is_pending

    def _listen(self, sentinels: Sequence[int], interrupt: Interrupt) -> bool:
        """Wait until a device sends a message or dies; return whether all messages were handled."""
        if sentinels != self._watched:
            self._watched = sentinels
            self._poller = zmq.Poller()
            self._poller.register(self._socket, zmq.POLLIN)
            for sentinel in sentinels:
                self._poller.register(sentinel, zmq.POLLIN)
        self._poller.poll(round(POLL_WALL_S * 1000))
        end_s = monotonic() + POLL_WALL_S
        while monotonic() < end_s:  # so that deadlines are checked however many messages arrive
            try:
                peer = self._socket.recv(zmq.NOBLOCK)
            except zmq.Again:
                return True
            max_parts = MAX_OTHER_PARTS if self._roster.member(peer) is None else MAX_DEVICE_PARTS
            frames = receive_parts(self._socket, max_parts)
            parts = [frame.bytes for frame in frames]
            if interrupt.count:  # a signal to the process group stops devices, too: Done is then no loss
                self._roster.stopped = True
            if self._admission is None:
                if parts != [LARGE_LOST]:  # a refusal would count as the answer to a knock
                    self._receive(peer, parts)
            elif (sender := self._admission.sender(peer, frames[0], self._clock())) is None:
                continue
            elif parts == [KNOCK]:
                self._socket.send_multipart([peer, KNOCK], zmq.NOBLOCK)
            elif parts == [ASK_SHARDING]:
                answer = Sharding.of(self._roster.experiment).as_json().encode()
                self._socket.send_multipart([peer, answer], zmq.NOBLOCK)
            elif parts == [ASK_EXPERIMENT]:
                self._socket.send_multipart([peer, pack(self._roster.preview(sender))], zmq.NOBLOCK)
            elif parts == [LARGE_LOST]:
                self._roster.notices.append(describe_large_loss(f"device {sender}"))
            else:
                self._receive(peer, parts, sender)
            self._meter.count(peer, sent=parts)
            member = self._roster.member(peer)
            if not sentinels and member and member.state is not State.CANDIDATE:
                self._connections.hear(member.device, frames[-1])
        return False

    @property
    def _last_written_s(self) -> float:
        """Return the latest time at which a device delivered parameters or is due to end its evaluation."""
        return max(self._files.written_s, self._done_s, self._scored_s)

    def _lose_closed(self, now_s: float) -> None:
        """Lose the devices whose connection has closed, if they could be heard again.

        If all connections have closed, a proxy or tunnel on this side is more likely to be the cause.
        """
        roster = self._roster
        if roster.phase is not RunPhase.RUNNING or not can_return(roster.experiment):
            return
        active = [m for m in roster.members if m.active]
        closed = self._connections.closed(active, now_s)
        if closed and any(m.done or (m.active and self._connections.is_connected(m)) for m in roster.members):
            for member in closed:
                if member.device >= roster.experiment.aggregation.num_servers:
                    self._lose(member.device, CLOSED)

    def _decide_claims(self, now_s: float) -> None:
        """Answer the processes that have asked for the number of a device which counted as alive."""
        for claim, is_gone in self._connections.take_claims(now_s):
            if holder := self._roster.member(claim.holder):
                holder.is_unreachable = is_gone
            self._handle_message(claim.peer, claim.hello)

    def _holds(self, peer: bytes, hello: Hello) -> bool:
        """Keep a Hello back until it is known whether the process that has its device number is gone."""
        holder = self._roster.holder(hello, self._clock())
        return holder is not None and self._connections.hold(peer, hello, holder, self._clock())

    def _receive(self, peer: bytes, parts: list[bytes], sender: int | None = None) -> None:
        """Handle one ZeroMQ message: a single part, or several reports, each followed by its sample.

        An empty sample repeats the one before.
        sender: the device whose invitation the connection has proven.
        """
        if len(peer) > DEVICE_ID_BYTES:
            answer = self._files.answer(peer, parts, self._clock())
            self._socket.send_multipart([peer, *answer], zmq.NOBLOCK)
            self._meter.count(peer, received=answer)
            return
        sample = b""
        for part, own in zip(parts[::2], [*parts[1::2], b""], strict=False):
            if self._roster.is_repeatable and self._roster.failure:  # the log must not see its effects
                return
            sample = own or sample
            try:
                member = self._roster.member(peer)
                max_bytes = self._max_message_bytes if member or sender is not None else MAX_HELLO_BYTES
                if member and not member.has_summarised and part.startswith(DATA_READ):
                    member.has_summarised, max_bytes = True, MAX_PART_BYTES
                if member and not member.has_sent_header and part.startswith(HEADER_READ):
                    member.has_sent_header = True
                    max_bytes = MAX_PART_BYTES
                if len(part) > max_bytes:
                    raise FrameError(f"control message: {len(part)} bytes, more than {max_bytes}")
                message = from_device(line := inflate(part, max_bytes))
                if self._admission and sender is not None:
                    message = self._admission.bind(message, sender)
                    is_foreign = isinstance(message, Report | Done) and message.run_id != self._roster.run_id
                    if is_foreign and member is None:  # a site that has missed the end of an earlier run
                        self._send([OutgoingMessage(peer, Bye())] if isinstance(message, Done) else [])
                        continue
                if isinstance(message, Report) and member is None:  # a device that has to rejoin
                    raise FrameError("control message: a report before Hello")
            except FrameError as error:
                self._send([OutgoingMessage(peer, Refuse(reason=str(error)))])
                return
            if isinstance(message, Report):
                self._receive_report(peer, message, line, sample)
            elif not (isinstance(message, Hello) and self._holds(peer, message)):
                self._handle_message(peer, message)
            if self._means and member:  # also one that counts as lost, but was only silent
                self._send(self._means.receive(member, message, sample, self._clock()))

    def _handle_message(self, peer: bytes, message: FromDevice) -> None:
        gathering = self._roster.phase is RunPhase.GATHERING
        member = self._roster.member(peer)
        had_left = member is not None and bool(member.left)
        if isinstance(message, Done) and message.was_stopped:
            self._await_signal()
        try:
            messages = self._roster.receive(peer, message, self._clock())
        except BadInput as error:
            self._send([OutgoingMessage(peer, Refuse(reason=str(error)))])
            raise
        if gathering and self._roster.phase is RunPhase.RUNNING:
            self._stalls.ended_s = self._clock()
            self._recorder.started()
            self._begin_means()
            self._on_start()
        self._send(messages)
        self._note_changes()
        if member is not None and member.left and not had_left:
            self._recorder.left(member)
        if isinstance(message, Done) and member is not None:
            self._done_s = self._clock()
            self._recorder.closed(member, message)
            if member.done and not self._roster.stopped and self._roster.experiment.has_script:
                self._recorder.finished(member, message)
        if isinstance(message, Waiting) and message.is_scoring and member is not None:
            self._scored_s = self._clock() + STOP_SCORING_WALL_S
        if isinstance(message, Scored) and member and not member.lost and self._recorder.has_started:
            self._recorder.note(message.model_copy(update={"device": member.device}))
        if isinstance(message, Rejoin):
            self._receive_unsent()

    def _receive_report(self, peer: bytes, report: Report, line: bytes, sample: bytes) -> None:
        member = self._roster.member(peer)
        if member is not None and member.lost:
            self._send(self._roster.hear_again(member))
            self._note_changes()
        if member is None or member.lost:
            return
        if not self._recorder.has_started or not self._is_own(member, report, sample):
            self._lose(member.device, Loss("sent a report with a wrong run, device or sample size"))
            return
        member.last_heard_s = self._stalls.ended_s = self._clock()
        num_measured = self._folder.history.num_measured
        if not self._recorder.report(report, line, sample):
            return
        self._send(self._roster.receive(peer, report, self._clock()))
        self._note_changes()
        self._acknowledge()
        self._has_checkpoints |= report.stages_wall_s.checkpoint > 0
        if self._has_checkpoints and self._folder.history.num_measured > num_measured:
            self._has_checkpoints = False
            active = [m for m in self._roster.members if m.active]
            self._folder.keep_checkpoints({m.device: m.rounds for m in active})

    def _is_own(self, member: Member, report: Report, sample: bytes) -> bool:
        """Return whether a report is of this run and of its sender, with a sample of the right size."""
        run = self._folder.history
        sample_bytes = 4 * consensus_sample_size(run.num_devices, run.started.num_parameters)
        if self._roster.experiment.runtime.site_files == "local":
            sample_bytes = 0
        speaks_for_itself = report.run_id == self._roster.run_id and report.device == member.device
        return speaks_for_itself and len(sample) == sample_bytes

    def _take_over(self, processes: Processes) -> None:
        """Continue a run whose coordinator died, with the devices that live."""
        self._recorder.take_over()
        self._roster.take_over(self._folder.history, self._clock())
        self._begin_means()
        for member in self._roster.members:
            if member.active:
                processes.adopt(member.device, member.pid)
            elif processes.had_started(member.pid) and member.state is State.LOST:
                self._plan_restart(member.device)
        self._receive_unsent()

    def _receive_unsent(self) -> None:
        """Handle the messages that devices left in the run folder while there was no coordinator."""
        try:
            for device, message, sample in take_unsent(self._folder.path):
                self._receive(self._roster.of(device).peer, [message, sample])
        except OSError as error:
            sys.stderr.write(f"hearsay: {error}; reports in this file are not in the log\n")
        self._recorder.catch_up()

    def _acknowledge(self) -> None:
        """Tell the devices now and then which reports are logged, so that they need not keep them."""
        is_due = self._clock() - self._acknowledged_s >= LOGGED_WALL_S and not self._folder.log.is_waiting
        if is_due and (num_logged := self._folder.history.num_measured) > self._num_logged:
            self._num_logged, self._acknowledged_s = num_logged, self._clock()
            # A round can be measured without a device that has just returned, before its report arrives.
            active = [m for m in self._roster.members if m.active]
            self._send([OutgoingMessage(m.peer, Logged(rounds=min(num_logged, m.rounds))) for m in active])

    def _lose(self, device: int, loss: Loss) -> None:
        self._receive_unsent()  # it may have finished
        if self._roster.is_loss(device, loss):
            self._await_signal()
        self._send(self._roster.lose(device, loss))
        self._note_changes()

    def _note_changes(self) -> None:
        """Note which devices were lost or have returned."""
        while self._roster.notices:
            sys.stderr.write(f"hearsay: {self._roster.notices.pop(0)}\n")
        changed, self._roster.changed = self._roster.changed, []
        for member in changed:
            if member.lost:
                own_status().note("last_error", f"device {member.device} was lost: {member.lost}")
                self._files.drop_draft(member.device)
                self._recorder.died(member, member.lost, ran_elsewhere=not self._watched)
            else:
                self._recorder.returned(member)

    def _send(self, messages: list[OutgoingMessage], *, holds_last: bool = True) -> None:
        if self._means and holds_last and self._roster.phase is RunPhase.OVER:
            self._last_messages += [one for one in messages if isinstance(one.message, Bye)]
            messages = [one for one in messages if not isinstance(one.message, Bye)]
        while self._roster.scheduled:
            self._recorder.note(self._roster.scheduled.pop(0))
        for outgoing in messages:
            # Each device gets few and small messages, so a full queue or a missing peer means a dead device.
            # The end of its process or the liveness timeout will show that.
            parts = [pack(outgoing.message), *filter(None, [outgoing.payload])]
            self._socket.send_multipart([outgoing.peer, *parts], zmq.NOBLOCK)
            self._meter.count(outgoing.peer, received=parts)

    def _log_traffic(self, now_s: float = float("inf")) -> None:
        if self._recorder.has_started and (event := self._meter.take(self._folder.history, now_s)):
            self._recorder.note(event)

    def _end(self, logs: str) -> None:
        is_lost = all(m.lost for m in self._roster.members) and not self._roster.stopped
        self._log_traffic()
        if not (self._roster.failure or is_lost):
            self._recorder.ended(failure="")
            return
        losses = [m.lost for m in self._roster.members if m.lost]
        reasons = ", ".join(sorted({loss.reason for loss in losses}))
        failure = self._roster.failure or f"no device is left ({reasons})"
        has_bad_input = is_lost and any(loss.reason in self._roster.bad_inputs for loss in losses)
        kind = BadInput if has_bad_input else self._roster.fails_with
        if kind is not BadInput:
            failure += f"; see {logs}{sigkill_hint(losses)}"
        self._recorder.ended(failure)
        raise kind(failure)

    def _who_is_missing(self, logs: str) -> str:
        experiment = self._roster.experiment
        ready = {m.device for m in self._roster.members if m.ready or m.has_sent_header or m.has_summarised}
        who = f"{len(ready)} of {experiment.start_devices} devices were"
        if len(ready) >= experiment.start_devices and not experiment.can_start_with(ready):
            who = "device 0, the server, was not"
        return f"{who} ready within {experiment.runtime.join_wall_s:g} s (runtime.join_wall_s); see {logs}"


def new_keys() -> tuple[Keys, JoinKey]:
    """Return new keys for the coordinator's socket, and the key that lets devices join."""
    return admit_devices(new_key_pair(), new_key_pair())


def admit_devices(own: KeyPair, join: KeyPair) -> tuple[Keys, JoinKey]:
    """Return the keys of a coordinator's socket that admits devices with the second pair, and their key."""
    keys = Keys(own, {"device": join.public})
    keys.are_listed.set()
    return keys, JoinKey.of(own, join)


@contextmanager
def control_socket(
    context: "zmq.Context[zmq.Socket[bytes]]", bind: str, keys: Keys | None = None, *, num_devices: int = 1
) -> Iterator[tuple[Socket, str]]:
    """Open the ROUTER socket that devices connect to; yield it and its URL. Raises BadInput if that fails.

    keys: None: connections are neither encrypted nor authenticated.
    """
    socket: Socket = context.socket(zmq.ROUTER)
    socket.set(zmq.LINGER, round(LINGER_WALL_S * 1000))
    socket.set(zmq.ROUTER_HANDOVER, 1)  # a device that reconnects replaces its old connection
    socket.set(zmq.MAXMSGSIZE, MAX_PART_BYTES)
    socket.set(zmq.BACKLOG, 100 + 2 * num_devices)  # all may open both of their connections at once
    try:
        is_remote = not is_local(bind.removeprefix("tcp://").rpartition(":")[0].strip("[]"))
        with protected(socket, MAX_UNREAD_BYTES, keys, num_peers=num_devices, is_remote=is_remote):
            try:
                socket.set(zmq.IPV6, "[" in bind)
                socket.bind(bind)
            except zmq.ZMQError as error:
                remedy = (
                    "end the program that uses the port, or choose another one"
                    if error.errno == zmq.EADDRINUSE
                    else "use tcp://ADDRESS:PORT with an address of this host, 0.0.0.0 for all its "
                    "addresses, or IPv6 in brackets"
                )
                reason = zmq.strerror(error.errno or 0)  # that of the exception repeats the address
                raise BadInput(f"{bind}: cannot listen there ({reason}); {remedy}") from error
            yield socket, socket.get_string(zmq.LAST_ENDPOINT)
    finally:
        socket.close()
