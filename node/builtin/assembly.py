"""A device with the built-in trainer: builds its components, and lets an `Agent` run the rounds."""

import os
from collections.abc import Callable
from contextlib import AbstractContextManager, closing, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import torch

from node.aggregation.collective.final_average import FinalAverage
from node.aggregation.duties import Duties
from node.aggregation.methods.custom import CustomMethod
from node.builtin.agent import Agent
from node.builtin.agreed_data import AgreedData, load_agreed_data
from node.builtin.conclusion import Conclusion
from node.builtin.final_model import FinalModel
from node.builtin.local_training import LocalTraining
from node.builtin.method_evaluation import MethodEvaluation
from node.builtin.round_records import RoundRecords
from node.builtin.stand_in import StandInTraining
from node.builtin.stop_scores import score_after_stop
from node.control.control import Leave, Terminated
from node.control.earlier_models import fetch_teacher, open_start_files
from node.control.heartbeats import Heartbeats
from node.control.run_files import RunFiles
from node.control.supervisor import Supervisor
from node.host.checkpoint import Stateful
from node.host.processor import name_processors, prepare_cuda, select_processor
from node.host.turns import once, without_globals
from node.learning.global_state.device_globals import require_own_tensors, separate_variables
from node.learning.global_state.seeded import creating, seed_generators, seeded
from node.learning.model.flat_model import FlatModel, as_begun
from node.learning.model.passes import advance_with
from node.learning.privacy.steps import PrivateSteps, private_steps
from node.learning.slowdown import SlowdownMeter
from node.learning.source import Share, subset
from node.learning.step_graphs import StepGraphs
from node.learning.supervised import Supervised, reports_progress
from node.learning.task import Task
from node.learning.training import HeadStart, Trainer
from node.learning.update_weights import averages_exactly
from node.lifecycle.connecting import Session
from node.lifecycle.custom_components import has_custom_exchange, try_averaging_parts
from node.lifecycle.stages import Participant, accept_run, require_exchange, take_part
from node.peers.inbox import SyncInbox
from node.records.checkpoints import Checkpoints
from node.records.mean_model import MeanModelClient
from node.records.outputs import save_sample
from node.records.privacy_ledger import PrivacyLedger
from node.rounds.features.outage_watch import OutageWatch
from node.site.privacy_limits import Allowance, check_epsilon
from node.validation.best_round import BestRound
from node.validation.personal import PersonalModels, remove_verdict
from node.workloads.data.datasets import forget_data
from node.workloads.image_layout import takes_channels_last
from node.workloads.replayable import may_replay_steps
from node.workloads.tasks import create_task, introduce, score_of
from node.workloads.trained import build_model, build_untrained, find_custom_components
from node.workloads.trial import try_step
from protocol.data.schema import Schema
from protocol.data.spelling import listed
from protocol.data.stored import StoredData
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.cycles import with_flops
from protocol.experiment.evaluation import evaluates_mean, is_evaluated_throughout
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import device_parts
from protocol.experiment.participation import learners, with_counted_clients
from protocol.experiment.sized import with_sizes
from protocol.host.downloading import FETCHES
from protocol.host.notes import say, warn
from protocol.host.progress import on_progress
from protocol.host.storage.opened_files import watch_device
from protocol.host.system import return_free_memory
from protocol.partition import Indices
from protocol.random_streams import Purpose, sub_seed
from protocol.stored.earlier_run import MISSING_MODEL_REMEDY
from protocol.stored.fixed_schema import require_same_encoding
from protocol.wire.messages.from_coordinator import Welcome
from protocol.wire.messages.from_device import Done


@dataclass(frozen=True, kw_only=True)
class _Learner:
    """What a device loads and builds before it joins the run."""

    task: Task
    data: AgreedData
    own_share: Share
    """The share with only those test samples that belong to the device."""
    own_rows: Indices | None
    """Their indices in a common test set, unless a server scores them."""
    model: FlatModel
    trainer: Trainer
    private: PrivateSteps | None
    allowance: Allowance | None
    """Only a site has one, in a private run."""
    personal: PersonalModels | None
    flops_per_sample: float
    needs_parameters: bool
    """Whether the device lacks the model of `model.start_from`, so that a neighbour has to send it."""

    @property
    def has_own_test(self) -> bool:
        """Whether the device scores other samples than the others."""
        return self.data.summary.has_own_test or self.own_rows is not None

    @property
    def num_test(self) -> int:
        """The number of samples in its final scores."""
        return len((self.own_share if self.has_own_test else self.data.share).test)


@dataclass(frozen=True, kw_only=True)
class _Ending:
    """How the rounds of a device have ended."""

    is_terminated: bool = False
    """Whether a signal has stopped the device."""
    is_orphaned: bool = False
    """Whether the device has stopped early while its coordinator was absent."""


def run_device(session: Session[Supervisor]) -> None:
    """Run one device of a run: load data and model, complete the rounds, write the parameters, leave."""
    experiment = session.welcome.experiment
    heartbeats = Heartbeats(session.supervisor, experiment.runtime, always=experiment.links_change)
    with closing(heartbeats), on_progress(heartbeats.advance):
        _run_device(session, heartbeats)


def _run_device(session: Session[Supervisor], heartbeats: Heartbeats) -> None:
    welcome = accept_run(session)
    learner = _load_learner(session, welcome)
    return_free_memory()  # of reading the data, and of the trial
    heartbeats.advance()  # the devices of a worker load one after the other
    with _join_run(replace(session, welcome=welcome), learner, heartbeats) as participant:
        agent = _create_agent(participant, learner)
        _start_or_resume(participant, agent.records, learner)
        conclusion = _create_conclusion(participant, learner, agent)
        with learner.data.watch:
            ending = _run_rounds(participant, agent, conclusion)
        done = _finish(participant, agent.records, learner, conclusion)
    if session.place.is_site:
        _require_success(done, ending, session.place.folder)


def _load_learner(session: Session[Supervisor], welcome: Welcome) -> _Learner:
    """Load task, data and model, try a training step, and create the trainer; raises BadInput."""
    experiment = welcome.experiment
    device = welcome.device
    prepare_cuda(welcome)
    if device_parts(experiment):
        watch_device(Path(experiment.folder), Path(welcome.run_dir))
    prepare_custom_components(experiment)
    torch.set_num_threads(experiment.runtime.torch_threads)
    processor = select_processor(welcome, session.place.torchrun)
    load_teacher = partial(fetch_teacher, session.coordinator, welcome, session.place)
    with creating(experiment.seed) if is_custom(experiment.task.kind) else nullcontext():
        task = create_task(experiment.task, load_teacher)

    if FETCHES in os.environ:  # after joining, so that heartbeats keep the others waiting
        from node.workloads.downloads import fetch_data

        fetch_data(experiment.data)
    data = load_agreed_data(session, welcome, task)
    allowance = None
    if record := session.gate.record:
        allowance = check_epsilon(session.place.policy, welcome, session.place.folder, len(data.share.train))
        if allowance:
            allowance.announce(experiment, data.schema, len(data.share.train), record)
    is_untried = data.summary.is_local or (experiment.data.is_users and not device_parts(experiment))
    flops_per_sample = try_step(experiment, data.share.train, data.schema, device, checks=is_untried)
    model, needs_parameters = _load_model(session, welcome, data.schema)
    # A device keeps its share, and not those of the others. Building the model may still have read them.
    if data.summary.is_local or not session.place.worker:  # a worker opens common data once
        forget_data()

    data = replace(data, share=data.share.on(processor))
    model = model.on(processor)
    if isinstance(task, Supervised) and reports_progress(task):
        task.channels_last = takes_channels_last(experiment, model, data.share.train)
    advance_with(model.module, only_layers=reports_progress(task))
    introduce(task, model.module, data.share)
    private = private_steps(experiment, model.module, len(data.share.train), device)
    owners = data.share.owners
    own_share = data.share
    if owners and not experiment.data.clients:
        own_share = replace(own_share, test=subset(own_share.test, owners.rows[device]))
    # A task's `prepare` and a custom optimiser may draw numbers, which a resume must repeat.
    own_seed = sub_seed(experiment.seed, Purpose.COMPONENTS, a=1 + device)
    with seeded(own_seed) if device_parts(experiment) else nullcontext():
        trainer = _create_trainer(welcome, model, data.share, task, private)
    has_verdict = experiment.has_verdict and device in learners(experiment) and len(own_share.test) > 0
    return _Learner(
        task=task,
        data=data,
        own_share=own_share,
        own_rows=owners.rows[device] if owners and not experiment.scores_clients_centrally else None,
        model=model,
        private=private,
        allowance=allowance,
        trainer=trainer,
        personal=PersonalModels(welcome, model, own_share, task, data.schema) if has_verdict else None,
        flops_per_sample=flops_per_sample,
        needs_parameters=needs_parameters,
    )


def _load_model(session: Session[Supervisor], welcome: Welcome, schema: Schema) -> tuple[FlatModel, bool]:
    """Return the initial model, and whether a neighbour still has to send its parameters."""
    experiment = welcome.experiment
    device = welcome.device
    with open_start_files(session.coordinator, welcome, session.place.folder) as earlier:
        if needs_parameters := bool(experiment.model.start_from) and not earlier:
            model = build_untrained(experiment, schema, device)
        else:
            if earlier and not welcome.data_before and not welcome.is_running:
                require_same_encoding(experiment, schema, next(iter(earlier)).parent)
            model = build_model(experiment, schema, device, earlier)
    if model.tied and not (welcome.num_parameters or experiment.is_evaluation):  # stored runs go on
        raise BadInput(
            f"model: distinct tensors share their memory, but would be trained apart: "
            f"{listed(sorted(model.tied))}; give the layers the same nn.Parameter, or compute one from the "
            "other in forward"
        )
    model = as_begun(model, welcome.num_parameters)
    if needs_parameters and model.frozen.hash:  # the earlier run may have trained them
        raise BadInput(
            f"model.start_from = {experiment.model.start_from}: device {device} lacks its model, and "
            f"neighbours send no frozen weights; {MISSING_MODEL_REMEDY}"
        )
    require_own_tensors(model)
    return model, needs_parameters


def _create_trainer(
    welcome: Welcome, model: FlatModel, share: Share, task: Task, private: PrivateSteps | None
) -> Trainer:
    experiment = welcome.experiment
    return Trainer(
        model,
        share,
        experiment.training,
        task,
        seed=experiment.seed,
        device=welcome.device,
        num_rounds=experiment.rounds,
        averages_exactly=averages_exactly(experiment),
        private=private,
        compute=experiment.device.compute,
        caps_loss=experiment.caps_loss,
    )


def _join_run(
    session: Session[Supervisor], learner: _Learner, heartbeats: Heartbeats
) -> AbstractContextManager[Participant]:
    """Announce the model and the data of this device, and wait for the run to start."""
    data = learner.data
    experiment = session.welcome.experiment
    device = session.welcome.device
    num_samples = data.share.num_samples if device in learners(experiment) else 0
    owners = data.share.owners if session.coordinator else None  # the log of a site names no group
    return take_part(
        session,
        learner.model,
        learner.model.schema_hash,
        lambda declared, start: with_sizes(with_flops(declared, start.flops_per_sample), start.num_samples),
        data=StoredData(is_local=data.summary.is_local, fingerprints=(), encoding=data.schema),
        weight=lambda _: data.share.weight,
        heartbeats=heartbeats,
        processor=name_processors([learner.model.x.device]),
        num_samples=num_samples,
        num_clients=len(data.share.clients.parts) if data.share.clients else 0,
        update_weight=data.share.weight,
        num_test=learner.num_test,
        has_own_test=learner.has_own_test,
        client_name=owners.names[device] if owners and learner.has_own_test else "",
        fingerprint=data.summary.fingerprint,
        score=score_of(learner.task),
        flops_per_sample=learner.flops_per_sample,
        warnings=learner.data.share.warnings,
        needs_parameters=learner.needs_parameters,
    )


def _create_agent(participant: Participant, learner: _Learner) -> Agent:
    """Return the training loop, with the optional components that the experiment asks for."""
    experiment = participant.welcome.experiment
    exchanging: Callable[[], AbstractContextManager[None]] = nullcontext
    if participant.session.place.worker and not has_custom_exchange(experiment):
        exchanging = without_globals
    if experiment.overlap_steps:
        learner.trainer.head_start = HeadStart(torch.empty_like(learner.model.x))
    if learner.model.x.is_cuda and may_replay_steps(experiment, learner.model.module):
        learner.trainer.graphs = StepGraphs(
            learner.model.module,
            is_requested=experiment.resources.cuda_graphs == "always",
            on_queued=participant.averager.pass_turn,
        )
    if isinstance(method := participant.averager.aggregator.method, CustomMethod):
        method.evaluator = MethodEvaluation(
            trainer=learner.trainer,
            averager=participant.averager,
            batch_size=experiment.training.batch_size,
            has_data=participant.welcome.device in learners(experiment),
            is_private=experiment.privacy.is_on,
        )
    training = _create_training(participant, learner)
    final_model = _create_final_model(participant, learner, exchanging)
    checkpoints = _create_checkpoints(participant, training, final_model)
    return Agent(
        experiment=experiment,
        training=training,
        averager=participant.averager,
        final_model=final_model,
        records=_create_records(participant, learner, checkpoints, final_model.best_round),
        exchanging=exchanging,
    )


def _create_training(participant: Participant, learner: _Learner) -> LocalTraining:
    experiment = participant.welcome.experiment
    settings = experiment.training
    device = participant.welcome.device
    if clients := learner.data.share.clients:
        return StandInTraining(
            trainer=learner.trainer,
            averager=participant.averager,
            experiment=with_counted_clients(experiment, learners(experiment).start + len(clients.parts)),
            device=device,
            clients=clients,
        )
    training = LocalTraining(
        trainer=learner.trainer, averager=participant.averager, calibration_rounds=settings.calibration_rounds
    )
    if settings.is_fitted:
        training.slowdown = SlowdownMeter(learner.trainer, learner.model, settings, learner.data.share.weight)
    if private := learner.private:
        training.privacy = PrivacyLedger(
            private.privacy, private, participant.files, device, learner.allowance
        )
    return training


def _create_final_model(
    participant: Participant, learner: _Learner, exchanging: Callable[[], AbstractContextManager[None]]
) -> FinalModel:
    experiment = participant.welcome.experiment
    averager = participant.averager
    final_model = FinalModel(averager=averager, exchanging=exchanging, head_start=learner.trainer.head_start)
    if experiment.has_final_average:
        final_model.final_average = FinalAverage(averager.collective)
    if experiment.validation.is_on:
        min_count = participant.session.gate.terms.min_count
        final_model.best_round = BestRound(learner.trainer, averager, min_count=min_count)
    return final_model


def _create_records(
    participant: Participant, learner: _Learner, checkpoints: Checkpoints, best_round: BestRound | None
) -> RoundRecords:
    coordinator = participant.session.coordinator
    experiment = participant.welcome.experiment
    device = participant.welcome.device
    averager = participant.averager
    records = RoundRecords(
        experiment=experiment,
        trainer=learner.trainer,
        averager=averager,
        duties=Duties(
            experiment, device, has_own_test=learner.has_own_test, has_test_rows=learner.num_test > 0
        ),
        checkpoints=checkpoints,
        reporter=participant.create_reporter(has_own_test=learner.has_own_test),
        evaluates_throughout=is_evaluated_throughout(experiment, device),
        part=learner.data.share.test_part,
        own_rows=learner.own_rows,
        owners=learner.data.share.owners,
        best_round=best_round,
    )
    if evaluates_mean(experiment) and coordinator:
        records.mean_model = MeanModelClient(
            experiment, device, coordinator, learner.model, learner.trainer, averager.membership.wait
        )
    return records


def _create_checkpoints(
    participant: Participant, training: LocalTraining, final_model: FinalModel
) -> Checkpoints:
    session = participant.session
    averager = participant.averager
    parts: dict[str, Stateful] = {"model": averager.model, "trainer": training.trainer}
    parts |= averager.stateful_parts
    # Only now, since a resumed device repeats all that has prepared them.
    for key, component in training.trainer.components.items():
        averager.components.track(key, component)
    averager.components.samples = training.trainer.samples_in_memory
    if isinstance(averager.peers.inbox, SyncInbox):  # an asynchronous exchange stores its own inbox
        parts["inbox"] = averager.peers.inbox
    optional: dict[str, Stateful | None] = {
        "head_start": training.trainer.head_start,
        "slowdown": training.slowdown,
        "final_average": final_model.final_average,
        "best_round": final_model.best_round,
    }
    parts |= {name: part for name, part in optional.items() if part is not None}
    outages = averager.feature(OutageWatch)
    return Checkpoints(
        welcome=participant.welcome,
        control=session.supervisor,
        files=participant.files,
        watch=averager.watch,
        processor=averager.model.x.device,
        parts=parts,
        components=averager.components,
        outage=outages.outage if outages and not session.coordinator else None,
    )


def _create_conclusion(participant: Participant, learner: _Learner, agent: Agent) -> Conclusion:
    return Conclusion(
        participant=participant,
        share=learner.own_share,
        task=learner.task,
        schema=learner.data.schema,
        personal=learner.personal,
        exchanging=agent.exchanging,
    )


def _start_or_resume(participant: Participant, records: RoundRecords, learner: _Learner) -> None:
    """Seed the random generators, load any checkpoint, and set the first round."""
    experiment = participant.welcome.experiment
    device = participant.welcome.device
    if learner.personal and participant.files.own_folder:
        remove_verdict(participant.files.own_folder, device)
    own_seed = sub_seed(experiment.seed, Purpose.BATCHES, a=device)  # for dropout and draws of components
    seed_generators(own_seed)
    if torch.cuda.is_available():  # otherwise torch would only record a traceback for later
        torch.cuda.manual_seed_all(own_seed)
    if participant.start.resume:
        records.checkpoints.restore(participant.start.resume)
    records.rounds_done = participant.resume()
    if participant.session.place.folder and records.rounds_done:
        say(f"device {device} continues after round {records.rounds_done}/{experiment.rounds}")


def _run_rounds(participant: Participant, agent: Agent, conclusion: Conclusion) -> _Ending:
    """Run the remaining rounds and give any verdict, unless the device is stopped before."""
    try:
        participant.find_routes(agent.records.rounds_done)
        agent.run(conclusion.before_leaving)
    except Leave as reason:
        return _break_off(participant, agent.records.rounds_done, reason)
    conclusion.after_leaving(agent.records.rounds_done)
    return _Ending()


def _break_off(participant: Participant, rounds_done: int, reason: Leave) -> _Ending:
    """Abandon the current exchange, and report why the device stops."""
    session = participant.session
    welcome = participant.welcome
    ending = _Ending(is_terminated=isinstance(reason, Terminated), is_orphaned=session.supervisor.absent)
    participant.averager.aggregator.break_off()
    participant.transport.break_off()
    participant.status.update(detail=str(reason))
    if session.place.folder:  # a site, whose user does not see the output of a coordinator
        say(f"device {welcome.device} ends after round {rounds_done}/{welcome.experiment.rounds}: {reason}")
    return ending


def _finish(
    participant: Participant, records: RoundRecords, learner: _Learner, conclusion: Conclusion
) -> Done:
    """Store the model, report the result, and wait until the other devices no longer need this one."""
    welcome = participant.welcome
    if conclusion.is_broken_off:
        warn("the model lacks some or all of its final rounds, until the run is resumed")
    leave_reason = participant.averager.planner.leave_reason
    has_all_rounds = bool(leave_reason) or records.rounds_done == welcome.experiment.rounds
    has_finished = has_all_rounds and not conclusion.is_broken_off

    def use_saved_model() -> None:
        if not records.is_scored:
            score_after_stop(participant, records)
        if welcome.device == 0:
            _inspect_model(learner.model, learner.trainer, participant.files)

    return participant.finish(
        records.rounds_done,
        has_finished=has_finished,
        why_early=leave_reason if has_finished else "",
        best_round=records.best_round.trained_round if records.best_round and has_finished else None,
        site_verdict=conclusion.verdict,
        final_rounds=conclusion.final_rounds,
        judge=conclusion.compare,
        on_saved=use_saved_model,
        attend=records.mean_model.evaluate_after_run if records.mean_model and has_finished else tuple,
    )


def _require_success(done: Done, ending: _Ending, folder: Path | None) -> None:
    """Raise an error if a site has lost its coordinator or its neighbours, unless a signal stopped it."""
    if ending.is_terminated:
        return
    if ending.is_orphaned:
        raise Leave(f"device {done.device} has not finished the run (runtime.coordinator_grace_s)")
    require_exchange(done, folder)


def _inspect_model(model: FlatModel, trainer: Trainer, files: RunFiles) -> None:
    """Write a sample of the final model, and warn of frozen tensors that have changed."""
    if model.is_finite:
        save_sample(trainer, files)
    if name := model.thawed():
        warn(f"{name!r} was frozen at the start but has changed since; to average it, set model.shared")


def prepare_custom_components(experiment: Experiment) -> None:
    """Find the user's parts, and try those that a device would call in its first round; raises BadInput."""
    once(find_custom_components, experiment)
    separate_variables("imported", experiment)
    try_averaging_parts(experiment)
