"""The supervisor of a device without a coordinator."""

import sys
import threading
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from hashlib import blake2b
from importlib.metadata import version
from math import ceil, inf
from time import monotonic, time_ns

from coordinator.control.checkpoints import CheckpointSchedule
from coordinator.control.correction_balance import CorrectionBalance
from coordinator.control.start.data_agreement import changed_data
from hearsay.standalone.differences import common_settings
from hearsay.standalone.neighbourhood import Beginning, Neighbourhood
from hearsay.standalone.past import Past
from hearsay.standalone.presence_thread import PresenceThread
from hearsay.standalone.site_log import SiteLog
from hearsay.standalone.starts import StartPlanner
from node.control.control import SLICE_WALL_S, Terminated
from protocol.data.schema import DataSummary, Schema
from protocol.data.schema_fit import check_fit
from protocol.errors import BadInput, RunError
from protocol.experiment.base.site_files import of_device
from protocol.host.notes import warn
from protocol.wire.messages.base import PROTOCOL_VERSION, Message, Working
from protocol.wire.messages.from_coordinator import DeviceDied, Neighbour, News, Schedule, Start, Welcome
from protocol.wire.messages.from_device import Done, Failed, Gains, Ready, Report, Scored
from protocol.wire.presence import Introduction, Starter

QUIET_WALL_S = 2.0
"""Least time before a line that says what the device waits for, and between two such lines."""


@dataclass(kw_only=True)
class Standalone:
    """A `Supervisor` that learns from the neighbours what a coordinator would send, and keeps its own log."""

    welcome: Welcome
    planner: StartPlanner
    links: dict[int, Neighbour]
    thread: PresenceThread
    log: SiteLog
    has_key: bool
    schema: Schema | None
    past: Past
    is_site: bool
    wait_wall_s: float | None
    terminated: threading.Event
    on_ready: Callable[[Introduction], None] = lambda _: None
    on_report: Callable[[Report], None] = lambda _: None
    has_reported: bool = False
    num_checks: int = 0
    expected_keys: dict[int, str | None] = field(default_factory=dict)
    _summary: DataSummary | None = None
    """Of data that only this device has."""
    _ready: Ready | None = None
    _start: Start | None = None
    _started_s: float = 0.0
    _absent: set[int] = field(default_factory=set)
    _worked_s: float = -inf
    """When the heartbeat of a slow device last arrived."""
    _num_reports: int = 0
    _balance: CorrectionBalance = field(default_factory=CorrectionBalance)
    _checkpoints: CheckpointSchedule = field(default_factory=lambda: CheckpointSchedule(is_automatic=True))

    @property
    def absent(self) -> bool:
        """Whether the device joins and no other one is slow; its wait for parameters then has a deadline."""
        joins = self._start is not None and self._start.resume is not None and not self.has_reported
        return joins and monotonic() > self._worked_s + self.welcome.experiment.runtime.liveness_wall_s

    @property
    def checkpoint_every(self) -> int:
        """Rounds between two checkpoints; `auto` gives a power of two, so that most are common to all."""
        every = self.welcome.experiment.checkpoint_every
        if every != "auto":
            return every
        return self._checkpoints.every and 1 << (self._checkpoints.every - 1).bit_length()

    @property
    def finished(self) -> set[int]:
        """The neighbours that are done or revoked."""
        with self.thread.locked() as state:
            return state.finished

    def say_cut_off(self) -> None:
        """Do nothing: presences are heartbeats, and show who has finished."""

    def no_run_left(self, why: str) -> BadInput:
        """Return the error that ends the restarts of a site; its exit code stops units of all releases."""
        alone = f"; its model in {self.log.folder} had no exchange near the end" * self.past.ended_alone
        return BadInput(f"no run is left to join: {why}{alone}; for another run, invite all sites again")

    def resolve(self, url: str) -> str:
        """Return the URL: that of a separate relay has a host."""
        return url

    def send_summary(self, summary: DataSummary) -> None:
        """Keep the summary of the device's own data; it does not leave the site."""
        self._summary = summary if summary.is_local else None

    def wait_for_schema(self, wait_wall_s: float) -> Schema:
        """Return the given schema; raises BadInput if there is none, or if the data do not fit it."""
        assert self._summary is not None
        data = self.welcome.experiment.data
        where = f"data.file = {of_device(data.file, self.welcome.device)}" if data.file else "data.kind"
        if self.schema is None:
            raise BadInput(
                f"{where}: devices with their own data need a coordinator to agree on a schema, or "
                "invitations that carry one (hearsay invite --no-coordinator)"
            )
        try:
            warnings = check_fit(self._summary, self.schema, data)
        except BadInput as error:
            raise BadInput(f"{where}: {error}") from error
        for line in (*self._summary.warnings, *warnings):
            warn(f"{where}: {line}")
        return self.schema

    def send(self, message: Message) -> bool:
        """Log a message; Ready also connects the device to its neighbours, or raises BadInput."""
        self.log.add(message)
        if isinstance(message, Ready):
            experiment = self.welcome.experiment
            is_changed = self.past.fingerprint not in ("", message.fingerprint)
            if is_changed and not (self._summary and experiment.data.allow_new_rows):
                raise changed_data(experiment, self.welcome.device)
            self._ready = message
            state = self._create_state(message)
            self.on_ready(state.introduction)
            self.thread.start(state)
        return True

    def _create_state(self, ready: Ready) -> Neighbourhood:
        welcome = self.welcome
        shown = {"warnings": (), "fingerprint": "" if self._summary else ready.fingerprint}
        return Neighbourhood(
            experiment=welcome.experiment,
            device=welcome.device,
            version=f"{version('hearsay')}, protocol {PROTOCOL_VERSION}",
            own=Starter(
                process=time_ns(),
                num_samples=ready.num_samples,
                flops_per_sample=ready.flops_per_sample,
                optimiser=ready.optimiser,
                frozen_hash=ready.frozen_hash,
                stored=ready.stored,
                saved_rounds=self.past.saved_rounds,
                network=blake2b(f"{welcome.run_id} {ready.network}".encode(), digest_size=8).hexdigest(),
            ),
            introduction=Introduction(
                incarnation=welcome.incarnation,
                ready=ready.model_copy(update=shown),
                settings=common_settings(welcome.experiment, self.planner.network),
            ),
            graph=self.planner.network.graph,
            links=self.links,
            public_keys=self.expected_keys,
            needs_company=self.past.ended_alone,
        )

    def wait_for_start(self, wait_wall_s: float) -> Start:
        """Wait until enough devices are ready, or a neighbour runs; raises RunError after the deadline."""
        assert self._ready is not None
        runtime = self.welcome.experiment.runtime
        if self._returns:  # its neighbours may only be out of reach
            least_s = runtime.liveness_wall_s if self.past.ended_alone else wait_wall_s
            wait_wall_s = max(least_s, runtime.outage_wall_s)
        beginning = self._wait_for_beginning(wait_wall_s if self.wait_wall_s is None else self.wait_wall_s)
        start, scheduler = self.planner.plan(beginning, self._ready, self.past)
        self.log.start(start, self.planner.network, scheduler.warnings)
        if self._ready.processor.startswith("cuda"):
            sys.stderr.write(f"hearsay: device {self.welcome.device} computes on {self._ready.processor}\n")
        for event in () if start.resume else scheduler.planned:
            self.log.add(event)
        if beginning.joins:
            self._balance.disturb([self.welcome.device])
        self._start, self._started_s, self._absent = start, monotonic(), set(beginning.absent)
        return start

    @property
    def _returns(self) -> bool:
        return self.is_site and self.past.num_processes > 0

    def _wait_for_beginning(self, wait_wall_s: float) -> Beginning:
        thread, said, said_s = self.thread, "", 0.0
        while True:
            thread.has_advanced.clear()
            self.check()
            with thread.locked() as state:
                if state.beginning:
                    return state.beginning
                awaited, has_company = state.describe_wait(), state.has_company
            if thread.now_s > wait_wall_s:
                if self._returns and (self.past.ended_alone or not has_company):
                    raise self.no_run_left(
                        f"device {self.welcome.device} has waited {wait_wall_s:g} s for {awaited}"
                    )
                raise RunError(
                    f"device {self.welcome.device} has waited {wait_wall_s:g} s for {awaited}; start the "
                    f"missing devices, check that their ports are open, or raise runtime.join_wall_s"
                    + "; revoke those that have finished or are gone (hearsay invite --revoke)"
                    * self._returns
                )
            if awaited != said and thread.now_s >= said_s + QUIET_WALL_S:
                said, said_s = awaited, thread.now_s
                sys.stderr.write(f"hearsay: device {self.welcome.device} waits for {awaited}\n")
            thread.has_advanced.wait(SLICE_WALL_S)

    def begin(self, welcome: Welcome, ready: Ready) -> None:
        """Do nothing: the neighbours know of the start already."""

    def news(self) -> list[News]:
        """Return what has happened to other devices since the last call; raises as `check`."""
        self.check()
        news = self.thread.take_news()
        for message in news:
            if isinstance(message, DeviceDied) and message.device in self._absent:
                self._absent.remove(message.device)  # it may only be late, or not connected yet
            else:
                self.log.add(message)
            if isinstance(message, Working):
                self._worked_s = monotonic()
        return news

    def wait(self, wall_s: float) -> None:
        """Wait for news, at most for so long."""
        self.thread.bell.poll(ceil(1000 * wall_s))

    def check(self) -> None:
        """Raise Terminated after a signal, or the error with which the device must end."""
        self.num_checks += 1
        if self.terminated.is_set():
            raise Terminated("terminated")
        if self.thread.failure:
            raise self.thread.failure

    def keeps_waiting(self) -> bool:
        """Return False if the device must stop."""
        return not (self.terminated.is_set() or self.thread.failure)

    def ask_for_schedule(self, gains: Gains, wait_wall_s: float) -> Schedule | None:
        """Return the first tree or ring again; after any fault None, since no one could plan a new one."""
        first = self._start.schedule if self._start else None
        with self.thread.locked() as state:
            return Schedule(round=gains.round, place=first.place) if first and not state.epoch else None

    def say_given_up(self, devices: Collection[int]) -> None:
        """Do nothing: without a coordinator, the run always goes on."""

    def say_working(self, working: Working | None) -> None:
        """Send a heartbeat, which spreads to all devices; raises as `check`."""
        self.check()
        if working and self._start is not None:
            with self.thread.locked(changes=True) as state:
                if not state.is_covered(working.round, self.thread.now_s):
                    state.note_work(state.device, time_ns(), working.round, self.thread.now_s)

    def others_work(self) -> bool:
        """Say whether the heartbeat of a slow device has arrived since the news were last read."""
        if self._start is None:
            return False
        with self.thread.locked() as state:
            num_news = len(state.news)
            state.news = [message for message in state.news if not isinstance(message, Working)]
            return len(state.news) < num_news

    def report(self, build: Callable[[], Report], sample: bytes, *, is_urgent: bool = False) -> None:
        """Log the report of a round; reset the corrections once all frames arrive again after a fault."""
        report = build()
        self.log.add(report, sample)
        self.on_report(report)
        self._num_reports += 1
        self._checkpoints.receive(report, run_wall_s=monotonic() - self._started_s, rounds=self._num_reports)
        if not self.has_reported:
            self.has_reported = True
            with self.thread.locked(changes=True) as state:
                state.enter("running")
        if self._balance.receive(report):
            self._balance.begin_anew()
            with self.thread.locked(changes=True) as state:
                state.reset_corrections()

    def send_last(self, message: Scored | Done | Failed) -> bool:
        """Log a message that follows the rounds."""
        return self.send(message)

    def wait_for_bye(self, done: Done, attend: Callable[[], object] = tuple) -> None:
        """Log Done, and wait until each neighbour is done or dead; attend: is called meanwhile."""
        self.send_last(done)
        if not self.keeps_waiting():  # the neighbours take that for a death, and the device may return
            return
        with self.thread.locked(changes=True) as state:
            state.enter("done")
        while self.keeps_waiting():
            self.thread.has_advanced.clear()
            attend()
            with self.thread.locked() as state:
                if not state.is_needed:
                    return
            self.thread.has_advanced.wait(SLICE_WALL_S)
