"""Which experiments exchange large models in buckets (`Layout.buckets`), and which need whole frames."""
# See docs/decisions/transport.md#buckets

from math import isinf

from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.checks.compression import has_compressed_tree
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.runtime import BUCKET_BYTES
from protocol.experiment.sized import has_variable_messages
from protocol.wire.codecs.codec import Chunk, Layout

MAX_BUCKETS_IN_FLIGHT = 4
"""Buckets that may be under way on a link without faults, except in a ring."""
MAX_DIVISOR = 16
"""With more neighbours, buckets shrink no further, since each has a fixed cost."""
GPU_BUCKET_BYTES = 2**27
"""Each batch of nccl costs a round trip between the hosts, in which a GPU could send tens of megabytes."""
ONE_CHUNK_BYTES = 2**20
"""Up to this size, further frames cost a tree on one host more than their overlap saves."""
ONE_CHUNK_BYTES_BETWEEN_HOSTS = 2**14
"""The same between hosts, where the way down should use the links while the way up still does."""


def bucket_bytes_of(experiment: Experiment) -> int:
    """Return the size of a bucket as float32. Its default is larger if buckets stay on the GPU."""
    if experiment.transport.bucket_bytes == BUCKET_BYTES and stays_on_gpu(experiment):
        return GPU_BUCKET_BYTES
    return experiment.transport.bucket_bytes


def needs_link_layer(experiment: Experiment) -> bool:
    """Say whether plain frames may be damaged, late, tuned, short, acknowledged or carry statistics."""
    aggregation = experiment.aggregation
    return (
        experiment.radio.kind != "ideal"
        or not isinf(aggregation.round_deadline_air_s)
        or bool(experiment.budget.limited)
        or experiment.has_decisions
        or aggregation.method_spec.sends_shares
        or has_variable_messages(experiment)
        or experiment.training.is_adaptive
    )


def gossips_in_buckets(experiment: Experiment) -> bool:
    """Say whether gossip uses buckets, also where it replaces a tree or a ring."""
    return not (
        needs_link_layer(experiment)
        or experiment.aggregation.staleness_rounds
        or not experiment.codec.spec.allows_buckets
        or (experiment.codec.has_memory and not has_compressed_tree(experiment))
        # Buckets advance at the pace of the slowest neighbour, so a straggler would make all devices late.
        or not isinf(experiment.runtime.round_deadline_wall_s)
    )


def reduces_in_buckets(experiment: Experiment) -> bool:
    """Say whether trees, rings and servers use buckets."""
    aggregation = experiment.aggregation
    if aggregation.kind == "server":  # edge servers that gossip send before they receive
        gossips = aggregation.clusters > 1 and experiment.graph.kind != "star"
        if gossips or is_custom(aggregation.method):
            return False
    return gossips_in_buckets(experiment) and not experiment.codec.has_memory


def needs_buckets(experiment: Experiment, layout: Layout) -> bool:
    """Say whether a frame is larger than a bucket, or would otherwise leave the GPU."""
    return 4 * layout.num_values > experiment.transport.bucket_bytes or stays_on_gpu(experiment)


def uses_buckets(experiment: Experiment) -> bool:
    """Say whether no exchange of an experiment needs a frame with the whole model."""
    only_gossips = experiment.aggregation.kind in ("gossip", "none")
    return gossips_in_buckets(experiment) if only_gossips else reduces_in_buckets(experiment)


def stays_on_gpu(experiment: Experiment) -> bool:
    """Say whether buckets pass from GPU to GPU; even a small model is then sent as a bucket."""
    return experiment.transport.kind == "nccl" and experiment.codec.kind == "float32"


def gossip_buckets(experiment: Experiment, layout: Layout, max_degree: int) -> tuple[Chunk, ...]:
    """Return the buckets of gossip, or none for whole frames; a device's neighbours share the bucket size."""
    bucket_bytes = bucket_bytes_of(experiment)
    if not gossips_in_buckets(experiment):
        return ()
    bucket_bytes *= experiment.codec.spec.bucket_factor
    if len(buckets := layout.buckets(bucket_bytes)) == 1:
        return buckets if stays_on_gpu(experiment) else ()
    return layout.buckets(bucket_bytes // min(max(max_degree, 1), MAX_DIVISOR))


def allreduce_streams(experiment: Experiment, layout: Layout, *, is_tree: bool) -> bool:
    """Say whether a tree or a ring passes a model as a stream of buckets."""
    is_exact_tree = is_tree and layout.kind == "float32"
    return reduces_in_buckets(experiment) and (is_exact_tree or needs_buckets(experiment, layout))


def is_small(experiment: Experiment, layout: Layout) -> bool:
    """Say whether a model of float32 values is small enough to be under way as a whole."""
    max_bytes = min(bucket_bytes_of(experiment), ONE_CHUNK_BYTES)
    return layout.kind == "float32" and layout.payload_bytes <= max_bytes


def is_one_chunk(experiment: Experiment, layout: Layout, *, spans_hosts: bool) -> bool:
    """Say whether a model crosses a tree faster as a whole than in its chunks."""
    # In lockstep, each further frame would cost a round trip.
    gains_by_chunks = spans_hosts and not experiment.transport.in_step
    if gains_by_chunks and layout.payload_bytes > ONE_CHUNK_BYTES_BETWEEN_HOSTS:
        return False
    return is_small(experiment, layout)
