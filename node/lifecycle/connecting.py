"""How a device connects to a run: its session, its transport, and the wait for the start."""

import os
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from math import isfinite

from node.control.control import Control, Leave
from node.control.supervisor import NewsFeed, Supervisor
from node.host.process_info import ProcessInfo
from node.site.gate import Gate
from node.transport.in_worker import WorkerTransport
from node.transport.shared_folder import BufferFolder
from node.transport.torchdist import TorchTransport
from node.transport.transport import Transport
from node.transport.zmq import Context, Socket, ZmqTransport
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.host.network.addresses import PRIVATE_NETWORK, is_local, tcp_url
from protocol.host.network.connections import Keys
from protocol.host.progress import report_progress
from protocol.host.status import own_status
from protocol.host.system import network_namespace
from protocol.link.buckets import MAX_BUCKETS_IN_FLIGHT, uses_buckets
from protocol.wire.frame import PARAMETER_BYTES
from protocol.wire.messages.from_coordinator import Start, Welcome
from protocol.wire.messages.from_device import Ready
from protocol.wire.notice import MAX_NOTICE_BYTES
from protocol.wire.secure_sum import max_values_bytes


@dataclass(frozen=True)
class Session[SupervisorT: Supervisor]:
    """All that a device is run from, with a coordinator or without."""

    supervisor: SupervisorT
    welcome: Welcome
    context: Context
    place: ProcessInfo
    waker: Socket
    """Is readable while the supervisor has news, so that it can end a wait for frames."""
    coordinator: Control | None = None
    """The connection for files and for the averaged model, which only a coordinator offers."""
    gate: Gate = field(default_factory=Gate)


def session_of(control: Control, welcome: Welcome, context: Context, place: ProcessInfo) -> Session[Control]:
    """Return the session of a device that has joined a coordinator."""
    control.gate = Gate(place.policy)
    own_status().update(coordinator_connected=True)
    return Session(control, welcome, context, place, control.socket, control, control.gate)


@contextmanager
def get_ready(session: Session[Supervisor], ready: Ready) -> Iterator[tuple[Transport, Start]]:
    """Send Ready with an address that all other devices reach; yield transport and Start once all are ready.

    If the coordinator asks for another address, the transport is opened again there. ready: the message to
    send, without address, host and network.
    """
    control, welcome, place = session.supervisor, session.welcome, session.place
    while True:
        with open_transport(replace(session, place=place), ready) as transport:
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
                if place.worker:  # all its devices prepare their rounds before the first one trains
                    with suppress(Leave):  # the first round finds the reason again
                        report_progress()
                yield transport, answer
                return
        place = place.on_route_to(answer.towards)


@contextmanager
def open_transport(session: Session[Supervisor], ready: Ready) -> Iterator[Transport]:
    """Open this device's transport for frames and models of the sizes in `ready`."""
    control, welcome, place = session.supervisor, session.welcome, session.place
    experiment, frame_bytes = welcome.experiment, ready.payload_bytes
    model_bytes = PARAMETER_BYTES * ready.num_parameters
    if experiment.aggregation.has_ideal_downlink:  # it has float32, whatever the codec
        frame_bytes = max(frame_bytes, model_bytes)
    if experiment.aggregation.is_secure:
        model_bytes = max_values_bytes(ready.num_parameters, experiment.devices)
    if has_calls := experiment.has_collective_calls:
        model_bytes += MAX_NOTICE_BYTES
    if experiment.transport.in_step:
        if control.has_key and not (is_local(place.listens_at) or os.environ.get(PRIVATE_NETWORK) == "1"):
            raise BadInput(
                f"transport.kind = {experiment.transport.kind}: cannot encrypt connections between hosts; "
                "use zmq, or start coordinator and devices with --insecure in a network that you trust"
            )
        with TorchTransport.open(
            experiment,
            welcome.device,
            place,
            frame_bytes=max(frame_bytes, has_calls * model_bytes),
            others_work=partial(attend, control),
            run_id=welcome.run_id,
        ) as in_step:
            yield in_step
        return
    shares_memory = experiment.transport.kind == "zmq" and experiment.transport.shared_memory
    is_alone = place.worker == range(experiment.devices)  # no other process runs devices
    is_large = max(frame_bytes, model_bytes) > experiment.transport.bucket_bytes
    has_buckets = is_large and uses_buckets(experiment)

    def open_as[ZmqT: ZmqTransport](kind: type[ZmqT]) -> AbstractContextManager[ZmqT]:
        return kind.open(
            session.context,
            f"inproc://{welcome.run_id}/{welcome.device}"
            if is_alone
            else tcp_url(place.listens_at, place.port or "*"),
            host=place.advertised,
            name=str(welcome.device),
            frame_bytes=frame_bytes,
            model_bytes=model_bytes + experiment.has_script * ready.unshared_bytes,
            queue_bytes=experiment.transport.queue_bytes,
            num_pieces=num_pieces(experiment) + has_buckets * MAX_BUCKETS_IN_FLIGHT,
            shares_memory=shares_memory,
            folder=BufferFolder.named_in(os.environ) if shares_memory else None,
            keys=Keys(expected=control.expected_keys) if control.has_key and not is_alone else None,
            relay=control.resolve(welcome.relay),
            skips_congested=isfinite(experiment.runtime.round_deadline_wall_s)
            and not experiment.has_server_deadline,  # which sends no model to stragglers anyway
            keepalive_wall_s=experiment.runtime.keepalive_wall_s,
        )

    if place.worker:
        with open_as(WorkerTransport) as in_worker, in_worker.among(place.worker, welcome.device):
            in_worker.wake_on(session.waker)
            yield in_worker
    else:
        with open_as(ZmqTransport) as transport:
            transport.wake_on(session.waker)
            yield transport


def attend(control: NewsFeed) -> bool:
    """Send the reports that are due while a rank waits; say whether a heartbeat has come."""
    with suppress(Leave):  # the device's own thread finds the reason after its wait
        control.keeps_waiting()
    return control.others_work()


def num_pieces(experiment: Experiment) -> int:
    """Return how many extra frames a queue must hold: chunks of a tree or ring, or frames of older rounds."""
    aggregation = experiment.aggregation
    pieces = max(aggregation.chunks, experiment.devices) if aggregation.is_scheduled else 0
    if aggregation.staleness_rounds and experiment.radio.attempts > 1:  # attempts do not wait for ACKs
        pieces += (aggregation.staleness_rounds + 1) * experiment.radio.attempts
    return pieces + aggregation.staleness_rounds
