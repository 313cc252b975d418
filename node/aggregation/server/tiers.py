"""Two tiers (HierFAVG): each cluster runs FedAvg, and every few rounds the edge servers average their models.

With W_i the weight of cluster i, the sum of its devices' weights:

    at a further server   x <- sum of W_i x_i / sum of W_i, over the clusters whose packet has arrived
    by gossip             x_i += sum of w_ij min(1, W_j / W_i) (x_j - x_i), with Metropolis weights w_ij

The factor of gossip (Metropolis-Hastings) preserves the same weighted mean, if no packet is lost.

Source of the first: Liu et al., "Client-edge-cloud hierarchical federated learning", ICC 2020.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial

import numpy as np
import torch

from node.aggregation.mixing import WeightedSum, weight_of_values
from node.aggregation.server.in_buckets import phase_types
from node.aggregation.server.phases import Combiner, Round, RoundPhase, Route
from node.radio.link_layer import Inbound, accumulate_
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER, clusters_of
from protocol.link.access.star import backhaul_of
from protocol.wire.codecs.codec import Chunk

BACKHAUL = 1
"""Part of a round in which edge servers exchange their models."""


class ClusterMix(Combiner):
    """Mixes the models of other edge servers into x."""

    def __init__(self, route: Route, x: torch.Tensor, weights: Mapping[int, float]) -> None:
        self._layout, self._x, self._weights = route.frame_format.layout, x, weights
        self._arrived = WeightedSum(self._layout, x)
        self._accepts_errors = route.links.radio.config.bad_packets == "accept"

    def fallback(self, device: int) -> torch.Tensor:
        """Return x as it is now: a frame may be decoded before or after the step of this cluster."""
        return self._x.clone() if self._accepts_errors else self._x

    def begin(self, round_: Round) -> None:
        """Forget the last round."""
        self._arrived.clear_()

    def add_(self, inbound: Inbound) -> None:
        """Add the packets of a model that have arrived."""
        accumulate_(self._arrived, inbound, self._weights[inbound.device], inbound.usable)

    def add_bucket_(self, device: int, values: torch.Tensor, bucket: Chunk, first_packet: int) -> None:
        """Add a bucket of a model."""
        self._arrived.add_bucket_(values, self._weights[device], bucket, first_packet, None)

    def step_(self, round_: int) -> None:
        """Mix; the weight of a lost packet stays with x."""
        self._arrived.mix_(self._x, None)


class ClusterMean(ClusterMix):
    """Replaces x, which has the weight 1, by the weighted mean of all models."""

    def step_(self, round_: int) -> None:
        """Average each packet over the clusters from which it has arrived."""
        if self._arrived.m.any():
            self._x.add_(self._arrived.s).div_(
                weight_of_values(self._arrived.m + np.float32(1), self._layout, self._x)
            )


def backhaul_phases(
    experiment: Experiment, cluster: Route, x: torch.Tensor, weights: Sequence[float]
) -> list[RoundPhase]:
    """Return the phases between an edge server's uplinks and downlinks; weights: of all devices."""
    me, totals = cluster.links.peers.device, [sum(weights[d] for d in one) for one in clusters_of(experiment)]
    others = {d: link for d, link in cluster.links.peers.neighbours.items() if d < len(totals)}
    if not others:
        return []
    is_client = experiment.graph.kind == "star" and me != SERVER
    indices = {d: (index, link.turn) for index, (d, link) in enumerate(others.items())}
    centre, indices = (SERVER, {me: (others[SERVER].turn, 0)}) if is_client else (me, indices)
    route = replace(
        cluster,
        star=partial(backhaul_of, experiment, centre, indices),
        frame_format=replace(cluster.frame_format, part=BACKHAUL),
        num_uplinks=len(totals) - 1,
    )
    upload, gather, broadcast, overwrite = phase_types(route.bucket_bytes)
    if is_client:
        return [upload(route, lambda _: x), overwrite(route, x)]
    send, ratios = broadcast(route, x, is_last=False), {d: totals[d] / totals[me] for d in others}
    if experiment.graph.kind == "star":
        return [gather(route, ClusterMean(route, x, ratios)), send]
    shares = {d: link.weight * min(1.0, ratios[d]) for d, link in others.items()}
    return [send, gather(route, ClusterMix(route, x, shares))]
