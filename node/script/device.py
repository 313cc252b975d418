"""One device of a run, from Ready to Bye, around the loop of a user's script."""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from threading import Event
from typing import Any

import torch

from node.control.control import Leave, as_failed
from node.control.supervisor import Supervisor
from node.host.processor import name_processors
from node.learning.model.flops import estimate_flops
from node.learning.model.roles import named_tensors
from node.lifecycle.connecting import Session
from node.lifecycle.custom_components import try_averaging_parts
from node.lifecycle.stages import accept_run, has_returned, require_exchange, take_part
from node.records.outputs import save_parameters
from node.script.checks.checks import Checks
from node.script.costs import StepCosts
from node.script.first_rank.model import HostModel
from node.script.first_rank.rounds import RankRounds
from node.script.first_step import FirstStep
from node.script.group import Group, find_group
from node.script.joining import JoinArguments, is_deliberate
from node.script.local_shards import is_sharded
from node.script.local_steps import LocalSteps
from node.script.model import FlattenedGpuModel, ScriptModel, adopt
from node.script.optimiser_state import OptimiserState
from node.script.optimisers import BiasHook, describe, has_bias, unwrap, with_wrappers
from node.script.overlap import OverlappedRounds
from node.script.overrun import Overrun
from node.script.plain_torch import plain_torch
from node.script.rest import Rest
from node.script.restart_watch import RestartWatch
from node.script.rounds import ScriptRounds
from node.script.shard_record import Position, shard_record
from node.script.start_terms import start_terms, store_processor_
from node.script.stored_model import StoredModel
from node.script.weights import checked_size, device_weight
from node.site.verdict import judge_script
from protocol.errors import EXIT_CANNOT_JOIN, BadInput, EndedAlone, HearsayError, PolicyRefusal, RunError
from protocol.experiment.cycles import with_flops
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import learners
from protocol.experiment.script_optimiser import ScriptOptimiser, with_optimiser
from protocol.experiment.sharding import Sharding
from protocol.host.notes import say
from protocol.stored.rank import RANK, Rank
from protocol.wire.messages.from_coordinator import Start
from protocol.wire.messages.from_device import EpochCount, Failed


@contextmanager
def run_script(
    session: Session[Supervisor], arguments: JoinArguments, terminated: Event, ranks: RankRounds | None
) -> Iterator[ScriptRounds]:
    """Join a run with a script's model, yield its rounds, then write the parameters and leave.

    terminated: the event of the session that ends its waits. ranks: those for which this first rank takes
    part. Raises Leave if the run is stopped.
    """
    control = session.supervisor
    try:
        with _run_script(session, arguments, terminated, ranks) as rounds:
            yield rounds
    except Leave, EndedAlone:
        raise
    except HearsayError as error:
        control.send_last(as_failed(error, session.gate))
        if isinstance(error, PolicyRefusal) and session.coordinator:
            error.exit_code = EXIT_CANNOT_JOIN
        raise
    except (Exception, SystemExit) as error:
        if not is_deliberate(error):
            reason = session.gate.release_reason(error, f"{type(error).__name__}: {error}"[:1000])
            control.send_last(Failed(reason=reason, is_exception=True))
        raise


@contextmanager
def _run_script(
    session: Session[Supervisor], arguments: JoinArguments, terminated: Event, ranks: RankRounds | None
) -> Iterator[ScriptRounds]:
    welcome, place = session.welcome, session.place
    if not welcome.experiment.has_script:
        raise BadInput(
            f"hearsay.join: run {welcome.run_id} has the built-in trainer; set training.loop = script in its "
            f"file, or use the command hearsay join"
        )
    welcome = accept_run(session)
    experiment = welcome.experiment
    optimiser = arguments.optimiser
    optimisers = unwrap(optimiser)
    try_averaging_parts(experiment)
    state = OptimiserState(with_wrappers(optimiser), arguments.state_keys)
    group = Group() if ranks else find_group(arguments.model)  # the ranks that each exchange their own part
    all_ranks = ranks.group if ranks else group
    model = _adopt(arguments.model, experiment, state, group, ranks)
    store_processor_(model, session.gate)
    custom_optimiser = describe(optimisers)
    with_optimiser(experiment, custom_optimiser)  # refuses before any other device depends on this one
    if experiment.transport.kind == "nccl":
        _select_gpu(model)
    num_samples = ranks.num_samples if ranks else arguments.num_samples
    size = 0  # a base station has no training data
    if welcome.device in learners(experiment):
        size = checked_size(experiment, num_samples, has_state=bool(state.keys))
    size = size if num_samples is None else round(sum(group.gather(size)))
    weight = partial(device_weight, experiment, welcome.device)
    if ranks and num_samples is not None:
        say(f"device {welcome.device} has {size:,} samples, the sum of num_samples over its ranks")
    position = Position(welcome.device, Sharding.of(experiment), all_ranks.rank, all_ranks.size)
    shard_record().confirm(position, may_be_whole=ranks is not None)
    watch = RestartWatch(optimisers)
    stored = StoredModel(welcome, model, can_continue=not place.has_read_experiment, watch=watch)
    life_cycle = take_part(
        replace(session, welcome=welcome),
        model,
        model.layout_hash,
        partial(_as_agreed, model=model, own=custom_optimiser, group=group),
        weight=weight,
        stored=stored,
        processor=ranks.processor if ranks else name_processors(p.device for p in model.joined.parameters()),
        num_samples=size,
        score=arguments.score,
        flops_per_sample=estimate_flops(model.joined),  # for planning, since no step has been counted yet
        optimiser=custom_optimiser,
        frozen_hash=model.frozen.hash,
        tensors=model.layout(),
    )
    with ExitStack() as stack:
        with plain_torch():
            participant = stack.enter_context(life_cycle)
            if group.size > 1 and place.folder:
                _record_rank(place.folder, group, model)
            experiment, averager = participant.welcome.experiment, participant.averager
            start = participant.start
            returns = has_returned(start)
            first_round = stored.begin(averager, start.handover, participant.resume(), has_returned=returns)
            participant.find_routes(first_round)
            reporter = participant.create_reporter()
            terms = start_terms(session, model)
            checks = Checks(
                experiment,
                model,
                with_wrappers(optimiser),
                welcome.device,
                group=all_ranks,
                allows_unaveraged=stored.allows_unaveraged,
            )
        stack.callback(checks.remove)
        num_ranks = ranks.group.size if ranks else 1
        costs = StepCosts(welcome.experiment, model.joined, num_ranks)
        stack.callback(costs.stop)
        hook = _create_hook(experiment, model, optimisers, ranks)
        learned = model.roles.shared + model.roles.local
        rest = ranks.prepare_rest(learned) if ranks else Rest(model.local_module, optimisers, learned)
        is_restart = returns and start.resume is not None and start.resume.is_restart
        steps = LocalSteps(
            experiment,
            averager,
            model,
            checks,
            hook=hook,
            rest=rest,
            costs=costs,
            weight=weight(start),
            may_drop=is_restart,
        )
        kind = OverlappedRounds if experiment.overlap_steps else ScriptRounds
        rounds = kind(experiment, averager, model, steps, reporter, checks, stored, group, terminated)
        rounds.overrun = Overrun(averager, steps) if is_restart else None
        if not place.is_site:  # a site stores its model once, with the final score
            rounds.save = partial(save_parameters, model, participant.welcome, participant.files)
        if not ranks:
            rounds.first_step = FirstStep(model.local_module, rounds.before_first_step, arguments.leave)
            stack.callback(rounds.first_step.remove)
        ending: BaseException | None = None
        try:
            rounds.begin(first_round, has_returned=returns, terms=terms)
            try:
                yield rounds
            except SystemExit as error:
                if not is_deliberate(error):
                    raise
                ending = error
                if left := (ranks or rounds).open_epoch:
                    epoch, _, first_of_epoch = left
                    if rounds.round > first_of_epoch:
                        say(f"a resume repeats epoch {epoch + 1}, which is stored only after the loop's body")
            rounds.close()
            shard_record().end()
        except BaseException as error:
            if not isinstance(error, Leave | KeyboardInterrupt):
                rounds.abandon(is_interrupted=isinstance(error, RunError))
                raise
            ending = error
        is_stopped = isinstance(ending, Leave | KeyboardInterrupt)
        rounds.end(is_stopped=is_stopped)
        if is_stopped:
            participant.transport.break_off()
        if isinstance(ending, KeyboardInterrupt):
            terminated.set()  # the user does not want to wait for the others
        judge = partial(judge_script, place.folder if place.is_site else None)
        epochs = None
        if (
            isinstance(ending, SystemExit)
            and stored.epochs.is_used
            and (left := (ranks or rounds).open_epoch)
        ):
            epochs = EpochCount(done=left[0], total=left[1])
        done = participant.finish(rounds.rounds_done, has_finished=not is_stopped, epochs=epochs, judge=judge)
    if not is_stopped:
        require_exchange(done, place.folder)
        if not (done.lacks_model or epochs):
            stored.remove(is_site=place.is_site)
    if ending is not None:
        raise ending


def _adopt(
    given: object, experiment: Experiment, state: OptimiserState, group: Group, ranks: RankRounds | None
) -> ScriptModel:
    """Return the model that this process exchanges; raises BadInput."""
    overlaps = experiment.overlap_steps > 0
    if overlaps and torch.get_default_dtype() != torch.float32:  # unlike other modes, all threads share it
        raise BadInput(
            f"hearsay.join: aggregation.overlap_steps needs torch.float32 as the default type, and the "
            f"script has set {torch.get_default_dtype()}; convert the model instead"
        )
    if ranks:
        return adopt(given, experiment.model, state, partial(HostModel, ranks.tensors, is_separate=overlaps))
    if not group.is_sharded:
        kind = FlattenedGpuModel if experiment.runtime.flatten_gpu_model else ScriptModel
        return adopt(given, experiment.model, state, partial(kind, is_separate=overlaps))
    from node.script.sharded_model import ShardedModel  # importing FSDP takes a second

    model = adopt(given, experiment.model, state, ShardedModel)
    if not all(group.gather(len(model.parameters))):
        raise BadInput(
            f"hearsay.join: the model has too few rows for {group.size} shards; use smaller groups"
        )
    return model


def _create_hook(
    experiment: Experiment,
    model: ScriptModel,
    optimisers: Sequence[torch.optim.Optimizer],
    ranks: RankRounds | None,
) -> BiasHook:
    num_steps = experiment.training.nominal_local_steps if has_bias(experiment) else 0
    if ranks:
        return ranks.prepare(model.roles.parameters, num_steps)
    return BiasHook(model.split, optimisers if num_steps else (), num_steps)


def _record_rank(folder: Path, group: Group, model: ScriptModel) -> None:
    """Store what `hearsay report` needs to join the folders of a device."""
    tensors: dict[str, Any] = named_tensors(model.joined)
    averaged = model.roles.shared + model.roles.parameters * len(model.optimiser_state.keys)
    record = Rank(
        rank=group.rank,
        num_ranks=group.size,
        num_parameters=sum(tensors[name].numel() for name in averaged),
        shard_dims={
            saved: one.placements[0].dim
            for name, one in tensors.items()
            if is_sharded(one)
            for saved in model.saved_names(name)
        },
    )
    (folder / RANK).write_text(record.model_dump_json(), encoding="utf-8")


def _select_gpu(model: ScriptModel) -> None:
    """Make the model's GPU the current one, through which nccl sends; raises BadInput if it has none."""
    processor = model.shared_tensor(0).device
    if processor.type != "cuda":
        raise BadInput(
            f"hearsay.join: transport.kind = nccl, and the model is on {processor}; move it to a GPU of "
            f"its own before hearsay.join, or use zmq or gloo"
        )
    torch.cuda.set_device(processor.index)


def _as_agreed(
    experiment: Experiment, start: Start, model: ScriptModel, own: ScriptOptimiser, group: Group
) -> Experiment:
    """Return the experiment for the optimiser of all devices; raises BadInput if this one does not fit."""
    agreed = start.optimiser or own
    experiment = with_optimiser(with_flops(experiment, start.flops_per_sample), agreed)
    if own.unsteady and experiment.correction == "exact_diffusion":
        raise BadInput(
            f"hearsay.join: the run corrects for SGD at a constant rate, and this script has {own.unsteady}; "
            f"use the optimiser of the other devices"
        )
    if start.handover:
        model.saves_frozen = any(group.gather(start.handover.frozen_hash is None))
        if start.handover.frozen_hash not in (None, model.frozen.hash):
            raise BadInput(
                "hearsay.join: the frozen weights differ from those of the other devices; load the same "
                "ones, or seed torch before building the model"
            )
    return experiment
