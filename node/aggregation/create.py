"""Creates the aggregator that the experiment asks for, and connects the device to its neighbours."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from pkgutil import resolve_name
from typing import NamedTuple, TypeAlias

import torch

from node.aggregation.aggregator import Aggregator
from node.aggregation.allreduce.scheduled import Scheduled
from node.aggregation.collective.reduction import Reducer
from node.aggregation.exchange_loop import ExchangeLoop
from node.aggregation.gossip.analog import AnalogExchange
from node.aggregation.gossip.announcements import AnnouncingGossip
from node.aggregation.gossip.asynchronous.create import meet_asynchronously
from node.aggregation.gossip.digital import DigitalExchange
from node.aggregation.gossip.gossip import Gossip, GossipExchange
from node.aggregation.gossip.mixers import InPlaceMixer, Mixer, VariableMixer
from node.aggregation.gossip.sparse import SparseCodec, SparseMixer
from node.aggregation.methods.custom import CustomMethod
from node.aggregation.methods.method import Method, MethodInputs, create_accumulator
from node.aggregation.methods.sparse_loco import SparseLoCo
from node.aggregation.methods.weighted_mean import WeightedMean
from node.aggregation.mixing import WeightedSum
from node.aggregation.piecewise import PiecewiseSum, mixes_in_pieces
from node.aggregation.robust.methods import Attacker, CustomAttacker
from node.aggregation.secure.aggregator import SecureAggregator, SumTerms
from node.aggregation.secure.ledger import SumLedger
from node.aggregation.server.idle import SleepingClient, WakingServer, lets_clients_sleep
from node.aggregation.server.links import ServerLinks
from node.aggregation.server.role import Role
from node.aggregation.server.roles import Learner, create_phases
from node.aggregation.server.scaffold import Scaffold
from node.aggregation.server.scheduled import ScheduledClient, SchedulingServer
from node.aggregation.server.stragglers import StragglerRole
from node.aggregation.server.wall_deadline import DeadlineRole
from node.control.supervisor import Supervisor
from node.host.stopwatch import Stopwatch
from node.learning.model.flat_model import FlatModel
from node.peers.changing_inbox import ChangingInbox
from node.peers.changing_peers import ChangingPeers
from node.peers.frame_filter import FrameSpec, PartFormat
from node.peers.inbox import Inbox, SyncInbox
from node.peers.membership import Membership
from node.peers.neighbours import Peers
from node.radio.buckets import cut_frame
from node.radio.codecs.codec import Codec
from node.radio.create import allreduce_codec, create_link, gossip_codec, server_codecs
from node.radio.phy import FrameFormat
from node.radio.radio import DeviceRadio
from node.transport.transport import Transport
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.checks.attacks import attackers
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER, server_above
from protocol.experiment.sized import has_variable_messages
from protocol.link.buckets import gossip_buckets, needs_buckets, reduces_in_buckets
from protocol.link.channel import frame_layout
from protocol.wire.codecs.codec import Chunk, Layout
from protocol.wire.device_stats import STATS_BITS
from protocol.wire.frame import Kind
from protocol.wire.messages.from_coordinator import Start, Welcome

OnConnected: TypeAlias = Callable[[Membership], object]
SERVER_PATIENCE = 1.0
EDGE_SERVER_PATIENCE = 1.25
CLIENT_PATIENCE = 1.5
"""Liveness timeouts for which a server, an edge server below it, and a client wait. Each outlasts the one
above it, which may wait for another device; after two the coordinator takes a device for lost."""


class Connected(NamedTuple):
    """The aggregator of a device, and the neighbours with which it exchanges."""

    aggregator: Aggregator
    peers: Peers[Inbox]
    membership: Membership
    create: Callable[[], Aggregator]
    """Returns another aggregator for the first round, whose codecs and methods start from the present x."""
    secure: SecureAggregator | None = None
    """The aggregator again, if it takes secure sums."""

    @classmethod
    def of(cls, create: Callable[[], Aggregator], peers: Peers[Inbox], membership: Membership) -> "Connected":
        """Create the first aggregator."""
        return cls(create(), peers, membership, create)


def create_aggregator(
    welcome: Welcome,
    start: Start,
    transport: Transport,
    radio: DeviceRadio,
    layout: Layout,
    x: torch.Tensor,
    control: Supervisor,
    watch: Stopwatch,
    *,
    can_gossip: Callable[[float], bool],
    secure: tuple[FlatModel, SumTerms] | None = None,
    num_statistics: int = 0,
    num_parameters: int = 0,
    scaffold: Scaffold | None = None,
    weight: float = 1.0,
    on_connected: OnConnected = lambda _: None,
) -> Connected:
    """Connect a device to all its neighbours, and return its aggregator.

    Args:
        welcome: The run, and the number of this device.
        start: Its neighbours, and the first schedule.
        transport: Carries its frames.
        radio: Its radio.
        layout: The layout of its frames.
        x: Its parameters, of shape (num_values,).
        control: Its supervisor.
        watch: Times the phases of its rounds.
        can_gossip: Returns whether the budget allows gossip of so many joules after a tree or ring breaks.
        secure: With `aggregation.secure`, the model of x and the terms of the site.
        num_statistics: The number of running statistics at the end of x.
        num_parameters: With a server, as in `Learner`.
        scaffold: With a server, as in `Learner`.
        weight: With a server, as in `Learner`.
        on_connected: May still change x, before codecs and methods start from it.
    """
    builder = _Builder(
        welcome, start, transport, radio, layout, x, control, watch, num_statistics, on_connected
    )
    experiment = welcome.experiment
    if secure:
        return builder.secure(*secure)
    if experiment.aggregation.kind == "server":
        return builder.server(num_parameters, scaffold, weight)
    if experiment.aggregation.staleness_rounds:
        return builder.asynchronous()
    if experiment.radio.kind == "analog":
        return builder.analog()
    return builder.digital(can_gossip)


def _await_clients(peers: Peers[SyncInbox], clients: list[int]) -> None:
    """Wait for clients as soon as they have the model, or the run could end during their first round."""
    for client in clients:
        peers.inbox.await_returned(client)
        peers.unheard.discard(client)


@dataclass
class _Builder:
    """Builds each kind of aggregator from the arguments of `create_aggregator`."""

    welcome: Welcome
    start: Start
    transport: Transport
    radio: DeviceRadio
    layout: Layout
    x: torch.Tensor
    control: Supervisor
    watch: Stopwatch
    num_statistics: int
    on_connected: OnConnected

    def __post_init__(self) -> None:
        self.experiment = self.welcome.experiment
        self.aggregation = self.experiment.aggregation

    def secure(self, model: FlatModel, terms: SumTerms) -> Connected:
        """Return secure sums. Their common model outlasts a new start, so there is only one aggregator."""
        experiment = self.experiment
        peers = self._meet(PartFormat({}, self.layout))
        membership, loop = self._connect(peers)
        aggregator = SecureAggregator(
            experiment,
            model,
            peers,
            membership,
            loop,
            reducer=Reducer(experiment, self.start.ranked_edges, peers, membership, self.control),
            control=self.control,
            radio=self.radio,
            min_sites=min(terms.min_sites or experiment.devices, experiment.devices),
            ledger=SumLedger.open(terms.record_folder),
        )
        return Connected(aggregator, peers, membership, lambda: aggregator, secure=aggregator)

    def server(self, num_parameters: int, scaffold: Scaffold | None, weight: float) -> Connected:
        """Return the role of a server or a client."""
        experiment = self.experiment
        device = self.welcome.device
        server = server_above(experiment, device)
        if server is None:
            patience = SERVER_PATIENCE
        elif device < self.aggregation.num_servers:
            patience = EDGE_SERVER_PATIENCE
        else:
            patience = CLIENT_PATIENCE
        peers = self._meet(PartFormat({}, self.layout))
        peers.inbox.keeps_void_frames = experiment.has_server_deadline and server is not None
        membership, loop = self._connect(peers, patience, keeps_deadline=server is None)
        if experiment.has_late_devices or experiment.has_server_deadline:
            membership.on_donated = partial(_await_clients, peers)
        return Connected.of(
            partial(self._role, peers, loop, num_parameters, scaffold, weight), peers, membership
        )

    def _role(
        self,
        peers: Peers[SyncInbox],
        loop: ExchangeLoop,
        num_parameters: int,
        scaffold: Scaffold | None,
        weight: float,
    ) -> Aggregator:
        experiment = self.experiment
        device = self.welcome.device
        server = server_above(experiment, device)
        layout = frame_layout(experiment, len(self.x), self.num_statistics)
        uplink, downlink = server_codecs(peers, self.radio, experiment, layout, self.x)
        streams = reduces_in_buckets(experiment) and needs_buckets(experiment, layout)
        link = create_link(peers, self.radio, experiment, uplink, streams=streams)
        has_policy = experiment.has_decisions
        links = ServerLinks(link, server, has_policy=has_policy, needs_acks=uplink.needs_acks)
        learner = Learner(
            experiment,
            device,
            self.x,
            num_parameters,
            self.num_statistics,
            scaffold,
            self.start.num_samples,
            weight,
            uplink,
            downlink,
        )
        if has_policy:
            scheduled_type = SchedulingServer if server is None else ScheduledClient
            return scheduled_type(learner, links, loop)
        role_type = Role
        if self.aggregation.server_skips_stragglers:
            role_type = StragglerRole
        elif experiment.has_server_deadline:
            role_type = DeadlineRole
        elif lets_clients_sleep(experiment):
            role_type = WakingServer if server is None else SleepingClient
        return role_type(experiment, links, loop, self.x, scaffold, create_phases(learner, links))

    def asynchronous(self) -> Connected:
        """Return gossip that mixes the newest model of each neighbour."""
        peers, create_exchange = meet_asynchronously(
            self.welcome, self.start, self.transport, self.radio, self.layout
        )
        membership, loop = self._connect(peers)

        def create() -> Aggregator:
            method, arrived = self._method()
            return self._gossip(peers, loop, create_exchange(arrived), arrived, method)

        return Connected.of(create, peers, membership)

    def analog(self) -> Connected:
        """Return gossip over the analog radio."""
        peers = self._meet(AnalogExchange.frames(self.radio, self.layout))
        membership, loop = self._connect(peers)

        def create() -> Aggregator:
            method, arrived = self._method()
            exchange = AnalogExchange(peers, self.radio, self.layout, arrived, self.x, self.aggregation)
            return self._gossip(peers, loop, exchange, arrived, method)

        return Connected.of(create, peers, membership)

    def digital(self, can_gossip: Callable[[float], bool]) -> Connected:
        """Return synchronous digital gossip, or a tree or a ring that falls back on it."""
        experiment = self.experiment
        layout = self.layout
        sizes = DigitalExchange.payload_bytes(layout, adaptive=experiment.announces_steps)
        chunks = gossip_buckets(experiment, layout, self.start.max_degree)
        bucket_bytes = tuple(chunk.layout.payload_bytes for chunk in chunks)
        variable_kinds = (Kind.PARAMETERS, Kind.ACK) if has_variable_messages(experiment) else ()
        modulations = self.radio.links.grid.access.modulations
        peers = self._meet(PartFormat(sizes, layout, modulations, bucket_bytes, variable_kinds))
        membership, loop = self._connect(peers)
        return Connected.of(partial(self._digital, peers, loop, chunks, can_gossip), peers, membership)

    def _digital(
        self,
        peers: Peers[SyncInbox],
        loop: ExchangeLoop,
        chunks: Sequence[Chunk],
        can_gossip: Callable[[float], bool],
    ) -> Aggregator:
        experiment = self.experiment
        layout = self.layout
        method, arrived = self._method()
        exchange = self._digital_exchange(peers, loop, method, arrived, chunks)
        gossip = self._gossip(peers, loop, exchange, arrived, method)
        if not self.aggregation.is_scheduled:
            return gossip
        codec = allreduce_codec(peers, self.radio, experiment, layout, self.x)
        scheduled = Scheduled(
            gossip, peers, self.radio, codec, loop, layout, self.x, experiment, can_gossip=can_gossip
        )
        scheduled.follow(self.start.schedule)
        return scheduled

    def _digital_exchange(
        self,
        peers: Peers[SyncInbox],
        loop: ExchangeLoop,
        method: Method,
        arrived: WeightedSum,
        chunks: Sequence[Chunk],
    ) -> DigitalExchange:
        """Choose the codec, the link and the mixer of gossip. Without chunks, a frame is one bucket."""
        experiment = self.experiment
        side_bits = STATS_BITS if experiment.announces_steps else 0
        buckets = cut_frame(FrameFormat(0, self.layout, side_bits), chunks)
        codec: Codec
        if isinstance(method, SparseLoCo):
            codec = SparseCodec(peers, self.radio, experiment, method)
        else:
            codec = gossip_codec(peers, self.radio, experiment, self.layout, self.x)
        link = create_link(peers, self.radio, experiment, codec, streams=bool(chunks))
        mixer: Mixer
        if isinstance(codec, SparseCodec):
            mixer = SparseMixer(arrived, codec, link, self.aggregation)
        elif link.streams and type(method) is WeightedMean:
            mixer = InPlaceMixer(arrived, buckets, self.x, self.aggregation)
        elif has_variable_messages(experiment):
            mixer = VariableMixer(arrived, self.x)
        else:
            mixer = Mixer(arrived)
        return DigitalExchange(
            link,
            codec,
            mixer,
            buckets,
            self.aggregation,
            grid=self.radio.links.grid,
            is_stalled=lambda: loop.is_stalled,
        )

    def _gossip(
        self,
        peers: Peers[Inbox],
        loop: ExchangeLoop,
        exchange: GossipExchange,
        arrived: WeightedSum,
        method: Method,
    ) -> Gossip:
        announces = self.experiment.has_decisions and not self.experiment.has_step_policy
        gossip_type = AnnouncingGossip if announces else Gossip
        return gossip_type(peers, self.radio, loop, exchange, arrived, method, self.x, self.aggregation)

    def _method(self) -> tuple[Method, WeightedSum]:
        """Return the method of gossip, and the accumulator for the neighbours' messages."""
        method = create_method(self.experiment, self.welcome.device, self.layout, self.x, self.num_statistics)
        if type(method) is WeightedMean and mixes_in_pieces(self.experiment, self.layout, self.x):
            return method, PiecewiseSum(self.layout, self.x)
        variable = has_variable_messages(self.experiment)
        arrived = create_accumulator(
            method, self.layout, self.x, self.radio.links.row.weights, variable=variable
        )
        return method, arrived

    def _meet(self, frames: PartFormat) -> Peers[SyncInbox]:
        """Connect to the neighbours for synchronous rounds, given the format of gossip frames."""
        neighbours = self.start.neighbours
        incarnations = {neighbour.device: neighbour.incarnation for neighbour in neighbours}
        expected = FrameSpec.of(self.welcome, frames)
        if self.aggregation.kind == "server":  # its phases declare all parts
            sleeps = self.welcome.device != SERVER and lets_clients_sleep(self.experiment)
            expected = replace(expected, num_gossip_steps=0, has_round_ends=sleeps)
        peers: Peers[SyncInbox]
        if self.start.links_change:
            inbox = ChangingInbox(expected, incarnations)
            peers = ChangingPeers(self.welcome, neighbours, self.transport, self.layout, inbox)
        else:
            peers = Peers(
                self.welcome, neighbours, self.transport, self.layout, SyncInbox(expected, incarnations)
            )
        self.transport.meet(self.start, peers.inbox.waiting_for)
        return peers

    def _connect(
        self, peers: Peers[Inbox], patience: float = 1.0, *, keeps_deadline: bool = True
    ) -> tuple[Membership, ExchangeLoop]:
        """Join the neighbours, and return the loop of all exchanges with them.

        Args:
            peers: The neighbours.
            patience: The liveness timeouts for which the loop waits for a silent one.
            keeps_deadline: Whether `runtime.round_deadline_wall_s` ends its waits. A client has to wait for
                its server.
        """
        runtime = self.experiment.runtime
        membership = Membership(self.welcome, peers, self.transport, self.control)
        self.on_connected(membership)
        self.radio.meter.pacer.restart(self.start.resume.air_s if self.start.resume else 0.0)
        # With gloo and nccl no device can continue alone: the transport keeps this deadline and ends the run.
        wait_wall_s = inf if self.experiment.transport.in_step else patience * runtime.liveness_wall_s
        loop = ExchangeLoop(
            peers,
            membership,
            self.radio,
            self.control,
            self.watch,
            wait_wall_s,
            limit_wall_s=runtime.round_deadline_wall_s if keeps_deadline else inf,
        )
        return membership, loop


def create_method(
    experiment: Experiment, device: int, layout: Layout, x: torch.Tensor, num_statistics: int
) -> Method:
    """Return the method of a device; raises BadInput.

    x: its parameters, followed by num_statistics running statistics, shape (num_values,).
    """
    if (attack := attackers(experiment).get(device)) and attack.lies:
        return (CustomAttacker if is_custom(experiment.aggregation.method) else Attacker)(experiment, device)
    aggregation = experiment.aggregation
    if is_custom(aggregation.method):
        return CustomMethod(experiment)
    create: Callable[[MethodInputs], Method] = resolve_name(aggregation.method_spec.factory)
    return create(MethodInputs(experiment, device, layout, x, num_statistics))
