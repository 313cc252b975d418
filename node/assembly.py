"""One device of a run, from Hello to Bye: builds its components and lets an `Agent` run the rounds."""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from math import isfinite
from pathlib import Path

import torch

from node.agent import Agent
from node.aggregation.correction import create_corrector
from node.aggregation.create import create_aggregator
from node.aggregation.duties import Duties
from node.aggregation.exchanged_part import exchanged_part, needs_statistics_apart
from node.aggregation.gossip.gossip import Gossip
from node.aggregation.methods.choice import OwnMethod
from node.aggregation.server.create import create_role, create_scaffold
from node.checkpoints import Checkpoints
from node.host.checkpoint import Stateful
from node.host.faults import PlannedFaults
from node.host.process_info import ProcessInfo
from node.host.processor import prepare_cuda, select_processor
from node.host.run_folder import sees_run_folder
from node.host.stopwatch import Stopwatch
from node.learning.data.datasets import forget_data, open_data
from node.learning.data.flipped import as_attacked
from node.learning.model.flat_model import as_begun
from node.learning.model.passes import advance_with
from node.learning.privacy.steps import private_steps
from node.learning.seeded import seed_generators
from node.learning.tasks import create_task, introduce, score_of
from node.learning.trained import build_model, find_own_parts
from node.learning.training import Trainer
from node.learning.trial import try_step
from node.learning.unused_results import unused_results
from node.outputs import Reporter, save_parameters, save_sample
from node.planner import Planner
from node.privacy_ledger import PrivacyLedger
from node.radio.radio import RadioState
from node.transport.control import FLUSH_WALL_S, Control, Leave
from node.transport.life_signs import LifeSigns
from node.transport.shared_folder import SharedFolder
from node.transport.site_files import open_run_files, open_start_files
from node.transport.torchdist import TorchTransport
from node.transport.transport import Transport
from node.transport.zmq import Context, ZmqTransport
from protocol.data.schema import DataSummary, Schema, agree
from protocol.data.stored import StoredData, as_decoded
from protocol.errors import BadInput
from protocol.experiment.cycles import with_flops
from protocol.experiment.experiment import Experiment
from protocol.experiment.own_options import device_parts
from protocol.experiment.own_part import thaw
from protocol.experiment.sized import with_sizes
from protocol.experiment.toml_file import load as read_experiment
from protocol.experiment.toml_file import with_parts_in
from protocol.host.addresses import is_local, tcp_url
from protocol.host.connections import Keys
from protocol.host.own_code import code_hash
from protocol.host.progress import on_progress
from protocol.host.run_files import EXPERIMENT
from protocol.host.system import network_namespace, return_free_memory
from protocol.link.channel import frame_layout
from protocol.random_streams import Purpose, sub_seed
from protocol.wire.frame import PARAMETER_BYTES
from protocol.wire.messages import (
    Done,
    Ready,
    Resume,
    Routes,
    Start,
    Way,
    Welcome,
)
from protocol.wire.number_format import own_format


def run_device(control: Control, welcome: Welcome, context: Context, place: ProcessInfo) -> None:
    """Run one device of a run: load data and model, complete the rounds, write the parameters, leave."""
    signs = LifeSigns(control, welcome.experiment.runtime, always=welcome.experiment.links_change)
    with on_progress(signs.advance):
        _run_device(control, welcome, context, place, signs)


def _run_device(
    control: Control, welcome: Welcome, context: Context, place: ProcessInfo, signs: LifeSigns
) -> None:
    device = welcome.device
    welcome = with_own_parts_from_disk(welcome, place.parts)
    experiment = welcome.experiment
    prepare_cuda(welcome)
    prepare_own_parts(experiment)
    torch.set_num_threads(experiment.runtime.torch_threads)
    processor = select_processor(welcome, place.torchrun)
    task = create_task(experiment.task, device)
    before = welcome.data_before
    encodes_pixels = before is None or before.encoding.pixels is not None
    data = open_data(as_decoded(experiment, before), task.label_kind, device, encodes_pixels=encodes_pixels)
    summary = data.summary
    schema = agree_on_data(control, welcome, summary)
    mine = as_attacked(data.share(schema), experiment, schema.labels, device)
    is_untried = summary.is_local or (experiment.data.is_users and not device_parts(experiment))
    flops_per_sample = try_step(experiment, mine.train, schema, device, checks=is_untried)
    unused = unused_results(experiment, task, mine.train, schema) if device == 0 else ()
    with open_start_files(control, welcome, place.folder) as earlier:
        model = as_begun(build_model(experiment, schema, device, earlier), welcome.num_parameters)
    # A device keeps its share, and not those of the others. Building the model may still have read them.
    del data
    if experiment.transport.kind != "memory":  # threads open common data once
        forget_data()
    mine, model = mine.on(processor), model.on(processor)
    advance_with(model.module)
    introduce(task, model.module, mine)
    private = private_steps(experiment, model.module, len(mine.train), device)
    trainer = Trainer(
        model,
        mine,
        experiment.training,
        task,
        seed=experiment.seed,
        device=device,
        num_rounds=experiment.rounds,
        averages_exactly=averages_exactly(experiment),
        private=private,
    )
    return_free_memory()  # of reading the data, and of the trial
    apart = welcome.statistics_apart and needs_statistics_apart(experiment)
    part = exchanged_part(model, experiment.codec, experiment.seed, statistics_apart=apart)
    layout = frame_layout(experiment, len(part.values), part.num_statistics)
    ready = Ready(
        address="",
        schema_hash=model.schema_hash + code_hash(device_parts(experiment)),
        num_parameters=model.x.numel(),
        unshared_bytes=model.num_bytes(model.roles.local + model.roles.frozen),
        num_exchanged=len(part.values),
        num_statistics=part.num_statistics,
        payload_bytes=layout.payload_bytes,
        num_samples=len(mine.train),
        num_test=len(mine.test),
        fingerprint=summary.fingerprint,
        score=score_of(task),
        flops_per_sample=flops_per_sample,
        warnings=unused,
    )
    with (
        open_run_files(control, welcome, place.folder) as files,
        get_ready(control, welcome, context, place, ready) as (transport, start),
    ):
        files.begin(StoredData(is_local=summary.is_local, fingerprints=(), encoding=schema))
        experiment = with_sizes(with_flops(experiment, start.flops_per_sample), start.num_samples)
        welcome = welcome.model_copy(update={"experiment": experiment})
        radio, watch = RadioState(experiment, start, layout, device), Stopwatch()
        planner = Planner(experiment, radio, start.cost_estimate)
        if experiment.aggregation.kind == "server":
            scaffold = create_scaffold(
                experiment, device, model, num_samples=len(mine.train), weight=mine.weight
            )
            (aggregator, peers, membership), corrector = create_role(
                welcome, start, transport, radio, model, control, watch, scaffold, part.num_statistics
            )
        else:
            aggregator, peers, membership = create_aggregator(
                welcome,
                start,
                transport,
                radio,
                layout,
                part.values,
                control,
                watch,
                can_gossip=planner.can_gossip,
                num_statistics=part.num_statistics,
            )
            corrector = create_corrector(
                experiment, start.correction_step, part.interval_rounds, ready.num_samples
            )
        saved: dict[str, Stateful] = {
            "model": model,
            "trainer": trainer,
            "planner": planner,
            "radio": radio,
            "aggregator": aggregator,
            "corrector": corrector,
        }
        agent = Agent(
            experiment=experiment,
            control=control,
            model=model,
            trainer=trainer,
            planner=planner,
            part=part,
            aggregator=aggregator,
            method=aggregator.method if isinstance(aggregator, Gossip) else None,
            corrector=corrector,
            duties=Duties(experiment, device, has_own_test=summary.is_local and not summary.common_test),
            radio=radio,
            peers=peers,
            membership=membership,
            faults=PlannedFaults(experiment.fault, device, membership.wait),
            checkpoints=Checkpoints(welcome, control, files, watch, model.x.device, saved),
            reporter=Reporter(welcome, control, model, peers, radio, watch),
            watch=watch,
            signs=signs,
            privacy=PrivacyLedger(experiment.privacy, private, files, device) if private else None,
        )
        own_seed = sub_seed(experiment.seed, Purpose.BATCHES, a=device)  # for dropout and draws of own parts
        seed_generators(own_seed)
        torch.cuda.manual_seed_all(own_seed)
        if start.resume is not None:
            resume(agent, start.resume)
        try:
            if isinstance(transport, ZmqTransport) and transport.is_between_hosts:
                signs.tell_neighbours = transport.send_heartbeat
                report_routes(agent, transport, start)
            agent.run()
        except Leave:
            transport.break_off()
        parameters = save_parameters(model, welcome, files)
        if device == 0 and model.is_finite:
            save_sample(trainer, files)
        files.finish()
        done = Done(
            run_id=welcome.run_id,
            device=device,
            rounds=agent.rounds_done,
            parameters=parameters,
            why_early=planner.leave_reason,
            thawed=model.thawed() if device == 0 else "",
            large_payload_bytes=ways_of(transport, experiment),
        )
        control.wait_for_bye(done, transport.serve_links if isinstance(transport, ZmqTransport) else tuple)
        if control.absent and (planner.leave_reason or agent.rounds_done == experiment.rounds):
            transport.flush(FLUSH_WALL_S)  # without Bye, neighbours may still need the last frames


def report_routes(agent: Agent, transport: ZmqTransport, start: Start) -> None:
    """Find the routes of all links before the first round, and send them to the coordinator; raises Leave."""
    if start.links_change or (start.resume and start.resume.joins):  # links open as they are needed
        return

    def attend() -> None:
        agent.membership.handle_news()
        agent.signs.advance()

    agent.signs.begin(agent.rounds_done)
    agent.control.send(Routes(routes=transport.find_routes(attend)))


def ways_of(transport: Transport, experiment: Experiment) -> dict[Way, int] | None:
    """Return the bytes of large payloads by the way that they took, if the transport has a choice."""
    has_choice = experiment.transport.kind == "zmq"
    return transport.large_payload_bytes if has_choice and isinstance(transport, ZmqTransport) else None


def resume(agent: Agent, start: Resume) -> None:
    """Let an agent continue a run that was interrupted, or join one from which its device was lost."""
    radio, faults, membership = agent.radio, agent.faults, agent.membership
    agent.checkpoints.restore(start)
    if start.parameters:
        radio.catch_up(start.air_s, start.spent_j)
    agent.rounds_done, faults.first_round = start.rounds, start.faults_from
    if start.joins:
        frame = membership.receive_parameters()
        agent.model.x.copy_(torch.from_numpy(frame.payload.view("<f4").copy()))
        radio.catch_up(frame.header.air_s, start.spent_j)
        agent.rounds_done = max(start.rounds, frame.header.round)
        faults.first_round = min(start.faults_from, agent.rounds_done + 1)
    if start.anew:
        membership.join(agent.rounds_done)


def agree_on_data(control: Control, welcome: Welcome, summary: DataSummary) -> Schema:
    """Return the schema of the run; for data of each device, the coordinator makes it of all summaries."""
    experiment = welcome.experiment
    if summary.is_local or welcome.device == 0 or experiment.has_late_devices:
        control.send_summary(summary)
    if summary.is_local:
        return control.wait_for_schema(experiment.runtime.join_wall_s)
    if (before := welcome.data_before) and before.fingerprint(welcome.device) == summary.fingerprint:
        return before.encoding
    return agree([summary], experiment.data, is_private=experiment.privacy.is_on)


@contextmanager
def get_ready(
    control: Control, welcome: Welcome, context: Context, place: ProcessInfo, ready: Ready
) -> Iterator[tuple[Transport, Start]]:
    """Send Ready with an address that all other devices reach; yield transport and Start once all are ready.

    If the coordinator asks for another address, the transport is opened again there. ready: the message to
    send, without address, host and network.
    """
    while True:
        with open_transport(control, welcome, context, place, ready) as transport:
            here = {
                "address": transport.address,
                "public_key": transport.public_key,
                "host": place.advertised_host,
                "network": network_namespace(),
            }
            ready = ready.model_copy(update=here)
            control.send(ready)
            answer = control.wait_for_start(welcome.experiment.runtime.join_wall_s)
            if isinstance(answer, Start):
                control.begin(welcome, ready)
                yield transport, answer
                return
        place = place.on_route_to(answer.towards)


@contextmanager
def open_transport(
    control: Control, welcome: Welcome, context: Context, place: ProcessInfo, ready: Ready
) -> Iterator[Transport]:
    """Open this device's transport for frames and models of the sizes in `ready`."""
    experiment, frame_bytes = welcome.experiment, ready.payload_bytes
    if experiment.transport.in_step:
        if control.has_key and not is_local(place.listens_at):
            raise BadInput(
                f"transport.kind = {experiment.transport.kind}: has no keys for connections between hosts; "
                f"use zmq, or start coordinator and devices with --insecure in a network that you trust"
            )
        with TorchTransport.open(
            experiment, welcome.device, place, frame_bytes=frame_bytes, others_work=partial(attend, control)
        ) as in_step:
            yield in_step
        return
    shares_memory = experiment.transport.kind == "zmq" and experiment.transport.shared_memory
    with ZmqTransport.open(
        context,
        f"inproc://{welcome.run_id}/{welcome.device}"
        if experiment.transport.kind == "memory"
        else tcp_url(place.listens_at, place.port or "*"),
        host=place.advertised,
        name=str(welcome.device),
        frame_bytes=frame_bytes,
        model_bytes=PARAMETER_BYTES * ready.num_parameters,
        queue_bytes=experiment.transport.queue_bytes,
        num_pieces=num_pieces(experiment),
        shares_memory=shares_memory,
        folder=SharedFolder.named_in(os.environ) if shares_memory else None,
        keys=Keys() if experiment.transport.kind == "zmq" and control.has_key else None,
        relay=control.resolve(welcome.relay),
        skips_congested=isfinite(experiment.runtime.round_deadline_wall_s),
    ) as transport:
        transport.wake_on(control.socket)
        yield transport


def attend(control: Control) -> bool:
    """Send the reports that are due while a rank waits; say whether a sign of life has come."""
    with suppress(Leave):  # the device's own thread finds the reason after its wait
        control.keeps_waiting()
    return control.others_work()


def with_own_parts_from_disk(welcome: Welcome, folder: Path | None = None) -> Welcome:
    """Return the message with own parts from a folder of this host, by default the run folder.

    Without keys, messages are not authenticated: one that names `os:system` must not make a device call it.
    Raises BadInput if the run folder is not on this host, or for a part that is not in the other folder.
    """
    if folder is not None:
        experiment = with_parts_in(welcome.experiment, folder.absolute(), welcome.device)
    elif not device_parts(welcome.experiment):
        return welcome
    elif sees_run_folder(welcome):
        experiment = read_experiment(Path(welcome.run_dir) / EXPERIMENT)
    else:
        raise BadInput(
            f"{welcome.run_dir}: device {welcome.device} does not see the folder of this run, from which it "
            f"loads own parts; share it with all hosts, or start devices with --parts DIR"
        )
    return welcome.model_copy(update={"experiment": experiment})


def prepare_own_parts(experiment: Experiment) -> None:
    """Find the user's parts, and try those that a device would call in its first round; raises BadInput."""
    find_own_parts(experiment)
    own = device_parts(experiment)
    if "aggregation.correction" in own:
        create_corrector(experiment, beta=0.5)
    if "aggregation.method" in own:
        OwnMethod(own["aggregation.method"], thaw(experiment.aggregation.options))
    if "codec.kind" in own:
        own_format(own["codec.kind"], experiment.codec.options)


def averages_exactly(experiment: Experiment) -> bool:
    """Say whether each round is meant to end with the mean of all values over all devices."""
    aggregation = experiment.aggregation
    at_once = experiment.graph.kind == "complete" and aggregation.step == 1 and not experiment.links_change
    return experiment.codec.parameters == "all" and (
        aggregation.kind in ("tree", "ring", "server") or at_once
    )


def num_pieces(experiment: Experiment) -> int:
    """Return how many extra frames a queue must hold: chunks of a tree or ring, or frames of older rounds."""
    aggregation = experiment.aggregation
    pieces = max(aggregation.chunks, experiment.devices) if aggregation.is_scheduled else 0
    return pieces + aggregation.staleness_rounds
