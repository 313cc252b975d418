"""Chooses the link, the buckets and the kind of mean for a device's place in a tree or a ring."""
# See docs/decisions/transport.md#buckets

from dataclasses import replace
from itertools import chain

import torch

from node.aggregation.allreduce.allreduce import Allreduce
from node.aggregation.allreduce.compressed_mean import CompressedMean, StampedMean
from node.aggregation.allreduce.mean import InPlaceMean, Mean
from node.aggregation.allreduce.partial_mean import PartialMean
from node.aggregation.allreduce.ring import ring_route
from node.aggregation.allreduce.tree import tree_route
from node.peers.inbox import SyncInbox
from node.peers.neighbours import Peers
from node.radio.buckets import Bucket, cut_frame
from node.radio.codecs.codec import Codec
from node.radio.codecs.tree import TreeCodec
from node.radio.create import create_link
from node.radio.link import Link
from node.radio.phy import FrameFormat
from node.radio.radio import DeviceRadio
from protocol.experiment.experiment import Experiment
from protocol.link.buckets import MAX_DIVISOR, allreduce_streams, bucket_bytes_of, is_one_chunk, is_small
from protocol.link.channel import tree_chunks
from protocol.wire.codecs.codec import Chunk, Layout
from protocol.wire.messages.from_coordinator import RingPosition, TreePosition


def create_allreduce(
    peers: Peers[SyncInbox],
    radio: DeviceRadio,
    codec: Codec,
    place: TreePosition | RingPosition,
    layout: Layout,
    x: torch.Tensor,
    experiment: Experiment,
) -> Allreduce:
    """Return the exchange that averages the parameters x, which have this layout, from a place."""
    if isinstance(codec, TreeCodec):
        codec.reset_subtree()
    streams = allreduce_streams(experiment, layout, is_tree=isinstance(place, TreePosition))
    link = create_link(peers, radio, experiment, codec, streams=streams)
    buckets = _cut_model(place, layout, experiment, streams=streams)
    chunks = _create_means(link, codec, buckets, place.members, x, adaptive=experiment.announces_steps)
    if isinstance(place, TreePosition):
        # A window would save a small model no memory, and cost it further round trips.
        has_window = not is_small(experiment, layout)
        route = tree_route(radio, place, chunks, experiment.aggregation, has_window=has_window)
        if not has_window:
            link.max_in_flight = max(link.max_in_flight, len(buckets))
    else:
        route = ring_route(radio, place, chunks, experiment.aggregation)
        link.max_in_flight = place.members + 1  # a stall reaches the sender only by way of all others
    return Allreduce(link, list(chain(*chunks)), route)


def _cut_model(
    place: TreePosition | RingPosition, layout: Layout, experiment: Experiment, *, streams: bool
) -> list[list[Bucket]]:
    """Return the buckets of each chunk. Those that may wait at a device together share the bucket size."""
    bucket_bytes = bucket_bytes_of(experiment)
    if isinstance(place, RingPosition):
        chunks = list(layout.cut(place.members))
        num_waiting = place.members
    else:
        chunks = list(tree_chunks(experiment, layout))
        num_waiting = max(place.max_children, 1)
        if streams and is_one_chunk(experiment, layout, spans_hosts=place.spans_hosts):
            [whole] = cut_frame(FrameFormat(0, layout))
            num_packets = sum(chunk.layout.num_packets for chunk in chunks)
            return [[replace(whole, num_packets=num_packets, num_frames=len(chunks))]]
        if is_small(experiment, layout):
            return [_cut_chunk(chunk, None) for chunk in chunks]
    share_bytes = bucket_bytes // min(num_waiting, MAX_DIVISOR) if streams else None
    return [_cut_chunk(chunk, share_bytes) for chunk in chunks]


def _cut_chunk(chunk: Chunk, bucket_bytes: int | None) -> list[Bucket]:
    """Return the buckets of a chunk with their positions in the model; without a size, it is one bucket."""
    pieces = () if bucket_bytes is None else chunk.layout.buckets(bucket_bytes)
    first = chunk.values.start
    return [
        replace(bucket, values=slice(first + bucket.values.start, first + bucket.values.stop))
        for bucket in cut_frame(FrameFormat(0, chunk.layout), pieces)
    ]


def _create_means(
    link: Link, codec: Codec, chunks: list[list[Bucket]], num_members: int, x: torch.Tensor, *, adaptive: bool
) -> list[list[Mean]]:
    """Return a mean for each bucket, of the kind that the link and the codec need."""
    if not link.loses_packets:
        scratch = x.new_empty(max(bucket.layout.num_values for bucket in chain(*chunks)))
        return [
            [InPlaceMean(link, codec, one, num_members, scratch) for one in buckets] for buckets in chunks
        ]
    means: list[list[Mean]] = []
    for [bucket] in chunks:
        if not isinstance(codec, TreeCodec):
            mean = PartialMean(link, codec, bucket, num_members, x, adaptive=adaptive)
        elif bucket.layout.coded.num_values:
            mean = CompressedMean(link, codec, bucket, num_members, x, adaptive=adaptive)
        else:
            mean = StampedMean(link, Codec(link.peers, link.radio), bucket, num_members, x, adaptive=adaptive)
        means.append([mean])
    return means
