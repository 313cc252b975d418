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
from node.aggregation.server.phases import (
    Broadcast,
    Combiner,
    Gather,
    Overwrite,
    Round,
    RoundPhase,
    Route,
    Upload,
)
from node.radio.buckets import Inbound
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER, clusters_of
from protocol.link.access.star import backhaul_of

BACKHAUL = 1
"""Part of a round in which edge servers exchange their models."""


class ClusterMix(Combiner):
    """Mixes the models of other edge servers into x."""

    def __init__(self, route: Route, x: torch.Tensor, weights: Mapping[int, float]) -> None:
        self._layout = route.frame_format.layout
        self._x = x
        self._weights = weights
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
        self._arrived.add_received_(inbound, self._weights[inbound.device], inbound.usable)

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
    """Return the phases between an edge server's uplinks and downlinks, given the weights of all devices."""
    me = cluster.links.peers.device
    totals = [sum(weights[d] for d in one) for one in clusters_of(experiment)]
    others = {d: link for d, link in cluster.links.peers.neighbours.items() if d < len(totals)}
    if not others:
        return []
    is_client = experiment.graph.kind == "star" and me != SERVER
    indices = {d: (index, link.turn) for index, (d, link) in enumerate(others.items())}
    centre = me
    if is_client:
        centre = SERVER
        indices = {me: (others[SERVER].turn, 0)}
    route = replace(
        cluster,
        star=partial(backhaul_of, experiment, centre, indices),
        frame_format=replace(cluster.frame_format, part=BACKHAUL),
        num_uplinks=len(totals) - 1,
    )
    if is_client:
        return [Upload(route, lambda _: x), Overwrite(route, x)]
    send = Broadcast(route, x, is_last=False)
    ratios = {d: totals[d] / totals[me] for d in others}
    if experiment.graph.kind == "star":
        return [Gather(route, ClusterMean(route, x, ratios)), send]
    shares = {d: link.weight * min(1.0, ratios[d]) for d, link in others.items()}
    return [send, Gather(route, ClusterMix(route, x, shares))]
