"""How a device connects to a run, and leaves it: its transport, Ready and Start, routes, Done and Bye."""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from math import isfinite

from node.averager import Averager
from node.control.control import FLUSH_WALL_S, Leave
from node.control.supervisor import Supervisor
from node.host.process_info import ProcessInfo
from node.transport.in_worker import WorkerTransport
from node.transport.shared_folder import BufferFolder
from node.transport.torchdist import TorchTransport
from node.transport.transport import Transport
from node.transport.zmq import Context, ZmqTransport
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.host.network.addresses import is_local, tcp_url
from protocol.host.network.connections import Keys
from protocol.host.progress import advanced
from protocol.host.system import network_namespace
from protocol.wire.frame import PARAMETER_BYTES
from protocol.wire.messages.from_coordinator import Start, Welcome
from protocol.wire.messages.from_device import Done, Ready, Routes, Way


@contextmanager
def get_ready(
    control: Supervisor, welcome: Welcome, context: Context, place: ProcessInfo, ready: Ready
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
                if place.worker:  # all its devices prepare their rounds before the first one trains
                    with suppress(Leave):  # the first round finds the reason again
                        advanced()
                yield transport, answer
                return
        place = place.on_route_to(answer.towards)


@contextmanager
def open_transport(
    control: Supervisor, welcome: Welcome, context: Context, place: ProcessInfo, ready: Ready
) -> Iterator[Transport]:
    """Open this device's transport for frames and models of the sizes in `ready`."""
    experiment, frame_bytes = welcome.experiment, ready.payload_bytes
    if experiment.transport.in_step:
        if control.has_key and not is_local(place.listens_at):
            raise BadInput(
                f"transport.kind = {experiment.transport.kind}: cannot encrypt connections between hosts; "
                "use zmq, or start coordinator and devices with --insecure in a network that you trust"
            )
        with TorchTransport.open(
            experiment,
            welcome.device,
            place,
            frame_bytes=frame_bytes,
            others_work=partial(attend, control),
            run_id=welcome.run_id,
        ) as in_step:
            yield in_step
        return
    shares_memory = experiment.transport.kind == "zmq" and experiment.transport.shared_memory
    is_alone = place.worker == range(experiment.devices)  # no other process runs devices
    with (WorkerTransport if place.worker else ZmqTransport).open(
        context,
        f"inproc://{welcome.run_id}/{welcome.device}"
        if is_alone
        else tcp_url(place.listens_at, place.port or "*"),
        host=place.advertised,
        name=str(welcome.device),
        frame_bytes=frame_bytes,
        model_bytes=PARAMETER_BYTES * ready.num_parameters + experiment.has_script * ready.unshared_bytes,
        queue_bytes=experiment.transport.queue_bytes,
        num_pieces=num_pieces(experiment),
        shares_memory=shares_memory,
        folder=BufferFolder.named_in(os.environ) if shares_memory else None,
        keys=Keys(expected=control.expected_keys) if control.has_key and not is_alone else None,
        relay=control.resolve(welcome.relay),
        skips_congested=isfinite(experiment.runtime.round_deadline_wall_s),
    ) as transport:
        transport.wake_on(control.socket)
        if isinstance(transport, WorkerTransport) and place.worker:
            with transport.among(place.worker, welcome.device):
                yield transport
        else:
            yield transport


def attend(control: Supervisor) -> bool:
    """Send the reports that are due while a rank waits; say whether a heartbeat has come."""
    with suppress(Leave):  # the device's own thread finds the reason after its wait
        control.keeps_waiting()
    return control.others_work()


def find_routes(averager: Averager, transport: Transport, start: Start, round_: int) -> None:
    """Find the routes of links to other hosts before the first round, and report them; raises Leave."""
    if not (isinstance(transport, ZmqTransport) and transport.is_between_hosts):
        return
    averager.signs.tell_neighbours = transport.send_heartbeat
    if start.links_change or (start.resume and start.resume.joins):  # links open as they are needed
        return

    def attend() -> None:
        averager.membership.handle_news()
        averager.signs.advance()

    averager.signs.begin(round_)
    averager.control.send(Routes(routes=transport.find_routes(attend)))


def take_leave(
    control: Supervisor,
    transport: Transport,
    done: Done,
    *,
    has_finished: bool,
    attend: Callable[[], object] = tuple,
) -> None:
    """Send Done, and keep the links for as long as neighbours need them.

    has_finished: the device was not stopped. attend: is called meanwhile.
    """
    if isinstance(transport, TorchTransport):
        transport.leave()
    serve_links = transport.serve_links if isinstance(transport, ZmqTransport) else tuple
    control.wait_for_bye(done, lambda: (serve_links(), attend()))
    if control.absent and has_finished:
        transport.flush(FLUSH_WALL_S)  # without Bye, neighbours may still need the last frames


def ways_of(transport: Transport, experiment: Experiment) -> dict[Way, int] | None:
    """Return the bytes of large payloads by the way that they took, if the transport has a choice."""
    has_choice = experiment.transport.kind in ("zmq", "gloo")
    if has_choice and isinstance(transport, ZmqTransport | TorchTransport):
        return transport.large_payload_bytes
    return None


def num_pieces(experiment: Experiment) -> int:
    """Return how many extra frames a queue must hold: chunks of a tree or ring, or frames of older rounds."""
    aggregation = experiment.aggregation
    pieces = max(aggregation.chunks, experiment.devices) if aggregation.is_scheduled else 0
    if aggregation.staleness_rounds and experiment.radio.attempts > 1:  # attempts do not wait for ACKs
        pieces += (aggregation.staleness_rounds + 1) * experiment.radio.attempts
    return pieces + aggregation.staleness_rounds
