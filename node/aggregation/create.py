"""Creates the aggregator that the experiment asks for, and connects the device to its neighbours."""

from collections.abc import Callable
from dataclasses import replace
from math import inf
from typing import NamedTuple, TypeAlias

import torch
from torch.nn.functional import pad

from node.aggregation.aggregator import Aggregator
from node.aggregation.allreduce.scheduled import Scheduled
from node.aggregation.exchange_loop import ExchangeLoop
from node.aggregation.gossip.analog import AnalogExchange
from node.aggregation.gossip.announcements import AnnouncingGossip
from node.aggregation.gossip.asynchronous.create import meet_asynchronously
from node.aggregation.gossip.bucketed import BucketExchange
from node.aggregation.gossip.compressed import CompressedExchange
from node.aggregation.gossip.digital import DigitalExchange
from node.aggregation.gossip.gossip import Gossip, GossipExchange
from node.aggregation.gossip.ideal import IdealExchange
from node.aggregation.gossip.link_memories import LinkMemoryExchange
from node.aggregation.gossip.sparse import SparseBuckets, SparseExchange
from node.aggregation.methods.choice import create_method
from node.aggregation.methods.method import Method, create_accumulator
from node.aggregation.methods.sparse_loco import SparseLoCo
from node.aggregation.methods.weighted_mean import WeightedMean
from node.aggregation.mixing import WeightedSum
from node.aggregation.piecewise import PiecewiseSum, mixes_in_pieces
from node.aggregation.server.links import ServerLinks
from node.aggregation.server.role import Role
from node.aggregation.server.roles import Learner, create_phases
from node.aggregation.server.scaffold import Scaffold
from node.aggregation.server.scheduled import ScheduledClient, SchedulingServer
from node.aggregation.server.stragglers import StragglerRole
from node.control.supervisor import Supervisor
from node.host.stopwatch import Stopwatch
from node.peers.changing_inbox import ChangingInbox
from node.peers.changing_peers import ChangingPeers
from node.peers.frame_filter import FrameSpec, PartFormat
from node.peers.inbox import Inbox, SyncInbox
from node.peers.membership import Membership
from node.peers.neighbours import Peers
from node.radio.link_layer import LinkLayer
from node.radio.phy import Phy
from node.radio.radio import RadioState
from node.radio.real_time_clock import RealTimeClock
from node.transport.transport import Transport
from protocol.experiment.checks.changing import has_link_memories
from protocol.experiment.participation import server_above
from protocol.link.buckets import gossip_buckets, needs_link_layer
from protocol.wire.codecs.codec import Layout
from protocol.wire.codecs.differences import DifferenceLayout
from protocol.wire.messages.from_coordinator import Start, Welcome

OnConnected: TypeAlias = Callable[[Membership], object]
PATIENCE = 1.0, 1.25, 1.5
"""Liveness timeouts for which a server, an edge server below it, and a client wait. Each outlasts the one
above it, which may wait for another device; after two the coordinator takes a device for lost."""


class Connected(NamedTuple):
    """The aggregator of a device, and the neighbours with which it exchanges."""

    aggregator: Aggregator
    peers: Peers[Inbox]
    membership: Membership


def create_aggregator(
    welcome: Welcome,
    start: Start,
    transport: Transport,
    radio: RadioState,
    layout: Layout,
    x: torch.Tensor,
    control: Supervisor,
    watch: Stopwatch,
    *,
    can_gossip: Callable[[float], bool],
    num_statistics: int = 0,
    num_parameters: int = 0,
    scaffold: Scaffold | None = None,
    weight: float = 1.0,
    on_connected: OnConnected = lambda _: None,
) -> Connected:
    """Return the aggregator for the parameters x, shape (num_values,); all neighbours are connected.

    can_gossip: whether the budget allows gossip of the given energy [J] after a tree or a ring has broken.
    num_statistics: running statistics at the end of x. on_connected: may still change x, on which
    memories and methods then begin. num_parameters, scaffold, weight: with a server, as in `Learner`.
    """
    experiment = welcome.experiment
    aggregation, runtime, adaptive = (
        experiment.aggregation,
        experiment.runtime,
        experiment.training.is_adaptive,
    )

    def connect(peers: Peers[Inbox], patience: float = 1.0) -> tuple[Membership, ExchangeLoop]:
        membership = Membership(welcome, peers, transport, control)
        on_connected(membership)
        pacer = RealTimeClock(runtime, start.resume.air_s if start.resume else 0.0)
        # With gloo and nccl no device can continue alone: the transport keeps this deadline and ends the run.
        wait_wall_s = inf if experiment.transport.in_step else patience * runtime.liveness_wall_s
        return membership, ExchangeLoop(
            peers,
            membership,
            radio,
            control,
            watch,
            pacer,
            wait_wall_s,
            limit_wall_s=runtime.round_deadline_wall_s,
        )

    def begin(peers: Peers[Inbox]) -> tuple[Membership, ExchangeLoop, Method, WeightedSum]:
        membership, loop = connect(peers)
        method = create_method(experiment, welcome.device, layout, x, num_statistics)
        if type(method) is WeightedMean and mixes_in_pieces(experiment, layout, x):
            return membership, loop, method, PiecewiseSum(layout, x)
        return membership, loop, method, create_accumulator(method, layout, x, radio.row.weights)

    if aggregation.kind == "server":
        sync_peers = _meet(welcome, start, transport, layout, PartFormat({}, layout))
        server = server_above(experiment, welcome.device)
        tier = (server is not None) + (welcome.device >= aggregation.num_servers)
        membership, loop = connect(sync_peers, PATIENCE[tier])
        has_policy = experiment.policy.is_active
        links = ServerLinks(LinkLayer(sync_peers, Phy(sync_peers, radio)), server, has_policy=has_policy)
        learner = Learner(
            experiment, welcome.device, x, num_parameters, num_statistics, scaffold, start.num_samples, weight
        )
        if has_policy:
            scheduled_type = SchedulingServer if server is None else ScheduledClient
            return Connected(scheduled_type(learner, links, loop), sync_peers, membership)
        role_type = StragglerRole if aggregation.server_skips_stragglers else Role
        role = role_type(experiment, links, loop, x, scaffold, create_phases(learner, links))
        return Connected(role, sync_peers, membership)
    peers: Peers[Inbox]
    exchange: GossipExchange
    link_layer = None
    if aggregation.staleness_rounds:
        peers, create_exchange = meet_asynchronously(welcome, start, transport, radio, layout)
        membership, loop, method, arrived = begin(peers)
        exchange = create_exchange(arrived)
    elif experiment.radio.kind == "analog":
        peers = sync_peers = _meet(welcome, start, transport, layout, AnalogExchange.frames(radio, layout))
        membership, loop, method, arrived = begin(peers)
        exchange = AnalogExchange(sync_peers, radio, layout, arrived, x, aggregation)
    else:
        sizes = DigitalExchange.payload_bytes(layout, adaptive=adaptive)
        buckets = gossip_buckets(experiment, layout, start.max_degree)
        bucket_bytes = tuple(bucket.layout.payload_bytes for bucket in buckets)
        frames = PartFormat(sizes, layout, radio.grid.access.modulations, bucket_bytes)
        peers = sync_peers = _meet(welcome, start, transport, layout, frames)
        membership, loop, method, arrived = begin(peers)
        link_layer = LinkLayer(sync_peers, Phy(peers, radio))
        if isinstance(method, SparseLoCo) and buckets:
            exchange = SparseBuckets(link_layer, loop, buckets, x, method, experiment)
        elif isinstance(method, SparseLoCo):
            exchange = SparseExchange(link_layer, layout, arrived, method, experiment)
        elif isinstance(layout.coded, DifferenceLayout):
            parameters = x[: len(x) - layout.num_exact]
            initial = pad(parameters, (0, layout.coded.num_values - len(parameters)))
            with_memory = LinkMemoryExchange if has_link_memories(experiment) else CompressedExchange
            exchange = with_memory(link_layer, layout, arrived, initial, experiment)
        elif buckets:
            whole = None if type(method) is WeightedMean else arrived
            exchange = BucketExchange(link_layer, loop, buckets, whole, x, aggregation)
        else:
            needs_acks = aggregation.method_spec.sends_shares
            exchange_type = DigitalExchange if needs_link_layer(experiment) else IdealExchange
            exchange = exchange_type(
                link_layer, radio.grid, layout, arrived, aggregation, adaptive=adaptive, needs_acks=needs_acks
            )
    gossip_type = AnnouncingGossip if experiment.policy.is_active else Gossip
    gossip = gossip_type(peers, radio, loop, exchange, arrived, method, x, aggregation)
    if not aggregation.is_scheduled:
        return Connected(gossip, peers, membership)
    assert link_layer is not None  # experiments have schedules only with packets and synchronous rounds
    scheduled = Scheduled(gossip, link_layer, loop, layout, x, experiment, can_gossip=can_gossip)
    scheduled.follow(start.schedule)
    return Connected(scheduled, peers, membership)


def _meet(
    welcome: Welcome, start: Start, transport: Transport, layout: Layout, frames: PartFormat
) -> Peers[SyncInbox]:
    """Connect to the neighbours for synchronous rounds."""
    expected, incarnations = (
        FrameSpec.of(welcome, frames),
        {n.device: n.incarnation for n in start.neighbours},
    )
    if welcome.experiment.aggregation.kind == "server":  # its phases declare all parts
        expected = replace(expected, num_gossip_steps=0)
    peers: Peers[SyncInbox] = (
        ChangingPeers(welcome, start.neighbours, transport, layout, ChangingInbox(expected, incarnations))
        if start.links_change
        else Peers(welcome, start.neighbours, transport, layout, SyncInbox(expected, incarnations))
    )
    transport.meet(start, peers.inbox.waiting_for)
    return peers
