"""Creates the parts of asynchronous gossip, for a static or a changing graph."""

from collections.abc import Callable
from functools import partial

from node.aggregation.gossip.asynchronous.changing_exchange import AsyncChangingExchange
from node.aggregation.gossip.asynchronous.changing_inbox import AsyncChangingInbox
from node.aggregation.gossip.asynchronous.exchange import AsyncExchange
from node.aggregation.gossip.asynchronous.inbox import AsyncInbox
from node.aggregation.gossip.gossip import GossipExchange
from node.aggregation.mixing import WeightedSum
from node.peers.changing_peers import ChangingPeers
from node.peers.frame_filter import FrameSpec, PartFormat
from node.peers.neighbours import Peers
from node.radio.radio import DeviceRadio
from node.transport.transport import Transport
from protocol.link.access.medium_access import Access
from protocol.wire.codecs.codec import Layout
from protocol.wire.frame import MODULATION_NUMBER, Kind
from protocol.wire.messages.from_coordinator import Start, Welcome


def meet_asynchronously(
    welcome: Welcome, start: Start, transport: Transport, radio: DeviceRadio, layout: Layout
) -> tuple[Peers[AsyncInbox], Callable[[WeightedSum], GossipExchange]]:
    """Connect to the neighbours; return them, and a function that creates the exchange for an accumulator."""
    experiment, access = welcome.experiment, radio.links.grid.access
    peers: Peers[AsyncInbox]
    create_exchange: Callable[[WeightedSum], GossipExchange]
    if start.links_change:
        inbox = _inbox(AsyncChangingInbox, welcome, start, layout, access)
        peers = changing = ChangingPeers(welcome, start.neighbours, transport, layout, inbox)
        create_exchange = partial(AsyncChangingExchange, experiment, changing, radio, layout)
    else:
        peers = Peers(
            welcome, start.neighbours, transport, layout, _inbox(AsyncInbox, welcome, start, layout, access)
        )
        create_exchange = partial(AsyncExchange, experiment, peers, radio, layout)
    transport.meet(start, peers.inbox.waiting_for)
    return peers, create_exchange


def _inbox[InboxT: AsyncInbox](
    kind: type[InboxT], welcome: Welcome, start: Start, layout: Layout, access: Access
) -> InboxT:
    experiment = welcome.experiment
    frames = PartFormat({Kind.PARAMETERS: layout.payload_bytes}, layout, access.modulations)
    airtimes_s = {MODULATION_NUMBER[m]: access.frame_airtime_s(layout, m) for m in access.modulations}
    if access.radio.follows_capacity:  # no frame is shorter than its header
        airtimes_s[0] = access.side_airtime_s(0)
    return kind(
        FrameSpec.of(welcome, frames),
        {neighbour.device: neighbour.incarnation for neighbour in start.neighbours},
        staleness_rounds=experiment.aggregation.staleness_rounds,
        num_rounds=experiment.rounds,
        airtimes_s=None if experiment.runtime.clock == "wall" else airtimes_s,
    )
