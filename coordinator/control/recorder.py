"""Turns what happens in a run into events, for the event log and the live view."""

import sys
from contextlib import suppress
from dataclasses import replace
from time import monotonic
from typing import Protocol

from coordinator.control.member import Member
from coordinator.control.roster import Roster
from coordinator.results.folder.resume_point import find_planned_kill
from coordinator.results.folder.round_log import RoundLog
from coordinator.results.folder.run_folder import COMPARE, RunFolder
from coordinator.results.folder.start_event import start_event, with_notes
from coordinator.results.folder.superseded import SUPERSEDED
from coordinator.results.log.events import (
    CoordinatorLost,
    DataChanged,
    Died,
    Ended,
    Event,
    Finished,
    Joined,
    Left,
    Returned,
    Started,
    Thinned,
    Warned,
    closing_events,
    sum_by_way,
)
from coordinator.results.summary.accidents import accident_warnings
from coordinator.results.summary.validity import late_warnings, missing_models, privacy_spent, spent_budgets
from protocol.errors import BadInput
from protocol.host.loss import Cause, Loss
from protocol.wire.frame import PARAMETER_BYTES
from protocol.wire.messages.from_device import Done, Ready, Report

KILLED: tuple[Cause, ...] = ("killed", "unknown_exit", "restarted", "disconnected")
"""Causes of a death that a planned kill can have."""


class View(Protocol):
    """A live display of a run."""

    shows_scores: bool
    """Whether to warn of score and reach at once; benchmarks do not train, and sweeps warn after a point."""

    def show(self, event: Event) -> None:
        """Show an event."""

    def tick(self) -> None:
        """Redraw if it is due."""


class Recorder:
    """Records the events of one run; `launched_s`: start of its first process."""

    def __init__(
        self,
        roster: Roster,
        folder: RunFolder,
        view: View,
        *,
        launched_s: float,
        warnings: tuple[str, ...] = (),
        at_sites: bool = False,
    ) -> None:
        self._launcher_warnings = warnings
        self._at_sites = at_sites
        self._roster = roster
        self._folder = folder
        self._view = view
        self._launched_s = launched_s
        self._started_s = launched_s
        self._rounds: RoundLog | None = None
        """None before the start."""
        self._num_printed = 0
        self._resumed: set[int] = set()
        """Scripts that continue an interrupted run, until the log has a new round of theirs."""

    @property
    def has_started(self) -> bool:
        """Whether reports can be recorded."""
        return self._rounds is not None

    def note(self, event: Event, line: bytes | None = None) -> None:
        """Add an event to the log; line: the JSON of a report, as its device sent it."""
        self._folder.record(event, line)
        if event.kind in ("report", "warned"):
            self._print_new_warnings()
        self._view.show(event)

    def closed(self, member: Member, done: Done) -> None:
        """Record the warnings and the verdict with which a device has ended."""
        if self.has_started:
            for event in closing_events(member.device, done):
                self.note(event)

    def _print_new_warnings(self) -> None:
        if len(warnings := self._folder.history.device_warnings) > self._num_printed:
            for line in warnings.lines()[self._num_printed :]:
                sys.stderr.write(f"hearsay: warning: {line}\n")
            self._num_printed = len(warnings)

    def started(self) -> None:
        """Record the start of the rounds, or that an interrupted run continues."""
        self._started_s = monotonic() - self._folder.resumes_at.wall_s
        members = self._roster.members
        ready = {m.device: m.ready for m in members if m.ready is not None}
        started = start_event(
            self._roster.experiment,
            self._roster.network,
            ready,
            {m.device: m.pid for m in members},
            run_id=self._roster.run_id,
            correction_step=self._roster.correction_step,
            startup_wall_s=monotonic() - self._launched_s,
            at_sites=self._at_sites,
            has_fixed_placement=self._folder.has_fixed_placement,
        )
        point, data = self._folder.resumes_at, self._roster.data
        self._folder.begin(data)
        self._num_printed = len(self._folder.history.device_warnings) if point.is_open else 0
        if point.continues:  # the log has it from the first start
            self._show_earlier_rounds(started)
            point = replace(point, rounds=self._roster.first_round)
            resumed = point.resumed(pids=started.pids, absent=started.absent, processors=started.processors)
            if started.client_names and not self._folder.history.started.client_names:
                resumed = resumed.model_copy(update=started.model_dump(include={"num_test", "client_names"}))
            has_new_edges = started.links_change and started.edges != self._folder.history.started.edges
            self.note(resumed.model_copy(update={"edges": started.edges}) if has_new_edges else resumed)
            if self._launcher_warnings:
                self.note(Warned(device=min(ready), warnings=self._launcher_warnings))
            self._resumed = {
                device
                for device, one in ready.items()
                if point.is_open and not (one.stored and one.stored.epochs)
            }
            if point.is_open and not any(one.stored for one in ready.values()):
                sys.stderr.write(
                    "hearsay: no stored model is restored, so the scripts start from their own weights; the "
                    f"earlier models stay in {self._folder.path / SUPERSEDED} until the run has finished\n"
                )
        else:
            early = self._roster.new_data  # of devices that came between the agreement and the start
            warnings = (
                *self._launcher_warnings,
                *ready[min(ready)].warnings,
                *self._roster.warnings(),
                *(line for device in sorted(early) for line in early.pop(device).warnings),
            )
            noted = with_notes(started, self._roster.experiment, data, warnings)
            self._folder.record(noted.model_copy(update={"is_restart": self._folder.is_resumed}))
            is_repetition = self._folder.path.parent.name == COMPARE  # the first run has shown the notes
            self._view.show(started if is_repetition else noted)
        for member in members:
            if member.ready is not None:
                self._note_arrival(member, member.ready)
        self._begin_rounds()

    def take_over(self) -> None:
        """Continue the log of a coordinator that died."""
        self._show_earlier_rounds(self._folder.history.started)
        self.note(CoordinatorLost(rounds=self._folder.history.num_measured))
        self._begin_rounds()

    def _show_earlier_rounds(self, started: Started) -> None:
        self._view.show(started)
        for device, totals in enumerate(self._folder.history.devices):
            self._view.show(Thinned(device=device, totals=totals))

    def catch_up(self) -> None:
        """Advance the run's time to that of the log, which includes rounds without a coordinator."""
        self._started_s = min(self._started_s, monotonic() - self._folder.history.ended.wall_s)

    def report(self, report: Report, line: bytes, sample: bytes) -> bool:
        """Record a report; return whether it is new."""
        if self._rounds is not None and self._folder.is_rewinding:
            first_rounds = self._roster.first_reports  # they differ between devices without a path
            if first_rounds.get(report.device) != report.round:
                first_rounds = {report.device: report.round}
            try:
                self._folder.continue_at(first_rounds)
            except OSError as error:
                lost = f"the log keeps the earlier results of repeated rounds ({error.strerror})"
                self.note(Warned(device=report.device, warnings=(lost,)))
            self._begin_rounds()
        is_new = self._rounds is not None and self._rounds.add(report, line, sample)
        if report.device in self._resumed and (is_new or report.metrics):
            self._resumed.remove(report.device)
            if not is_new:
                lost = "a resumed script repeats rounds that the log keeps, so their new metrics are left out"
                self.note(Warned(device=report.device, warnings=(lost,)))
        return is_new

    def left(self, member: Member) -> None:
        """Record that a device has left before the last round."""
        self.note(Left(device=member.device, rounds=member.rounds, reason=member.left))
        self._forget(member.device)

    def finished(self, member: Member, done: Done) -> None:
        """Record that the loop of a script has ended."""
        if member.device not in self._folder.history.finished:
            self.note(Finished(device=member.device, rounds=member.rounds, epochs=done.epochs))
            self._forget(member.device)

    def died(self, member: Member, loss: Loss, *, ran_elsewhere: bool) -> None:
        """Record that a device is lost; of one that ran elsewhere, a kill shows only as silence."""
        device, rounds = member.device, member.rounds
        may_be_kill = loss.cause in KILLED or (ran_elsewhere and loss.cause in ("silent", "hung"))
        kill = find_planned_kill(self._roster.experiment, device, rounds) if may_be_kill else None
        self.note(
            Died(
                device=device,
                rounds=rounds,
                reason=loss.reason,
                cause=loss.cause,
                wall_s=self._wall_s,
                fault=kill,
                is_undone=self._roster.is_repeatable,
            )
        )
        if not (self._roster.is_repeatable and self._roster.failure):  # or rounds would count without it
            self._forget(device)

    def returned(self, member: Member) -> None:
        """Record that a lost device is back, or that an absent one has joined."""
        if member.device not in self._folder.history.absent:
            self.note(
                Returned(
                    device=member.device, incarnation=member.incarnation, pid=member.pid, wall_s=self._wall_s
                )
            )
        if member.ready is not None:
            self._note_arrival(member, member.ready)

    def _note_arrival(self, member: Member, ready: Ready) -> None:
        """Record what is new about a device that takes part: that it was absent, or its data."""
        new = self._roster.new_data.pop(member.device, None)
        warnings = new.warnings if new else ()
        if member.device in self._folder.history.absent:
            self.note(
                Joined(
                    device=member.device,
                    incarnation=member.incarnation,
                    pid=member.pid,
                    address=ready.address,
                    processor=ready.processor,
                    num_samples=ready.num_samples,
                    num_test=ready.num_test,
                    warnings=warnings,
                    wall_s=self._wall_s,
                )
            )
        if new and new.replaces:
            self.note(
                DataChanged(
                    device=member.device,
                    rounds=member.rounds,
                    fingerprint=new.fingerprint,
                    num_samples=ready.num_samples,
                    num_test=ready.num_test,
                    warnings=warnings,
                    wall_s=self._wall_s,
                )
            )
        if new:
            self._folder.keep_data(self._roster.data)
        for warning in warnings:
            sys.stderr.write(f"hearsay: warning: {warning}\n")

    def ended(self, failure: str) -> None:
        """Record the end of the run; `failure` is its error, and empty unless it has failed."""
        experiment = self._roster.experiment
        without_model = tuple(m.device for m in self._roster.members if m.lacks_model)
        self._folder.history.influence.close()  # a late device reports rounds that were already measured
        of_scores = self._view.shows_scores and not failure
        warnings = late_warnings(self._folder.history, experiment, of_scores=of_scores)
        warnings += missing_models(without_model) + accident_warnings(self._folder.history, experiment)
        with suppress(BadInput):  # the summary names a damaged record, once the end is in the log
            warnings += spent_budgets(privacy_spent(self._folder.path, experiment), experiment)
        for warning in () if failure and self._roster.is_repeatable else warnings:
            sys.stderr.write(f"hearsay: warning: {warning}\n")
        self.note(
            Ended(
                how="failed" if failure else "stopped" if self._roster.stopped else "finished",
                rounds=tuple(m.rounds for m in self._roster.members),
                wall_s=self._wall_s,
                without_model=without_model,
                failure=failure,
                large_payload_bytes=sum_by_way(m.large_payload_bytes for m in self._roster.members),
            )
        )

    @property
    def _wall_s(self) -> float:
        return monotonic() - self._started_s

    def _begin_rounds(self) -> None:
        run = self._folder.history
        self._folder.log.reserve(run.num_devices * run.started.num_parameters * PARAMETER_BYTES)
        self._rounds = RoundLog(run, self.note)

    def _forget(self, device: int) -> None:
        """Wait no more for the reports of a device."""
        if self._rounds is not None:
            self._rounds.lose(device)
