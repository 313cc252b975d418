"""Chooses the link and the codecs that an algorithm is given."""

import torch

from node.peers.inbox import SyncInbox
from node.peers.neighbours import Peers
from node.radio.codecs.codec import Codec
from node.radio.codecs.differences import DifferenceCodec
from node.radio.codecs.gossip import CommonMemory, LinkMemories
from node.radio.codecs.server import DownlinkDecoder, DownlinkEncoder, UplinkEncoder
from node.radio.codecs.tree import TreeCodec
from node.radio.direct_link import DirectLink
from node.radio.link import Link
from node.radio.link_layer import LinkLayer
from node.radio.radio import DeviceRadio
from protocol.experiment.checks.changing import has_link_memories
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER
from protocol.link.buckets import needs_link_layer
from protocol.link.channel import tree_chunks
from protocol.wire.codecs.codec import Layout
from protocol.wire.codecs.differences import DifferenceLayout


def create_link(
    peers: Peers[SyncInbox], radio: DeviceRadio, experiment: Experiment, codec: Codec, *, streams: bool
) -> Link:
    """Return the direct link, unless the experiment or the codec needs what only the radio provides."""
    shares_memory = codec.needs_acks or isinstance(codec, DifferenceCodec)
    if needs_link_layer(experiment) or experiment.aggregation.has_buffer or shares_memory:
        return LinkLayer(peers, radio)
    return DirectLink(peers, radio, streams=streams)


def value_codec(peers: Peers[SyncInbox], radio: DeviceRadio, experiment: Experiment) -> Codec:
    """Return the codec for values that refer to no memory at the receiver. It serves every algorithm."""
    return Codec(peers, radio)


def gossip_codec(
    peers: Peers[SyncInbox], radio: DeviceRadio, experiment: Experiment, layout: Layout, x: torch.Tensor
) -> Codec:
    """Return the codec of gossip, whose memories start at the parameters x."""
    if not isinstance(layout.coded, DifferenceLayout):
        return value_codec(peers, radio, experiment)
    if has_link_memories(experiment):
        return LinkMemories(peers, radio, experiment, layout, x)
    return CommonMemory(peers, radio, experiment, layout, x)


def allreduce_codec(
    peers: Peers[SyncInbox], radio: DeviceRadio, experiment: Experiment, layout: Layout, x: torch.Tensor
) -> Codec:
    """Return the codec of trees and rings."""
    if experiment.codec.has_memory:
        return TreeCodec(peers, radio, experiment, tree_chunks(experiment, layout), x)
    return value_codec(peers, radio, experiment)


def server_codecs(
    peers: Peers[SyncInbox], radio: DeviceRadio, experiment: Experiment, layout: Layout, x: torch.Tensor
) -> tuple[Codec, Codec]:
    """Return the codecs of the uplink and of the downlink, for this device's end of them."""
    uplink: Codec
    downlink: Codec
    if not experiment.codec.has_memory:
        uplink = value_codec(peers, radio, experiment)
        downlink = uplink
    elif peers.device == SERVER:
        uplink = DifferenceCodec(peers, radio, experiment)
        downlink = DownlinkEncoder(peers, radio, experiment, layout, x)
    else:
        uplink = UplinkEncoder(peers, radio, experiment, layout)
        downlink = DownlinkDecoder(peers, radio, experiment, layout, x)
    if experiment.aggregation.has_ideal_downlink:
        downlink = Codec(peers, radio)
    return uplink, downlink
