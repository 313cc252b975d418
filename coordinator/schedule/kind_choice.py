"""Choice of the kind of aggregation for the next rounds: tree, ring or gossip."""

from collections.abc import Mapping
from dataclasses import dataclass
from math import inf, isfinite
from typing import Literal

from coordinator.schedule.pricing.cost_model import CostModel
from coordinator.schedule.pricing.frames import Cast
from coordinator.schedule.routes.costs import Cost
from coordinator.schedule.routes.tree import Tree

Scheme = Literal["tree", "ring", "gossip"]

_CORRELATED = 0.9


@dataclass(frozen=True, eq=False)
class Channel:
    """What is known about the links."""

    mean: CostModel
    """Link costs at the mean SNRs."""
    now: CostModel | None = None
    """Link costs at the last reported SNRs; None without reports."""
    coherence_s: float = inf
    correlation: float = 0.0
    """Correlation of the fades in the last two reports, which are one epoch apart."""
    epoch_s: float = 0.0
    """Simulated seconds from the latest reports to the end of the epoch that is planned."""
    has_snrs: bool = True
    """False if links have a given error rate, which never changes."""


@dataclass(frozen=True)
class GossipAlternative:
    """Gossip as an alternative to exact averaging."""

    edges: tuple[tuple[int, int], ...]
    gossip_steps: int
    """Gossip steps per round."""
    averages: bool
    """Whether these steps come close enough to the mean to count as averaging."""
    cast: Cast


@dataclass(frozen=True, eq=False)
class Choice:
    """The chosen kind of aggregation, and its alternatives."""

    kind: Scheme
    reason: str
    """One line of text."""
    costs: Mapping[Scheme, Cost]
    """Cost of each kind that the links allow."""
    tree: Tree | None
    ring: tuple[int, ...] | None
    cost_model: CostModel
    """Link costs for which tree and ring were planned: at the reported SNRs, or at the mean SNRs."""


def choose(
    channel: Channel, gossip_option: GossipAlternative, *, multicast: bool = True, deadline_s: float = inf
) -> Choice:
    """Choose the kind of aggregation with the lowest energy among those that meet the deadline.

    Tree and ring are planned for the reported SNRs if the channel stays the same for the epoch, that is, if
    coherence_s is longer than epoch_s, or correlation is above 0.9. Otherwise they are planned for the mean
    SNRs.

    If no kind meets the deadline, the fastest one is chosen. If the links allow none of them, the result is
    gossip. At equal energy the tree is preferred, then the ring. multicast: a parent in the tree sends to all
    its children in one transmission.
    """
    cost_model = channel.mean if channel.now is None else channel.now
    tree, tree_cost = _best_tree(cost_model, multicast=multicast)
    holds, finding = _is_coherent(channel, is_joined=tree is not None)
    if not holds and cost_model is not channel.mean:
        cost_model = channel.mean
        tree, tree_cost = _best_tree(cost_model, multicast=multicast)
    ring, costs = cost_model.ring_order, dict[Scheme, Cost]()
    if tree_cost is not None:
        costs["tree"] = tree_cost
    if ring is not None:
        costs["ring"] = cost_model.ring(ring)
    if gossip_option.averages:
        costs["gossip"] = cost_model.gossip(
            gossip_option.edges, gossip_steps=gossip_option.gossip_steps, cast=gossip_option.cast
        )
    costs = {scheme: cost for scheme, cost in costs.items() if isfinite(cost.total_j)}
    scheme, reason = _pick(costs, deadline_s=deadline_s)
    return Choice(scheme, f"{scheme}: {reason}; {finding}", costs, tree, ring, cost_model)


def _best_tree(cost_model: CostModel, *, multicast: bool) -> tuple[Tree | None, Cost | None]:
    """Return a low-energy tree for these links, and its cost."""
    tree = cost_model.low_energy_tree(multicast=multicast)
    return tree, None if tree is None else cost_model.tree(tree, multicast=multicast)


def _is_coherent(channel: Channel, *, is_joined: bool) -> tuple[bool, str]:
    """Return whether the channel stays the same for an epoch, and the reason as text."""
    if not channel.has_snrs:
        return is_joined, "planned for the given error rate"
    if channel.now is None:
        return False, "planned for mean SNRs: no channel report yet"
    if not is_joined:
        return False, "planned for mean SNRs: at the reported SNRs no tree connects all devices"
    if channel.correlation > _CORRELATED:
        return True, f"planned for reported SNRs: the last reports correlate by {channel.correlation:.2f}"
    holds = f"coherence time {channel.coherence_s:.3g} s, epoch {channel.epoch_s:.3g} s"
    if channel.coherence_s > channel.epoch_s:
        return True, f"planned for reported SNRs: {holds}"
    return False, f"planned for mean SNRs: {holds}"


def _pick(costs: Mapping[Scheme, Cost], *, deadline_s: float) -> tuple[Scheme, str]:
    """Return the kind with the lowest energy that meets the deadline, and the reason as text."""
    if not costs:
        return "gossip", "neither tree nor ring connects all devices"
    in_time = [scheme for scheme in costs if costs[scheme].air_s <= deadline_s]
    if not in_time:
        quickest = min(costs, key=lambda scheme: costs[scheme].air_s)
        took_s = costs[quickest].air_s
        return quickest, f"the fastest with {took_s:.3g} s, but none meets the deadline of {deadline_s:.3g} s"
    best = min(in_time, key=lambda scheme: costs[scheme].total_j)
    others = [f"{scheme} {costs[scheme].total_j:.3g} J" for scheme in in_time if scheme != best]
    late = [f"{scheme} misses the deadline" for scheme in costs if scheme not in in_time]
    return best, ", ".join([f"{costs[best].total_j:.3g} J", *others, *late])
