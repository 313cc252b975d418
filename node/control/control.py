"""A device's connection to the coordinator: for start-up, reports and control, never for gossip.

A second connection, the lifeline, shows whether the coordinator is alive; it carries only knocks. The
coordinator's operating system closes it when the coordinator dies, and answers its keepalives as long as the
coordinator lives, even if it is stopped or frozen. If the coordinator's host is gone, keepalives remain
unanswered. Losing the lifeline never cuts off messages that are in transit on the first connection.
"""
# See docs/decisions/failures.md#the-lifeline

from __future__ import annotations

import os
import secrets
import socket
import threading
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from math import ceil
from time import monotonic
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

import zmq
from zmq.utils.monitor import recv_monitor_message

from node.control.outbox import MAX_KEPT_BYTES, Outbox
from node.control.path_check import PathCheck
from node.host.addresses import look_up, needs_ipv6
from node.host.process_info import TorchrunEnv
from node.host.run_folder import sees_run_folder
from node.host.turns import Poller, current_turn, device_time, of_worker
from node.site.gate import Gate
from node.transport.remote.connection_follower import ConnectionFollower
from node.transport.remote.redial import REDIAL_EVENTS, Redial
from node.transport.transport import PeerLost
from protocol.data.header import Header
from protocol.data.schema import DataSummary, Schema
from protocol.errors import (
    BadInput,
    FrameError,
    HearsayError,
    PolicyRefusal,
    RunError,
    SiteUnusable,
)
from protocol.experiment.workers import worker_size
from protocol.host.network.addresses import is_remote, tcp_url
from protocol.host.network.connections import CONNECT_TIMEOUT_MS, monitored, use_key
from protocol.host.network.invitations import REVOKED
from protocol.host.network.keys import JoinKey
from protocol.host.running_clock import MAX_GAP_S, RunningClock
from protocol.wire.deflate import deflate
from protocol.wire.file_transfer import DEVICE_ID_BYTES
from protocol.wire.frame import PARAMETER_BYTES
from protocol.wire.messages.base import PROTOCOL_VERSION, Message, Working, pack
from protocol.wire.messages.from_coordinator import (
    Bye,
    ChangeAddress,
    CheckpointEvery,
    DataAgreed,
    FromCoordinator,
    HeaderAccepted,
    Logged,
    NeighboursFinished,
    News,
    Refuse,
    ResetCorrections,
    Schedule,
    Start,
    Stop,
    Welcome,
    from_coordinator,
)
from protocol.wire.messages.from_device import (
    Done,
    Failed,
    Gains,
    HeaderRead,
    Hello,
    Ready,
    Rejoin,
    Report,
    Scored,
    Waiting,
)
from protocol.wire.summary_pieces import in_pieces

if TYPE_CHECKING:  # it loads torch, without which `python -m node` has to start
    from node.transport.zmq import Context, Socket

KEEPALIVE_WALL_S = 1
"""Interval between TCP keepalives, which the operating system sends and answers."""
MAX_UNANSWERED = 4
"""Unanswered keepalives after which the coordinator's host counts as gone."""
NAME_WALL_S = 3.0
"""How long a device waits for an answer to Hello before it checks that the coordinator's name resolves."""
SLICE_WALL_S = MAX_GAP_S
"""Longest wait before a device checks the connection, signals and the clock again."""
CHECK_WALL_S = 0.05
"""Short rounds look at a connected lifeline only so often; sending reports always does."""
REPORT_WALL_S = 0.1
"""Reports wait at most about this long, to share a message with later ones."""
WORKER_REPORT_WALL_S = 1.0
"""The same in a worker, whose devices would else send one report at each turn."""
DEVICES_PER_REPORT_WALL_S = 50
"""The rounds of a larger worker take longer, so its reports wait another second for each so many devices."""
START_GRACE_WALL_S = 5.0
"""How long a device waits for the return of the coordinator before the rounds begin."""
GONE_WALL_S = 10.0
"""How long a device dials a coordinator that had answered before the device loaded torch."""
FLUSH_WALL_S = 5.0
"""How long the last messages may take to leave."""
CLOSE_POLL_MS = 5
"""How often a device checks whether its replaced connection to the coordinator is closed.

It has to poll, since ZeroMQ reports no event for a connection that `disconnect` ends.
"""
FILE_STALL_WALL_S = 20.0
"""A connection for files ends if its bytes remain unacknowledged for so long; keepalives do not run then."""
ZAP_REFUSED = 400
"""Status with which a coordinator refuses a revoked invitation."""


class RunAborted(RunError):
    """The coordinator has stopped the device because the run has failed elsewhere."""


class OtherProtocol(RunError):
    """The coordinator has sent a message that this release does not know."""


class Leave(HearsayError):
    """The device must break off the round: it was stopped, or the coordinator has been away for too long."""


class Terminated(Leave):
    """The device must break off the round: its process received a signal to end."""


class _LastCheck:
    """When a device of this process has last found the coordinator connected."""

    at_s = float("-inf")


class Control:
    """One device's connection to the coordinator."""

    def __init__(
        self,
        dealer: Socket,
        follower: ConnectionFollower,
        lifeline: Socket,
        monitor: Socket,
        url: str,
        terminated: threading.Event,
        key: JoinKey | None,
    ) -> None:
        self.socket = dealer
        self.has_key = key is not None
        """Whether connections are encrypted and authenticated."""
        self.expected_keys: dict[int, str | None] = {}
        """Empty: a device that returns learns all keys at its start, and lets its neighbours dial first."""
        self.gate = Gate()
        """Each message passes it before it is sent, or kept for a later coordinator."""
        self._key = key
        self._id = bytes(dealer.get(zmq.ROUTING_ID))
        self._lifeline, self._monitor = lifeline, monitor
        self._has_event, self._has_message = _poller(monitor), _poller(dealer)
        self._url = url
        self._deflates = is_remote(url)
        self._terminated = terminated
        # Processor time counts, too: the device does not check the connection during its local steps.
        self._clock = RunningClock(monotonic, device_time)
        self._absent_since: float | None = self._clock()
        self._news: list[News] = []
        self._unread: list[FromCoordinator] = []
        self._unbuilt: list[tuple[Callable[[], Report], bytes]] = []
        self._reports: list[bytes] = []
        self._reported_s, self._report_wall_s = float("-inf"), REPORT_WALL_S
        self._checked_s = float("-inf")
        self._last_check = of_worker(_LastCheck) or _LastCheck()
        self._was_away = False
        """Whether the coordinator may have missed messages, or be a new one."""
        self._follower = follower
        self._lifeline_redial, self._path = Redial(lifeline), PathCheck(lifeline, url)
        self._introduction: list[list[bytes]] = []
        """Messages before the start that no connection has taken yet."""
        self._awaits_welcome = False
        self._outbox: Outbox | None = None
        self._rejoin: Rejoin | None = None
        self._scheduled_until = self._correction_epoch = 0
        self._is_revoked = False
        self._keepalive_wall_s = 0
        self.num_checks = 0
        self.has_bye = False
        """Whether the coordinator wants nothing more of this process."""
        self._stopped_grace_s = START_GRACE_WALL_S
        self.on_report: Callable[[Report], None] = lambda _: None
        self.on_message: Callable[[FromCoordinator, bytes], None] = lambda *_: None
        """Called with each message of the coordinator and its binary part, as soon as they are read."""
        self.on_absence: Callable[[bool], None] = lambda _: None
        """Called amid the rounds when the coordinator has gone (True) or is back (False)."""
        self._is_amid_rounds = False
        self.finished: tuple[int, ...] = ()
        self.grace_s = float("inf")
        self.checkpoint_every = 0
        """Number of rounds between two checkpoints; 0: none."""

    @classmethod
    @contextmanager
    def open(
        cls, context: Context, url: str, terminated: threading.Event, key: JoinKey | None = None
    ) -> Iterator[Control]:
        """Connect to a coordinator; `terminated` is set from outside when this process should leave.

        key: None: connections are neither encrypted nor authenticated.
        """
        dealer, lifeline = _kept_alive(context, key), _kept_alive(context, key)
        # A routing id of its own, by which the coordinator recognises the device after a reconnect.
        dealer.set(zmq.ROUTING_ID, _random_id())
        lifeline.set(zmq.LINGER, 0)
        events = REDIAL_EVENTS | zmq.Event.HANDSHAKE_FAILED_AUTH
        with (
            dealer,
            lifeline,
            monitored(lifeline, events) as monitor,
            ConnectionFollower.open(dealer) as follower,
        ):
            control = cls(dealer, follower, lifeline, monitor, url, terminated, key)
            try:
                _connect(dealer, url)
                _connect(lifeline, url)
                yield control
            finally:
                dealer.set(zmq.LINGER, 0 if control.absent else round(FLUSH_WALL_S * 1000))

    @contextmanager
    def connect_again(self) -> Iterator[tuple[Socket, Socket]]:
        """Yield another connection of this device, and a monitor of its end; any thread may call this."""
        dealer = _kept_alive(self.socket.context, self._key)
        dealer.set(zmq.ROUTING_ID, self._id + _random_id())
        if self._keepalive_wall_s:
            _slow_down(dealer, self._keepalive_wall_s)
        dealer.set(zmq.TCP_MAXRT, round(1000 * FILE_STALL_WALL_S))
        try:
            with monitored(dealer, zmq.Event.DISCONNECTED) as lost:
                _connect(dealer, self._url)
                yield dealer, lost
        finally:
            dealer.close(linger=0)

    def resolve(self, url: str) -> str:
        """Return a URL with the coordinator's host, as this device dials it, in place of a missing one."""
        parts = urlsplit(url)
        return (
            tcp_url(urlsplit(self._url).hostname or "", parts.port or 0)
            if url and not parts.hostname
            else url
        )

    @property
    def absent(self) -> bool:
        """Whether the coordinator is disconnected right now: it is dead or unreachable."""
        while self._has_event(0):
            was_absent, found = self._absent_since is not None, recv_monitor_message(self._monitor)
            event = found["event"]
            self._lifeline_redial.note(event)
            self._is_revoked |= event == zmq.Event.HANDSHAKE_FAILED_AUTH and found["value"] == ZAP_REFUSED
            if event == zmq.Event.HANDSHAKE_SUCCEEDED:
                self._absent_since = None
            elif self._absent_since is None:
                self._absent_since, self._was_away = self._clock(), True
            if self._is_amid_rounds and self._was_away and was_absent != (self._absent_since is not None):
                self.on_absence(not was_absent)
        if not self._is_revoked:
            self._lifeline_redial.dial_if_due(self._url)
        return self._absent_since is not None

    @property
    def was_away(self) -> bool:
        """Whether the coordinator has gone since this device last joined it; a new one may be there."""
        _ = self.absent  # reads the events
        return self._was_away

    def _attend_connection(self) -> None:
        """Replace a connection that ZeroMQ has given up, and check the path of one that is stuck."""
        is_there, follower = not self.absent, self._follower
        self._must_rejoin()  # reads the events
        if follower.connection:
            self._introduction.clear()
        elif not self._is_revoked and follower.redial.dial_if_due(self._url):
            self._was_away |= self._rejoin is not None
            lost, self._introduction = self._introduction, []
            for parts in lost:
                self._send(parts)
        if (now_s := self._clock()) >= self._path.next_look_s:
            one = follower.connection if is_there else None
            is_stuck = one is not None and one.refresh() and (self._awaits_welcome or one.is_stalled)
            self._path.update(now_s, is_stuck=is_stuck)

    def join(
        self,
        wait_wall_s: float,
        torchrun: TorchrunEnv | None = None,
        *,
        device: int | None = None,
        worker: int | None = None,
        has_answered: bool = False,
    ) -> Welcome:
        """Send Hello and wait for Welcome; raises BadInput if the coordinator does not answer, or refuses.

        device, worker: the number to ask for; not used if torchrun has assigned a rank. has_answered: whether
        the coordinator was there a moment ago; raises Leave if it no longer is.
        """
        rank, world_size = (torchrun.rank, torchrun.world_size) if torchrun else (device, None)
        host = socket.gethostname()
        self.send(Hello(pid=os.getpid(), host=host, rank=rank, world_size=world_size, worker=worker))
        self._awaits_welcome = True
        deadline = self._clock() + wait_wall_s
        answer = self._receive(min(deadline, self._clock() + NAME_WALL_S))
        if answer is None and has_answered:
            answer = self._receive_unless_gone(deadline)
        elif answer is None:
            self.check()
            self._refuse_unknown_host()
            answer = self._receive(deadline)
        match answer:
            case Welcome():
                self._awaits_welcome, self._introduction = False, []
                if self.absent:  # the lifeline may still be dialing
                    self._absent_since = self._clock()
                runtime = answer.experiment.runtime
                self.grace_s = min(START_GRACE_WALL_S, runtime.coordinator_grace_s)
                every = answer.experiment.checkpoint_every
                self.checkpoint_every = 0 if every == "auto" else every
                if runtime.keepalive_wall_s:
                    self._use_keepalive(runtime.keepalive_wall_s)
                return answer
            case Refuse():
                raise BadInput(f"the coordinator at {self._url} refused: {answer.reason}")
            case Stop() if answer.failure:
                raise Leave(f"stopped by the coordinator before the start: {answer.failure}")
            case None:
                self.check()
                raise BadInput(
                    f"no coordinator responded at {self._url} within {wait_wall_s:g} s (--connect-wall-s; "
                    f"protocol {PROTOCOL_VERSION}); is `hearsay run` running there, with this "
                    f"{'key file or secret' if self.has_key else '--insecure'}?"
                )
            case _:
                raise RunError(f"the coordinator at {self._url} replied to Hello with {answer.kind}")

    def _use_keepalive(self, wall_s: int) -> None:
        """Dial again with the experiment's interval, since ZeroMQ applies options only to later dials."""
        self._keepalive_wall_s = wall_s
        self._wait_for_lifeline()  # so that no event of the old connection comes later
        self._follower.has_lost_one()
        self._follower.connection, self._absent_since = None, self._clock()
        for one in (self.socket, self._lifeline):
            one.disconnect(self._url)
            _slow_down(one, wall_s)
            one.connect(self._url)
        self._wait_for_lifeline()
        self._lifeline.get(zmq.EVENTS)  # the old connection ends only once its socket is used again

    def _wait_for_lifeline(self) -> None:
        deadline = self._clock() + GONE_WALL_S
        while self.absent and self._clock() < deadline:
            self._has_event(round(1000 * SLICE_WALL_S))

    def _receive_unless_gone(self, deadline: float) -> FromCoordinator:
        """Return the answer to Hello; raises Leave if the coordinator has gone, or stays silent."""
        while self._clock() < deadline:
            if answer := self._receive(min(deadline, self._clock() + SLICE_WALL_S)):
                return answer
            self.check()
            away_s = 0.0 if self._absent_since is None else self._clock() - self._absent_since
            if self._was_away or away_s > GONE_WALL_S:  # a new coordinator would not get the Hello
                break
        raise Leave(
            f"the coordinator at {self._url} no longer responds: its run has ended or was interrupted while "
            "this site was loading; start the site again to wait for the next one"
        )

    def _refuse_unknown_host(self) -> None:
        """Raise BadInput if the coordinator's host name does not resolve."""
        host = urlsplit(self._url).hostname or ""
        try:
            look_up(host)
        except OSError as error:
            raise BadInput(
                f"--coordinator {self._url}: host {host} not found ({error.strerror}); correct "
                f"the name, or check the coordinator's output: it may not have started, or have ended"
            ) from error

    def offer_header(self, header: Header, wait_wall_s: float) -> Schema | None:
        """Send the column names and wait until they are accepted; return the schema if it is fixed already.

        Raises as `wait_for_start` does.
        """
        self.send(HeaderRead(header=header))
        return self._wait_for((HeaderAccepted,), wait_wall_s).encoding

    def send_summary(self, summary: DataSummary) -> None:
        """Tell the coordinator of this device's data; raises BadInput if that is too much."""
        for message in in_pieces(summary):
            self.send(message)

    def wait_for_schema(self, wait_wall_s: float) -> Schema:
        """Wait until all devices have sent their summaries; raises as `wait_for_start` does."""
        return self._wait_for((DataAgreed,), wait_wall_s).encoding

    def wait_for_start(self, wait_wall_s: float) -> Start | ChangeAddress:
        """Wait until all devices are ready, or until the coordinator asks for another address.

        Raises Leave if the run ends before it begins, BadInput if it goes on without this device's data.
        """
        kinds: tuple[type[Start | ChangeAddress], ...] = (Start, ChangeAddress)
        return self._wait_for(kinds, wait_wall_s)

    def _wait_for[Answer: Message](self, kinds: tuple[type[Answer], ...], wait_wall_s: float) -> Answer:
        deadline = self._clock() + wait_wall_s
        while self._clock() < deadline:
            self.check()
            message = self._receive(min(deadline, self._clock() + SLICE_WALL_S))
            if isinstance(message, kinds):
                return message
            if isinstance(message, Working):
                deadline = self._clock() + wait_wall_s
            if isinstance(message, Stop) and message.bad_input:
                raise _error_of(message)
            if isinstance(message, Stop | Bye):
                why = message.failure if isinstance(message, Stop) else ""
                raise Leave(f"stopped by the coordinator before the start{why and f': {why}'}")
        raise RunError(f"the run did not start within {wait_wall_s:g} s")

    def begin(self, welcome: Welcome, ready: Ready) -> None:
        """Continue without the coordinator from now on, for as long as the experiment says."""
        self.grace_s = welcome.experiment.runtime.coordinator_grace_s
        self._stopped_grace_s = welcome.experiment.runtime.liveness_wall_s
        self._is_amid_rounds, self._introduction = True, []
        if current_turn():
            runtime = welcome.experiment.runtime
            by_size_wall_s = worker_size(welcome.experiment) / DEVICES_PER_REPORT_WALL_S
            self._report_wall_s = max(
                min(WORKER_REPORT_WALL_S, runtime.heartbeat_wall_s),
                min(by_size_wall_s, runtime.liveness_wall_s / 4),
            )
        self._outbox = Outbox(welcome.run_dir if sees_run_folder(welcome) else "", welcome.device)
        self._rejoin = Rejoin(
            run_id=welcome.run_id,
            device=welcome.device,
            incarnation=welcome.incarnation,
            pid=os.getpid(),
            host=socket.gethostname(),
            ready=self.gate.without_texts(ready),
        )

    def ask_for_schedule(self, gains: Gains, wait_wall_s: float) -> Schedule | None:
        """Send the SNRs of the neighbours; return the coordinator's schedule for the rounds from this one on.

        None if no answer comes in time, or the coordinator is away. Raises Leave as `news` does.
        """
        schedule = None
        if self._ensure_joined():
            self.send(gains)
            deadline = self._clock() + wait_wall_s
            while schedule is None and self._clock() < deadline and not (self.absent or self._was_away):
                message = self._receive(min(deadline, self._clock() + SLICE_WALL_S))
                if isinstance(message, Schedule) and message.round == gains.round:
                    schedule = message
                if isinstance(message, Working) and message.round <= gains.round:
                    deadline = self._clock() + wait_wall_s
                self._handle_control(message)
                self.check()
            if schedule is None and self._clock() >= deadline:
                self.say_given_up(())
        self._scheduled_until = gains.round + 1
        return schedule

    def say_given_up(self, devices: Collection[int]) -> None:
        """Tell the coordinator of a timeout, ahead of the report of the round that it has changed."""
        if self._ensure_joined():
            self.send(Waiting(given_up=tuple(devices)))

    def say_working(self, working: Working | None) -> None:
        """Send a heartbeat; amid the rounds, raises as `news` does."""
        if self._ensure_joined() and working:
            self.send(working)
        self.others_work()
        self.check()
        if self._rejoin is not None:
            self._news = self.news()

    def say_cut_off(self) -> None:
        """Send a heartbeat, which the coordinator answers with the neighbours that have finished."""
        if self._ensure_joined():
            self.send(Waiting(is_cut_off=True))

    def others_work(self) -> bool:
        """Say whether a heartbeat has come, and answer it; other messages wait for their usual reader."""
        arrived: list[FromCoordinator] = []
        while (one := self._receive(0)) is not None:
            arrived.append(one)
        self._unread = [message for message in arrived if not isinstance(message, Working)]
        if has_sign := len(self._unread) < len(arrived):
            self.send(Waiting())
        return has_sign

    def news(self) -> list[News]:
        """Return what the coordinator has reported of other devices since the last call.

        Raises Leave when the device must stop, or RunError if it must stop because the run has failed.
        """
        self._send_reports_if_due()
        while self._unread or self._has_message(0):
            self._handle_control(self._receive(0))
        self.check()
        news, self._news = self._news, []
        return news

    def _handle_control(self, message: FromCoordinator | None) -> None:
        if isinstance(message, News):
            self._news.append(message)
            if isinstance(message, ResetCorrections):
                self._correction_epoch = message.correction_epoch
            elif isinstance(message, Working):
                self.send(Waiting())
        elif isinstance(message, Logged):
            if self._outbox:
                self._outbox.forget(message.rounds)
        elif isinstance(message, Refuse):  # by a new coordinator
            self._was_away = True
        elif isinstance(message, NeighboursFinished):
            self.finished = message.devices
        elif isinstance(message, CheckpointEvery):
            self.checkpoint_every = message.rounds
        elif isinstance(message, Stop) and message.failure:
            raise _error_of(message)
        elif isinstance(message, Stop | Bye):
            raise Leave("stopped by the coordinator")

    def wait(self, wall_s: float) -> None:
        """Wait for a message from the coordinator, at most for so long."""
        self._has_message(ceil(1000 * wall_s))

    def check(self) -> None:
        """Raise Leave if this process was terminated, or the coordinator has been away beyond the grace.

        Raises BadInput if the coordinator no longer admits its key.
        """
        self.num_checks += 1
        if self._terminated.is_set():
            raise Terminated("terminated")
        now_s = monotonic()
        # A lost coordinator concerns all devices of a worker, so one of them looks for the others.
        is_checked = (
            now_s - self._last_check.at_s < CHECK_WALL_S and now_s - self._checked_s < self._report_wall_s
        )
        if self._is_amid_rounds and self._absent_since is None and is_checked:
            return
        self._checked_s = now_s
        self._attend_connection()
        self._last_check.at_s = float("-inf") if self.absent else now_s
        if self._absent_since is not None:
            if self._is_revoked:
                raise SiteUnusable(REVOKED)
            away_s = self._clock() - self._absent_since
            if away_s > self.grace_s:
                raise Leave(f"the coordinator has been unreachable for {away_s:.1f} s")

    def keeps_waiting(self) -> bool:
        """Rejoin a coordinator that has returned; return whether to wait for it any longer."""
        self._send_reports_if_due()
        if self.absent:  # its last message may have ended the run
            self._unread = list(iter(lambda: self._receive(0), None))
        try:
            self.check()
        except Leave:
            return False
        return True

    def wait_for_bye(self, done: Done, attend: Callable[[], object] = tuple) -> None:
        """Send Done, and wait until all devices are done: neighbours may still need this device's sockets.

        The device waits for a stopped coordinator. It waits for a dead one only with messages that are in no
        file, at most for the grace time. attend: is called meanwhile.
        """
        said = self.send_last(done)
        while not (self.has_bye or self._terminated.is_set()):
            attend()
            if is_there := self._ensure_joined():
                self._send_reports()  # after a rejoin, Done is among them
            message = self._receive(self._clock() + SLICE_WALL_S)
            if isinstance(message, Bye):  # it may arrive after the lifeline was lost
                return
            has_parts = self._outbox is not None and bool(self._outbox.parts)
            if message is None and not is_there and not (has_parts and self.keeps_waiting()):
                return
            said = said or self.send(done)

    @property
    def has_reported(self) -> bool:
        """Whether this process has sent the report of a round."""
        return self._reported_s > float("-inf")

    def report(self, build: Callable[[], Report], sample: bytes, *, is_urgent: bool = False) -> None:
        """Send the report of a round.

        Reports in quick succession are built together and share a message, which saves time at both ends.
        """
        self._unbuilt.append((build, sample))
        if is_urgent or not current_turn():  # a worker's device sends them when it next looks for news
            self._send_reports_if_due(is_urgent=is_urgent)

    def _build_reports(self) -> None:
        unbuilt, self._unbuilt = self._unbuilt, []
        previous = b""
        for build, own in unbuilt:
            # The rounds of an idle client have equal samples, of which a message contains only the first.
            is_repeated = own == previous
            sample = previous if is_repeated else own
            previous = sample
            report = build()
            self.on_report(report)
            line = pack(self.gate.release_report(report, len(sample) // PARAMETER_BYTES))
            self._reports += deflate(line) if self._deflates else line, b"" if is_repeated else sample
            if self._outbox:
                self._outbox.add_report(report.round, line, sample)

    def _send_reports_if_due(self, *, is_urgent: bool = False) -> None:
        is_due = is_urgent or monotonic() - self._reported_s >= self._report_wall_s
        if is_due or self._was_away:
            self._ensure_joined()
        if is_due:
            self._send_reports()

    def _send_reports(self) -> None:
        self._build_reports()
        if not self._reports or self._must_rejoin():  # a later report would make it ignore the lost ones
            return
        self._reported_s = monotonic()
        # Reports are dropped if the coordinator is stopped for so long that the limit is reached.
        if self._send(self._reports) or sum(map(len, self._reports)) > MAX_KEPT_BYTES:
            self._reports = []

    def send(self, message: Message, payload: bytes = b"") -> bool:
        """Queue a message behind all reports; False if the queue is full, since none were read for long."""
        self._send_reports()
        line = pack(self.gate.release(message))
        return self._send([line, payload] if payload else [line])

    def send_last(self, message: Scored | Done | Failed) -> bool:
        """Send a message that follows the rounds, or leave it to a new coordinator."""
        self._is_amid_rounds = False
        self._build_reports()
        line = pack(self.gate.release(message))
        if self._outbox:
            self._outbox.add_last(line)
        if not self._ensure_joined():
            return True
        self._send_reports()
        return self._send([line])

    def _ensure_joined(self) -> bool:
        """Return whether the coordinator is there; after an absence, rejoin first.

        Without a coordinator, reports wait in a file or in memory. Raises Leave if the folder was deleted.
        """
        is_there = not self.absent
        if self._outbox is None or self._rejoin is None or (is_there and not self._must_rejoin()):
            return is_there
        self._build_reports()
        try:
            self._outbox.save()
        except FileNotFoundError as error:
            raise Leave("the coordinator is unreachable, and the run folder was deleted") from error
        self._reports = []
        # Only a Rejoin delivers the outbox, so one is due even if the lifeline has never been connected.
        self._was_away = True
        if is_there:
            self._replace_lost_connection()
            self._outbox.release()
            self._was_away = False
            changes = {
                "scheduled_until": self._scheduled_until,
                "checkpoint_every": self.checkpoint_every,
                "correction_epoch": self._correction_epoch,
            }
            self._send([pack(self._rejoin.model_copy(update=changes))])
            self._reports = self._outbox.parts
        return is_there

    def _must_rejoin(self) -> bool:
        """Say whether messages of the rounds may be lost; their connection can end before the lifeline."""
        self._was_away |= self._follower.has_lost_one() and self._rejoin is not None
        return self._was_away and self._rejoin is not None

    def _replace_lost_connection(self) -> None:
        """Dial again if the connection has lost its path, as after a change of this host's address.

        It has unacknowledged bytes, so it sends no keepalives, and TCP would keep trying for many minutes.
        """
        old = self._follower.connection
        if old and old.refresh() and old.state.silent_wall_s > MAX_UNANSWERED * KEEPALIVE_WALL_S:
            self.socket.set(zmq.LINGER, 0)  # the outbox has all that is dropped
            self.socket.disconnect(self._url)
            # ZeroMQ keeps the old connection until the socket is used again. After a reset, it would dial
            # with the same routing id, and the coordinator would never read the new connection.
            deadline = self._clock() + GONE_WALL_S
            while old.has_descriptor and self._clock() < deadline:
                self.socket.poll(CLOSE_POLL_MS)
            self.socket.connect(self._url)
            self._follower.connection = None

    def _send(self, parts: list[bytes]) -> bool:
        if self._rejoin is None:
            self._introduction.append(parts)
        try:
            self.socket.send_multipart(parts, flags=zmq.NOBLOCK)
        except zmq.Again:
            return False
        return True

    def _receive(self, deadline: float) -> FromCoordinator | None:
        if self._unread:
            return self._unread.pop(0)
        while True:
            left_s = max(0.0, deadline - self._clock())
            if not self._has_message(round(min(left_s, SLICE_WALL_S) * 1000)):
                if left_s:
                    self._attend_connection()
                if left_s <= SLICE_WALL_S or self._terminated.is_set():
                    return None
                continue
            head, *payload = self.socket.recv_multipart()
            try:
                message = from_coordinator(head)
            except FrameError as error:
                raise OtherProtocol(
                    f"{self._url} does not use protocol {PROTOCOL_VERSION}: {error}"
                ) from error
            if isinstance(message, Stop | Bye):  # no other coordinator will ask for this process
                self.grace_s = min(self.grace_s, self._stopped_grace_s)
                self.has_bye |= isinstance(message, Bye)
            self.on_message(message, b"".join(payload))
            return message


def _error_of(stop: Stop) -> HearsayError:
    return (SiteUnusable if stop.is_final else BadInput if stop.bad_input else RunAborted)(stop.failure)


def _poller(socket: Socket) -> Callable[[int], object]:
    """Return a function that waits so many milliseconds for a message; `Socket.poll` sets up each time."""
    poller = Poller()
    poller.register(socket, zmq.POLLIN)
    return poller.poll


def _random_id() -> bytes:
    return secrets.token_bytes(DEVICE_ID_BYTES).replace(b"\0", b"\1")


def _kept_alive(context: Context, key: JoinKey | None) -> Socket:
    """Create a socket that loses its connection once the host at the other end no longer answers."""
    dealer: Socket = context.socket(zmq.DEALER)
    if key is not None:
        use_key(dealer, key, key.coordinator)
    dealer.set(zmq.CONNECT_TIMEOUT, CONNECT_TIMEOUT_MS)
    dealer.set(zmq.TCP_KEEPALIVE, 1)
    dealer.set(zmq.TCP_KEEPALIVE_IDLE, KEEPALIVE_WALL_S)
    dealer.set(zmq.TCP_KEEPALIVE_INTVL, KEEPALIVE_WALL_S)
    dealer.set(zmq.TCP_KEEPALIVE_CNT, MAX_UNANSWERED)
    return dealer


def _slow_down(dealer: Socket, wall_s: int) -> None:
    """Probe an idle connection, and dial an absent coordinator, only every wall_s."""
    dealer.set(zmq.TCP_KEEPALIVE_IDLE, wall_s)
    dealer.set(zmq.TCP_KEEPALIVE_INTVL, 3 * KEEPALIVE_WALL_S)  # an idle modem takes seconds to wake up
    dealer.set(zmq.RECONNECT_IVL_MAX, 1000 * wall_s)


def _connect(dealer: Socket, url: str) -> None:
    try:
        parts = urlsplit(url)
        if parts.scheme != "tcp" or not parts.hostname or not parts.port:
            raise ValueError("not an address")
        dealer.set(zmq.IPV6, needs_ipv6(url))
        dealer.connect(url)
    except (ValueError, zmq.ZMQError) as error:
        raise BadInput(
            f"--coordinator {url}: {error}; use tcp://HOST:PORT, with brackets around an IPv6 address"
        ) from error


def as_failed(error: HearsayError, gate: Gate) -> Failed:
    """Return the last message of a device that ends with an error."""
    return Failed(
        reason=gate.release_reason(error, str(error)),
        bad_input=isinstance(error, BadInput),
        missed=error.missed if isinstance(error, PeerLost) else (),
        was_stopped=isinstance(error, RunAborted),
        is_policy_refusal=isinstance(error, PolicyRefusal),
    )
