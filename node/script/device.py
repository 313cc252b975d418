"""One device of a run, from Ready to Bye, around the loop of a user's script."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from threading import Event

import torch

from node.aggregation.exchanged_part import exchanged_part, needs_statistics_apart
from node.aggregation.methods.custom import with_declared_method
from node.averager import create_averager
from node.connecting import find_routes, get_ready, take_leave, ways_of
from node.control.control import Leave, as_failed
from node.control.heartbeats import Heartbeats
from node.control.site_files import open_run_files
from node.control.supervisor import Supervisor
from node.custom_components import try_averaging_parts, with_custom_components_from_disk
from node.host.process_info import ProcessInfo
from node.peers.membership import Membership
from node.records.outputs import Reporter, save_parameters
from node.records.site_end import keep_saving, lacks_model, limit_upload, require_exchange
from node.script.checks.checks import Checks
from node.script.model import ScriptModel, adopt
from node.script.optimisers import describe, unwrap, with_wrappers
from node.script.rounds import ScriptRounds, plain_torch
from node.transport.torchdist import TorchTransport
from node.transport.zmq import Context
from protocol.errors import BadInput, EndedAlone, HearsayError
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.own_options import device_parts
from protocol.experiment.script_optimiser import ScriptOptimiser, with_optimiser
from protocol.experiment.sized import method_of
from protocol.host.notes import take_warnings
from protocol.host.own_code import code_hash
from protocol.link.channel import frame_layout
from protocol.wire.messages.from_coordinator import FirstModel, Start, Welcome
from protocol.wire.messages.from_device import Done, Failed, Ready, Score

Session = tuple[Supervisor, Welcome, Context, ProcessInfo]
"""All that a device is run from, with a coordinator or without."""


@contextmanager
def run_script(
    session: Session, module: object, optimiser: object, score: Score, terminated: Event
) -> Iterator[ScriptRounds]:
    """Join a run with a script's model, yield its rounds, then write the parameters and leave.

    terminated: the event of the session that ends its waits. Raises Leave if the run is stopped.
    """
    control = session[0]
    try:
        with _run_script(session, module, optimiser, score, terminated) as rounds:
            yield rounds
    except (Leave, EndedAlone):
        raise
    except HearsayError as error:
        control.send_last(as_failed(error))
        raise
    except (Exception, SystemExit) as error:
        if not _is_deliberate(error):
            control.send_last(Failed(reason=f"{type(error).__name__}: {error}"[:1000], is_exception=True))
        raise


@contextmanager
def _run_script(
    session: Session, module: object, optimiser: object, score: Score, terminated: Event
) -> Iterator[ScriptRounds]:
    control, welcome, context, place = session
    if not welcome.experiment.has_script:
        raise BadInput(
            f"hearsay.join: run {welcome.run_id} has the built-in trainer; set training.loop = script in its "
            f"file, or use the command hearsay join"
        )
    if not place.has_read_experiment:
        welcome = with_custom_components_from_disk(welcome, place.parts)
    experiment, optimisers = welcome.experiment, unwrap(optimiser)
    try_averaging_parts(experiment)
    own_optimiser, model = describe(optimisers), adopt(module, experiment.model)
    with_optimiser(experiment, own_optimiser)  # refuses before any other device depends on this one
    if experiment.transport.kind == "nccl":
        _select_gpu(model)
    apart = needs_statistics_apart(experiment)
    with plain_torch():
        part = exchanged_part(model, experiment.codec, experiment.seed, statistics_apart=apart)
    experiment = with_declared_method(experiment, len(part.values), part.num_statistics)
    ready = Ready(
        address="",
        schema_hash=model.layout_hash + code_hash(device_parts(experiment)),
        num_parameters=model.x.numel(),
        unshared_bytes=model.num_bytes(model.roles.local + model.roles.frozen),
        num_exchanged=len(part.values),
        num_statistics=part.num_statistics,
        method=method_of(experiment),
        payload_bytes=frame_layout(experiment, len(part.values), part.num_statistics).payload_bytes,
        num_samples=1,
        score=score,
        optimiser=own_optimiser,
        frozen_hash=model.frozen.hash,
        tensors=model.layout(),
    )
    with (
        open_run_files(control, welcome, place.folder) as files,
        get_ready(control, welcome, context, place, ready) as (transport, start),
    ):
        files.begin(None)
        experiment = _as_agreed(experiment, start, model, own_optimiser)
        welcome = welcome.model_copy(update={"experiment": experiment})
        signs = Heartbeats(control, experiment.runtime, always=experiment.links_change)
        has_returned = start.resume is not None and start.resume.joins

        def take_first_model(membership: Membership) -> None:
            if start.handover and not has_returned:
                if isinstance(transport, TorchTransport):
                    _broadcast_first_model(transport, model, signs, is_source=welcome.device == 0)
                else:
                    _agree_on_first_model(membership, model, signs, start.handover)
                part.read_(model.x, 0)

        with plain_torch():
            create = partial(create_averager, model=model, part=part, signs=signs, is_site=place.is_site)
            averager = create(control, welcome, start, transport, on_connected=take_first_model)
            first_round = averager.resume(start.resume) if start.resume else 0
        find_routes(averager, transport, start, first_round)
        reporter = Reporter(welcome, control, model, averager.peers, averager.radio, averager.watch)
        with plain_torch():
            checks = Checks(experiment, model, with_wrappers(optimiser), welcome.device)
        rounds, ending = ScriptRounds(experiment, averager, model, optimisers, reporter, checks), None
        try:
            rounds.begin(first_round, has_returned=has_returned)
            yield rounds
            rounds.check()
        except BaseException as error:
            if not (isinstance(error, Leave | KeyboardInterrupt) or _is_deliberate(error)):
                rounds.abandon()
                raise
            ending = error
        is_stopped = isinstance(ending, Leave | KeyboardInterrupt)
        rounds.end(is_stopped=is_stopped)
        if is_stopped:
            transport.break_off()
        if isinstance(ending, KeyboardInterrupt):
            terminated.set()  # the user does not want to wait for the others
        if (alone_after := averager.alone_after(rounds.rounds_done)) is not None:
            limit_upload(control, welcome)
        parameters = save_parameters(model, welcome, files)
        files.finish()
        done = Done(
            run_id=welcome.run_id,
            device=welcome.device,
            rounds=rounds.rounds_done,
            parameters=parameters,
            lacks_model=lacks_model(files),
            alone_after=alone_after,
            warnings=take_warnings(),
            large_payload_bytes=ways_of(transport, experiment),
        )
        take_leave(control, transport, done, has_finished=not is_stopped)
        if place.is_site and not is_stopped and done.lacks_model:
            keep_saving(model, welcome, files, control, done)
    if not is_stopped:
        require_exchange(done, place.folder)
    if ending is not None:
        raise ending


def _agree_on_first_model(
    membership: Membership, model: ScriptModel, signs: Heartbeats, handover: FirstModel
) -> None:
    """Give all devices the weights of the source: a script may have drawn its own without a seed."""
    source = None
    if not handover.is_source and (frame := membership.receive_first_model(signs.advance)):
        model.load_whole_(frame.payload)
        source = frame.header.sender
    membership.send_first_model(model.whole, source)


def _broadcast_first_model(
    transport: TorchTransport, model: ScriptModel, signs: Heartbeats, *, is_source: bool
) -> None:
    """Give all ranks the weights of rank 0; a broadcast has no limit on the size of a frame."""
    whole = model.whole()
    transport.broadcast_(whole, signs.advance)
    if not is_source:
        model.load_whole_(whole.numpy())


def _select_gpu(model: ScriptModel) -> None:
    """Make the model's GPU the current one, through which nccl sends; raises BadInput if it has none."""
    if not model.x.is_cuda:
        raise BadInput(
            f"hearsay.join: transport.kind = nccl, and the model is on {model.x.device}; move it to a GPU of "
            f"its own before hearsay.join, or use zmq or gloo"
        )
    torch.cuda.set_device(model.x.device.index)


def _as_agreed(experiment: Experiment, start: Start, model: ScriptModel, own: ScriptOptimiser) -> Experiment:
    """Return the experiment for the optimiser of all devices; raises BadInput if this one does not fit."""
    agreed = start.optimiser or own
    experiment = with_optimiser(experiment, agreed)
    if own.unsteady and experiment.correction == "exact_diffusion":
        raise BadInput(
            f"hearsay.join: the run corrects for SGD at a constant rate, and this script has {own.unsteady}; "
            f"use the optimiser of the other devices"
        )
    if start.handover:
        model.saves_frozen = start.handover.frozen_hash is None
        if start.handover.frozen_hash not in (None, model.frozen.hash):
            raise BadInput(
                "hearsay.join: the frozen weights differ from those of the other devices; load the same "
                "ones, or seed torch before building the model"
            )
    return experiment


def _is_deliberate(error: BaseException) -> bool:
    """Say whether the script has ended its loop by `sys.exit()` without an error."""
    return isinstance(error, SystemExit) and not error.code
