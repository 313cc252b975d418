"""FedAvg: the server and a client, each a sequence of phases.

In round k, with the chosen devices S_k and their weights w_i:

    client i in S_k   trains from x to y_i, sends w_i (y_i - x), and keeps x
    server            applies the updates to x (`GlobalModel`), and sends x to S_(k+1)

A client keeps its older values for a packet of x that it misses. Clients send updates rather than models, so
these values never reach the server.

Source: McMahan et al., "Communication-efficient learning of deep networks from decentralized data", AISTATS
2017.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import lru_cache, partial
from operator import attrgetter

import torch

from node.aggregation.methods.method import GossipStep
from node.aggregation.robust.methods import Attacker
from node.aggregation.server.analog import AnalogGather, AnalogUpload
from node.aggregation.server.buffered import BufferedGather
from node.aggregation.server.compressed import client_phases, server_phases
from node.aggregation.server.custom import CustomMessage, CustomModel
from node.aggregation.server.global_model import GlobalModel
from node.aggregation.server.in_buckets import phase_types
from node.aggregation.server.links import ServerLinks
from node.aggregation.server.phases import (
    Broadcast,
    Gather,
    Overwrite,
    Round,
    RoundPhase,
    Route,
    Upload,
    downlink_route,
)
from node.aggregation.server.scaffold import ControlMean, Scaffold
from node.aggregation.server.tiers import backhaul_phases
from node.radio.phy import FrameFormat
from protocol.experiment.base.custom_component import is_own
from protocol.experiment.checks.attacks import attackers
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import learners, max_clients, max_links, server_of
from protocol.link.access.server_turns import uplink_layout
from protocol.link.access.star import Star, star_of
from protocol.link.buckets import needs_buckets, reduces_in_buckets
from protocol.link.channel import frame_layout

MODEL, CONTROL = 0, 1
"""Parts of a round: updates and the model, then with SCAFFOLD the control variates."""


@dataclass(frozen=True)
class Learner:
    """The vectors of one device, and what it knows of the others."""

    experiment: Experiment
    device: int
    x: torch.Tensor
    num_parameters: int
    """The part of x that has gradients."""
    num_statistics: int
    scaffold: Scaffold | None
    num_samples: tuple[int, ...]
    """Of each device; only a server has them."""
    weight: float = 1.0
    """Of this device, 1 on average."""


def create_phases(
    learner: Learner,
    links: ServerLinks,
    star: Callable[[int], Star] | None = None,
    *,
    answer_part: int | None = None,
) -> list[RoundPhase]:
    """Return the phases of a device in their order.

    star, answer_part: as in `Route`; by default the links are drawn from the seed.
    """
    experiment = learner.experiment
    server = server_of(experiment, learner.device)
    layout = frame_layout(experiment, len(learner.x), learner.num_statistics)
    has_buckets = reduces_in_buckets(experiment) and needs_buckets(experiment, layout)
    model = Route(
        links,
        star or lru_cache(1)(partial(star_of, experiment, server=server)),
        FrameFormat(MODEL, layout),
        max_links(experiment, learner.device),
        answer_part,
        experiment.transport.bucket_bytes if has_buckets else 0,
        max_clients(experiment),
    )
    if is_own(experiment.aggregation.method):
        return _custom(learner, model, is_server=learner.device == server)
    control = replace(
        model, frame_format=FrameFormat(CONTROL, frame_layout(experiment, learner.num_parameters))
    )
    return (_server if learner.device == server else _client)(learner, model, control)


def _client(learner: Learner, model: Route, control: Route) -> list[RoundPhase]:
    update, is_analog = partial(_update, learner), learner.experiment.radio.kind == "analog"
    if learner.experiment.codec.has_memory:
        return client_phases(learner.experiment, model, update, learner.x)
    upload, _, _, overwrite = phase_types(model.bucket_bytes)
    up = AnalogUpload(model, update, learner.x) if is_analog else upload(model, update)
    down = overwrite(downlink_route(learner.experiment, model), learner.x)
    if not (scaffold := learner.scaffold):
        return [up, down]
    own = upload(control, lambda round_: None if round_.update is None else scaffold.own)
    middle = (down, own) if model.bucket_bytes else (own, down)  # buckets need the server's order
    return [up, *middle, overwrite(downlink_route(learner.experiment, control), scaffold.mean)]


def _server(learner: Learner, model: Route, control: Route) -> list[RoundPhase]:
    scaffold, weights = learner.scaffold, _weights(learner)
    method = GlobalModel(
        learner.experiment,
        model.frame_format.layout,
        learner.x,
        weights=weights,
        num_parameters=learner.num_parameters,
        num_statistics=learner.num_statistics,
        server=learner.device,
    )
    if learner.experiment.codec.has_memory:
        return server_phases(learner.experiment, model, method, learner.x)
    is_analog = learner.experiment.radio.kind == "analog"
    _, gather, broadcast, _ = phase_types(model.bucket_bytes)
    up = AnalogGather(model, method, learner.x, weights) if is_analog else gather(model, method)
    if learner.experiment.aggregation.staleness_rounds:
        up = BufferedGather(model, method, learner.experiment, learner.x)
    down = broadcast(downlink_route(learner.experiment, model), learner.x, is_last=not scaffold)
    if not scaffold:
        return [up, *backhaul_phases(learner.experiment, model, learner.x, weights), down]
    mean = ControlMean(scaffold, control.frame_format.layout, weights, control.links.peers.inbox.has_ended)
    last = broadcast(downlink_route(learner.experiment, control), scaffold.mean, is_last=True)
    return [up, down, gather(control, mean), last]


def _custom(learner: Learner, model: Route, *, is_server: bool) -> list[RoundPhase]:
    """Return the phases of a custom method, whose uplinks may have another size than the model."""
    experiment, x, is_analog = learner.experiment, learner.x, learner.experiment.radio.kind == "analog"
    layout = uplink_layout(experiment, model.frame_format.layout)
    uplink = replace(model, frame_format=FrameFormat(MODEL, layout))
    message = CustomMessage(uplink, experiment, x, learner.weight, partial(_update, learner))
    if not is_server:
        vector = attrgetter("update")
        return [
            message,
            AnalogUpload(uplink, vector, x) if is_analog else Upload(uplink, vector),
            Overwrite(downlink_route(experiment, model), x),
        ]
    weights = _weights(learner)
    method = CustomModel(experiment, layout, x, weights, message.method)
    up = AnalogGather(uplink, method, x, weights) if is_analog else Gather(uplink, method)
    return [message, up, Broadcast(downlink_route(experiment, model), x, is_last=True)]


def _update(learner: Learner, round_: Round) -> torch.Tensor | None:
    """Return the update that a client sends: its own, or as an attacker a malicious one."""
    experiment, me = learner.experiment, learner.device
    if round_.update is None or not ((attack := attackers(experiment).get(me)) and attack.lies):
        return round_.update
    # A client receives no other update, so its own stands for the honest ones.
    return Attacker(experiment, me).message(round_.update, GossipStep(me, round_.number, 0, 1.0, {}))


def _weights(learner: Learner) -> list[float]:
    """Return the weight of each device, 1 on average over those with data."""
    training, total = learners(learner.experiment), sum(learner.num_samples)
    if learner.experiment.training.device_weights == "equal":
        return [0.0] * training.start + [1.0] * len(training)
    return [own * len(training) / total for own in learner.num_samples]
