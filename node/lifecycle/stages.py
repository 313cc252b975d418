"""The life cycle of a device, from Ready to Bye. assembly.py and script/device.py run their loops in it.

    with take_part(session, model, ...) as device:  # Ready, Start, links, first model
        first_round = device.resume()
        device.find_routes(first_round)
        ...                                         # rounds with `device.averager`
        done = device.finish(...)                   # parameters, Done, Bye
    require_exchange(done, ...)

For exit code 0, a site must have its model on its own disk, and an exchange near the end.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from math import inf
from pathlib import Path
from time import monotonic, time
from typing import Any, Protocol

from safetensors import SafetensorError

from node.aggregation.exchanged_part import exchanged_part, needs_statistics_apart
from node.aggregation.methods.custom import with_declared_method
from node.aggregation.secure.aggregator import SumTerms
from node.control.control import FLUSH_WALL_S, SLICE_WALL_S, Terminated
from node.control.heartbeats import Heartbeats
from node.control.run_files import RunFiles
from node.control.site_files import open_run_files
from node.control.supervisor import NewsFeed, Supervisor
from node.host.processor import warn_of_unused_gpus
from node.host.site_progress import say_waiting
from node.host.turns import once, pause
from node.learning.model.flat_model import FlatModel
from node.lifecycle.connecting import Session, get_ready
from node.lifecycle.custom_components import with_custom_components_from_disk
from node.lifecycle.site_status import follow_rounds
from node.peers.membership import Membership
from node.records.outputs import Reporter, save_parameters, write_parameters
from node.rounds.averager import Averager
from node.rounds.create import create_averager
from node.rounds.features.outage_watch import OutageWatch, rounds_before_isolation
from node.rounds.features.planned_faults import PlannedFaults
from node.rounds.resuming import resume_rounds
from node.site.gate import Gate
from node.site.protections import OfferedProtections, require_local_tensors_stay
from node.site.verdict import Verdict
from node.transport.transport import Transport
from protocol.components.loader import code_hash
from protocol.data.stored import StoredData
from protocol.errors import EndedAlone, HearsayError
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import device_parts
from protocol.experiment.sized import method_of
from protocol.host.benchmarking import is_benchmarked
from protocol.host.notes import say, take_warnings
from protocol.host.progress import on_progress
from protocol.host.status import StatusKeeper, own_status
from protocol.link.channel import frame_layout
from protocol.stored.site_models import Finished
from protocol.wire.messages.from_coordinator import Start, Welcome
from protocol.wire.messages.from_device import Done, EpochCount, Ready, Routes, StoredRounds
from protocol.wire.messages.validation import SiteVerdict
from protocol.wire.training_metrics import recorded_name

RETRY_FACTOR = 20
"""The pause after a failed write in units of its duration, so that a large model keeps no disk busy."""


class Stored(Protocol):
    """A model that an earlier process of the device has stored, and that may become the first model."""

    def find(self, folder: Path | None) -> StoredRounds | None:
        """Look for it in the device's own folder."""

    def restore_(self, start: Start) -> None:
        """Load it, if there is one and the start asks for that."""


@dataclass(frozen=True)
class Participant:
    """A device whose run has started."""

    session: Session[Supervisor]
    welcome: Welcome
    """With the experiment on which all devices have agreed."""
    start: Start
    transport: Transport
    files: RunFiles
    averager: Averager
    score_name: str
    metrics: dict[str, float] = field(default_factory=dict)
    """The last reported value of each metric."""
    status: StatusKeeper = field(default_factory=own_status)

    def create_reporter(self, *, has_own_test: bool = False) -> Reporter:
        """Return the reporter of this device's rounds."""
        parts = self.averager.model, self.averager.peers, self.averager.radio, self.averager.watch
        faults = self.averager.feature(PlannedFaults)
        reporter = Reporter(
            self.welcome,
            self.session.supervisor,
            *parts,
            faults_met=lambda: faults.met if faults else (),
            latest=self.metrics,
            has_own_test=has_own_test,
            has_coordinator=self.session.coordinator is not None,
        )
        if outages := self.averager.feature(OutageWatch):  # only a site has them
            follow_rounds(self.status, outages, reporter)
        return reporter

    def resume(self) -> int:
        """Continue where the start says, after any checkpoint has been loaded; return the first round."""
        first_round = resume_rounds(self.averager, self.start.resume) if self.start.resume else 0
        self.status.update(round=first_round, last_run=None)
        return first_round

    def find_routes(self, round_: int) -> None:
        """Find the routes of links to other hosts before the first round, and report them; raises Leave."""
        if not self.transport.is_between_hosts:
            return
        self.averager.heartbeats.tell_neighbours = self.transport.send_heartbeat
        if not (self.start.links_change or has_returned(self.start)):  # else links open as they are needed
            self.averager.heartbeats.begin(round_)
            self.session.supervisor.send(Routes(routes=self.transport.find_routes(self._attend)))

    def _attend(self) -> None:
        self.averager.membership.handle_news()
        self.averager.heartbeats.advance()

    def finish(
        self,
        rounds: int,
        *,
        has_finished: bool,
        why_early: str = "",
        epochs: EpochCount | None = None,
        best_round: int | None = None,
        site_verdict: SiteVerdict | None = None,
        final_rounds: int = 0,
        judge: Callable[[], Verdict] = Verdict,
        on_saved: Callable[[], object] = tuple,
        attend: Callable[[], object] = tuple,
    ) -> Done:
        """Write the parameters, send Done, and keep the links for as long as neighbours need them.

        has_finished: the device was not stopped. on_saved: may write further files. attend: is called during
        the wait for Bye. judge: compares the model with the one that a site has in use.
        """
        control, welcome, transport = self.session.supervisor, self.welcome, self.transport
        self.status.update(state="finishing")
        if self.session.place.is_site:
            say_waiting(self.averager.watch.totals())
        alone_after = rounds_before_isolation(self.averager.features, rounds)
        if alone_after is not None and (coordinator := self.session.coordinator):  # whose run may be over
            coordinator.grace_s = min(coordinator.grace_s, welcome.experiment.runtime.liveness_wall_s)
        if has_finished and alone_after is None and self.averager.model.is_finite:
            name = recorded_name(self.score_name, self.metrics)
            score = self.metrics.get(name)
            verdict = judge()
            self.files.why_held = verdict.why_held or self.files.why_held
            self.files.finished = Finished(
                time_s=time(),
                rounds=rounds,
                score_name=name,
                score=score,
                is_poor=verdict.is_poor,
                final_rounds=final_rounds,
            )
        parameters, saves = "", welcome.experiment.rounds > 0
        if saves:
            parameters = save_parameters(self.averager.model, welcome, self.files)
            on_saved()
        self.files.finish()
        has_choice = welcome.experiment.transport.kind in ("zmq", "gloo")
        done = Done(
            run_id=welcome.run_id,
            device=welcome.device,
            rounds=rounds,
            parameters=parameters,
            lacks_model=self.files.lacks_model or (saves and not parameters),
            alone_after=alone_after,
            why_early=why_early,
            best_round=best_round,
            verdict=site_verdict,
            final_rounds=final_rounds,
            was_stopped=not has_finished,
            epochs=epochs,
            warnings=take_warnings(),
            large_payload_bytes=transport.large_payload_bytes if has_choice else None,
        )

        def serve() -> None:
            transport.serve_links()
            attend()

        if done.lacks_model:
            self.status.fail("the model cannot be stored; free disk space for the site folder")
        transport.leave()
        control.wait_for_bye(done, serve)
        if control.absent and has_finished:
            transport.flush(FLUSH_WALL_S)  # without Bye, neighbours may still need the last frames
        if self.session.place.is_site and has_finished and done.lacks_model:
            _keep_saving(self.averager.model, welcome, self.files, control, done)
        if not self.averager.model.is_finite:
            self.status.fail("training has diverged: the parameters are not finite")
        elif not self.files.lacks_model:
            self.status.update(state="finished" if has_finished else "stopped", round=rounds)
        return done


def accept_run(session: Session[Supervisor]) -> Welcome:
    """Return the run with the files of this host, before any is read; raises BadInput, as for a refusal."""
    place = session.place
    if place.has_read_experiment:
        return session.welcome
    welcome = with_custom_components_from_disk(session.welcome, place.parts)
    if place.folder is None or not (place.is_site or place.policy):
        return welcome
    here = welcome.experiment
    if place.parts is None and not device_parts(here):  # nothing has set the working folder yet
        here = here.model_copy(update={"folder": str(Path.cwd())})
    experiment = session.gate.admit(
        session.welcome, here, place.folder, has_coordinator=session.coordinator is not None
    )
    return welcome.model_copy(update={"experiment": experiment})


@contextmanager
def take_part(
    session: Session[Supervisor],
    model: FlatModel,
    model_hash: str,
    agree: Callable[[Experiment, Start], Experiment],
    *,
    data: StoredData | None = None,
    weight: Callable[[Start], float] = lambda _: 1.0,
    heartbeats: Heartbeats | None = None,
    stored: Stored | None = None,
    **announced: Any,  # noqa: ANN401  # Ready validates them
) -> Iterator[Participant]:
    """Send Ready, wait for the start, and yield the device once it is connected to its neighbours.

    agree: returns the experiment with what the start has decided. data: for a site folder. heartbeats: if the
    device sends heartbeats already. announced: the fields of Ready that only the caller knows.
    weight: returns the factor by which the device scales its updates. stored: that of a script.
    """
    control, welcome, experiment = session.supervisor, session.welcome, session.welcome.experiment
    apart = welcome.statistics_apart and needs_statistics_apart(experiment)
    part = exchanged_part(model, experiment.codec, experiment.seed, statistics_apart=apart)
    experiment = with_declared_method(experiment, model, part.num_statistics)
    ready = Ready(
        address="",
        schema_hash=model_hash + once(code_hash, device_parts(experiment)),
        num_parameters=model.x.numel(),
        unshared_bytes=model.unshared_bytes,
        num_exchanged=len(part.values),
        num_statistics=part.num_statistics,
        method=method_of(experiment),
        payload_bytes=frame_layout(experiment, len(part.values), part.num_statistics).payload_bytes,
        **announced,
    )
    protections = None
    if session.gate.terms.refuses_less_protection and session.place.folder:
        has_coordinator = session.coordinator is not None
        protections = OfferedProtections(welcome, session.place.folder, has_coordinator, ready.num_samples)
        protections.check()
        require_local_tensors_stay(welcome.experiment, model, has_coordinator=has_coordinator)
    warn_of_unused_gpus(welcome, ready.processor)
    status = own_status()
    status.folder = session.place.folder  # the default one is named after the run
    status.update(run_id=welcome.run_id, device=welcome.device, rounds=experiment.planned_rounds)
    status.update(state="waiting", detail="for the other sites")
    with ExitStack() as stack:
        files = stack.enter_context(
            open_run_files(session.coordinator, welcome, session.place.folder, session.gate)
        )
        files.keeps_personalised = session.gate.terms.keeps_personalised and model.has_personalised
        if stored:
            ready = ready.model_copy(update={"stored": stored.find(files.own_folder)})
        transport, start = stack.enter_context(get_ready(session, ready))
        files.begin(data)
        if protections:
            protections.remember()
        files.lacks_final_rounds = experiment.has_final_rounds
        if session.gate.record:
            exchange = {
                "neighbours": [one.device for one in start.neighbours],
                "parameters": len(part.values),
            }
            if experiment.aggregation.is_secure:
                exchange["only_as_secure_sums"] = True
            if experiment.validation.is_on:
                exchange["validation_losses"] = True
            if experiment.has_final_rounds:
                exchange["final_rounds_on_all_rows"] = experiment.validation.final_rounds
            session.gate.record.add("started", exchange | {"aggregation": experiment.aggregation.kind})
        welcome = welcome.model_copy(update={"experiment": agree(experiment, start)})
        heartbeats = heartbeats or Heartbeats(control, experiment.runtime, always=experiment.links_change)

        def take_first_model(membership: Membership) -> None:
            """Give all devices the weights of the source: a script may have drawn its own without a seed."""
            if stored:
                stored.restore_(start)
            if not start.handover or has_returned(start):
                return
            with on_progress(heartbeats.advance):
                root = start.handover.root
                if transport.broadcast_(model.whole(), heartbeats.advance, root):
                    source = None if welcome.device == root else root
                else:
                    is_source = start.handover.is_source
                    source = None if is_source else membership.receive_first_model_(model.whole())
                    membership.send_first_model(model.whole, source)
                if source is not None:
                    model.accept_whole_()
            part.read_(model.x, 0)

        averager = create_averager(
            control,
            welcome,
            start,
            transport,
            model=model,
            part=part,
            heartbeats=heartbeats,
            num_samples=ready.num_samples,
            weight=weight(start),
            is_site=session.place.is_site,
            on_connected=take_first_model,
            sum_terms=_sum_terms(session.gate),
        )
        if is_benchmarked():
            averager.watch.include_pending_work([model.x, *model.module.parameters()])
        yield Participant(session, welcome, start, transport, files, averager, ready.score.name)


def _sum_terms(gate: Gate) -> SumTerms:
    return SumTerms(
        gate.policy.min_sites if gate.policy else None, gate.record.folder if gate.record else None
    )


def has_returned(start: Start) -> bool:
    """Say whether a device joins a run that is under way, and so takes the model of a neighbour."""
    return start.resume is not None and start.resume.joins


def _keep_saving(
    model: FlatModel, welcome: Welcome, files: RunFiles, control: Supervisor, done: Done
) -> None:
    """Write the final parameters as soon as the disk takes them; a signal ends the attempts.

    There is a deadline only if the coordinator has a copy, since the model would otherwise be lost.
    """
    limit_s = welcome.experiment.runtime.outage_wall_s if done.parameters else inf
    end_s, next_s = monotonic() + limit_s, 0.0
    until = f"for {limit_s:g} s (runtime.outage_wall_s)" if done.parameters else "until it is stopped"
    say(f"device {done.device} keeps trying to store its model {until}; free disk space for its site folder")
    files.mirror = None  # the coordinator has ended
    while (now_s := monotonic()) < end_s and not _is_terminated(control):
        if now_s >= next_s:
            with suppress(OSError, SafetensorError):
                path = write_parameters(model, welcome, files)
                control.send(done.model_copy(update={"parameters": path, "lacks_model": False}))
                return
            next_s = now_s + RETRY_FACTOR * (monotonic() - now_s)
        pause(SLICE_WALL_S)


def _is_terminated(control: NewsFeed) -> bool:
    try:
        control.check()
    except HearsayError as error:  # other errors concern the run, which is over
        return isinstance(error, Terminated)
    return False


def require_exchange(done: Done, folder: Path | None) -> None:
    """Raise EndedAlone if the site has had no exchange near the end of the run."""
    if done.alone_after is not None:
        raise EndedAlone(
            f"device {done.device} has exchanged with no neighbour after round {done.alone_after}, so its "
            f"model in {folder} lacks what the others have learned since, and replaces no finished model"
        )
