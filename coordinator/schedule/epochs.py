"""Plans each epoch: the tree or ring along which the live devices average, and its expected cost."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from functools import lru_cache
from math import inf, isfinite
from typing import TypeAlias

import numpy as np

from coordinator.network.network import Network
from coordinator.results.log.events import Scheduled
from coordinator.schedule.kind_choice import Channel, Choice, GossipAlternative, Scheme, choose
from coordinator.schedule.pricing.changing import changing_gossip
from coordinator.schedule.pricing.cost_from_snr import CostFromSnr, CostInputs
from coordinator.schedule.pricing.cost_model import CostModel
from coordinator.schedule.pricing.frames import COHERENCE
from coordinator.schedule.pricing.grid import SlotGrid
from coordinator.schedule.pricing.simulation import AggregationSimulation
from coordinator.schedule.pricing.success import joint_success
from coordinator.schedule.routes.costs import Cost, LinkCosts, budget_weights
from coordinator.schedule.routes.ring import ring_hops, ring_order
from coordinator.schedule.routes.tree import ROOT, Tree
from protocol.arrays import Floats
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.radio import Modulation
from protocol.link.channel import planned_round_s
from protocol.radio.hardware import fleet
from protocol.theory.gossip.contraction import contraction
from protocol.topology.places import mean_snrs_vary
from protocol.wire.messages.from_coordinator import RingPosition, TreePosition

CONSENSUS_ERROR = 0.01
"""Share of the squared distance from consensus that gossip may leave and still count as averaging."""
UNLIMITED = 1e6
"""Energy that a device without a budget is assumed to have, as a multiple of the largest remaining budget."""

SchedulePosition: TypeAlias = TreePosition | RingPosition


@dataclass(frozen=True)
class EpochPlan:
    """Plan of one epoch: its log event, and each device's position in the tree or ring (none with gossip)."""

    event: Scheduled
    places: Mapping[int, SchedulePosition]
    cost: Cost
    """Cost of one aggregation."""
    simulation: AggregationSimulation
    """Replay of aggregations over the planned links."""


@dataclass(frozen=True)
class ComparedPlan(EpochPlan):
    """Plan of an epoch for which all kinds of aggregation were compared."""

    choice: Choice
    """The alternatives, and the link costs behind them."""


@dataclass(frozen=True)
class Reports:
    """Reports of the live devices before an epoch."""

    snrs_db: Mapping[int, Mapping[int, float]]
    """For each receiver: SNR of each neighbour's signal [dB], fading included."""
    joules_left: Mapping[int, float]


def plan_gossip(inputs: CostInputs) -> EpochPlan:
    """Plan a run that only gossips, without a comparison: that takes the square of the number of devices."""
    rounds = inputs.network.rounds
    simulation, cost = changing_gossip(inputs, rounds) if rounds else inputs.gossip()
    return EpochPlan(_event(0, "gossip", "aggregation.kind = gossip", cost), {}, cost, simulation)


class Epochs:
    """Plans the epochs of one run; keeps the last reports to see whether the channel has changed."""

    def __init__(self, experiment: Experiment, network: Network, cost_inputs: CostInputs) -> None:
        self._experiment = experiment
        self._network = network
        self._has_snrs = experiment.radio.snr != "none"
        """Otherwise devices report a constant that only stands for the presence of a link."""
        self._has_fading = experiment.radio.fading != "none" and self._has_snrs
        self.cost_inputs = cost_inputs
        self._mean_db = cost_inputs.mean_matrix()
        access = SlotGrid(experiment, cost_inputs.layout, network).of_gossip
        self._round_s = planned_round_s(experiment, access)
        self._last_db: Floats | None = None
        self.success = joint_success(experiment, network, access, cost_inputs.tables)
        """Probability per link that a packet arrives in both directions, shape (n, n)."""
        self._cached_cost_models = lru_cache(maxsize=4)(self._with_means)

    def first(self) -> ComparedPlan:
        """Plan the first epoch, before any device has reported."""
        static = self._coherence_s() == inf and not self._has_fading
        budgets_j = {device: hardware.budget_j for device, hardware in enumerate(fleet(self._experiment))}
        return self._lay_out(0, self._mean_db if static else None, budgets_j, correlation=0.0)

    def next(self, round_: int, reports: Reports) -> ComparedPlan:
        """Plan an epoch for the devices that have reported their SNRs."""
        now_db = self._matrix(reports.snrs_db)
        correlation = 0.0 if self._last_db is None else self._correlation(self._last_db, now_db)
        self._last_db = now_db
        plan = self._lay_out(round_, now_db, reports.joules_left, correlation=correlation)
        if not self._has_snrs:
            return plan
        snrs_db = {receiver: dict(heard) for receiver, heard in reports.snrs_db.items()}
        return replace(plan, event=plan.event.model_copy(update={"snrs_db": snrs_db}))

    def resume(self, last: Scheduled) -> None:
        """Continue after the newest epoch of a run that was interrupted."""
        self._last_db = self._matrix(last.snrs_db) if last.snrs_db else None

    def _matrix(self, heard_db: Mapping[int, Mapping[int, float]]) -> Floats:
        """Return the reported SNRs [dB] from row's to column's device, shape (n, n); -inf without a link."""
        snrs_db = np.full_like(self._mean_db, -inf)
        for receiver, heard in heard_db.items():
            for sender, snr_db in heard.items():
                if sender in heard_db:
                    snrs_db[sender, receiver] = snr_db
        return snrs_db

    def _lay_out(
        self, round_: int, now_db: Floats | None, joules_left: Mapping[int, float], *, correlation: float
    ) -> ComparedPlan:
        aggregation = self._experiment.aggregation
        devices = frozenset(range(self._experiment.devices))
        absent = devices - set(joules_left) if joules_left else frozenset()
        members = self._experiment.devices - len(absent)
        from_snr, mean, gossip_option = self._cached_cost_models(absent)
        now = None
        if now_db is not None:
            now = from_snr.of(now_db, faded=False).without(absent)
        epoch_s = (aggregation.epoch_rounds + 1) * self._round_s  # reports are one round old
        channel = Channel(mean, now, self._coherence_s(), correlation, epoch_s, self._has_snrs)
        choice = choose(channel, gossip_option, multicast=self._multicast, deadline_s=self._deadline_s())
        scheme = choice.kind if aggregation.kind == "auto" else aggregation.kind
        reason = choice.reason if aggregation.kind == "auto" else f"aggregation.kind = {scheme}"
        cost_model = choice.cost_model
        tree, ring = None, None
        if scheme == "tree":
            links = self._weight_by_budget(cost_model.chunked, joules_left)
            tree = choice.tree
            if links is not cost_model.chunked:
                tree = replace(cost_model, chunked=links).low_energy_tree(multicast=self._multicast)
        elif scheme == "ring":
            links = self._weight_by_budget(cost_model.parted, joules_left)
            ring = choice.ring if links is cost_model.parted else ring_order(links)
        if tree is not None and members > 1:
            return self._plan(
                round_, cost_model.tree(tree, multicast=self._multicast), choice, reason, tree=tree
            )
        if ring is not None and 1 < members <= self.cost_inputs.layout.num_values:
            return self._plan(round_, cost_model.ring(ring), choice, reason, ring=ring)
        if scheme in ("tree", "ring"):
            reason = f"no {scheme} connects all devices over usable links"
        cost = cost_model.gossip(
            gossip_option.edges, gossip_steps=gossip_option.gossip_steps, cast=gossip_option.cast
        )
        return self._plan(round_, cost, choice, reason)

    def _plan(
        self,
        round_: int,
        cost: Cost,
        choice: Choice,
        reason: str,
        *,
        tree: Tree | None = None,
        ring: tuple[int, ...] | None = None,
    ) -> ComparedPlan:
        others = choice.costs if self._experiment.has_plain_messages else {}
        event = _event(round_, "tree" if tree else "ring" if ring else "gossip", reason, cost).model_copy(
            update={
                "parents": tree.parents if tree else (),
                "order": ring or (),
                "alternatives_j": {name: other.total_j for name, other in others.items()},
            }
        )
        places: Mapping[int, SchedulePosition] = {}
        if tree:
            places = tree_places(tree, self._network.slowest_over(tree.hops(multicast=self._multicast)))
        elif ring:
            places = ring_places(ring, self._network.slowest_over(ring_hops(ring)))
        return ComparedPlan(event, places, cost, choice.cost_model.simulation, choice)

    @property
    def _multicast(self) -> bool:
        return self._experiment.radio.cast == "broadcast"

    def _weight_by_budget(self, links: LinkCosts, joules_left: Mapping[int, float]) -> LinkCosts:
        """Weight energy by the payer's remaining budget, where budgets are set."""
        left = np.array([joules_left.get(device, inf) for device in range(links.num_devices)])
        limited = left[np.isfinite(left)]
        if not len(limited):
            return links
        # The energy of unlimited devices weighs next to nothing, but among them the cheaper one is preferred.
        without_end = UNLIMITED * max(limited.max(), np.finfo(float).tiny)
        return budget_weights(links, np.clip(left, np.finfo(float).tiny, without_end))

    def contraction(self, absent: Collection[int] = ()) -> float:
        """Return rho: one gossip step leaves at most this share of the squared distance from consensus.

        absent: devices that do not take part.
        """
        present = np.ones(self._experiment.devices, dtype=bool)
        present[list(absent)] = False
        among = np.ix_(present, present)
        weights = self._network.weights.toarray()[among]
        np.fill_diagonal(weights, 0.0)
        np.fill_diagonal(weights, 1 - weights.sum(axis=1))
        return contraction(weights, self.success[among])

    def _with_means(self, absent: frozenset[int]) -> tuple[CostFromSnr, CostModel, GossipAlternative]:
        """Return cost functions of the present devices, their costs at mean SNRs, and gossip.

        Gossip is an alternative to averaging if the configured number of gossip steps comes close enough to
        the mean.
        """
        aggregation = self._experiment.aggregation
        from_snr = self.cost_inputs.among(self._experiment.devices - len(absent))
        mean = from_snr.of(self._mean_db, faded=True)
        edges = tuple(edge for edge in self._network.graph.edges if not absent & set(edge))
        averages = self.contraction(absent) ** aggregation.gossip_steps <= CONSENSUS_ERROR
        gossip_option = GossipAlternative(edges, aggregation.gossip_steps, averages, self.cost_inputs.cast)
        return from_snr, mean.without(absent), gossip_option

    def _deadline_s(self) -> float:
        """Seconds that one aggregation may take so that all rounds fit into the time budgets."""
        return min(
            hardware.budget_air_s / self._experiment.rounds - hardware.local_steps * hardware.local_step_air_s
            for hardware in fleet(self._experiment)
        )

    def _coherence_s(self) -> float:
        """Return the simulated seconds for which the channel stays the same."""
        radio = self._experiment.radio
        if mean_snrs_vary(self._experiment):
            return 0.0
        if not self._has_fading or radio.doppler_hz == 0:
            return inf
        if isfinite(radio.doppler_hz):
            return COHERENCE / radio.doppler_hz
        if radio.coherence_packets:
            return 0.0
        return radio.coherence_rounds * self._round_s

    def _correlation(self, before_db: Floats, now_db: Floats) -> float:
        """Return the correlation of the fades [dB] in two reports; 1 if the reports are identical.

        The mean SNRs are subtracted first, since they would correlate whatever the fades do.
        """
        both = np.isfinite(before_db) & np.isfinite(now_db)
        before, now, mean = before_db[both], now_db[both], self._mean_db[both]
        if np.array_equal(before, now):
            return 1.0
        if len(before) < 2 or not (before - mean).std() or not (now - mean).std():
            return 0.0
        return float(np.corrcoef(before - mean, now - mean)[0, 1])


def _event(round_: int, scheme: Scheme, reason: str, cost: Cost) -> Scheduled:
    return Scheduled(
        round=round_,
        aggregation=scheme,
        reason=reason,
        joules=cost.total_j,
        tx_joules=cost.total_tx_j,
        idle_joules=cost.total_idle_j,
        air_s=cost.air_s,
        alternatives_j={},
    )


def tree_places(tree: Tree, slowest: Modulation) -> dict[int, SchedulePosition]:
    """Return each device's position in a tree; slowest: slowest modulation that its links may choose."""
    most = max(map(len, tree.children))
    return {
        device: TreePosition(
            members=len(tree.leaves_first),
            parent=None if tree.parents[device] == ROOT else tree.parents[device],
            turn=0 if tree.parents[device] == ROOT else tree.children[tree.parents[device]].index(device),
            children=tree.children[device],
            max_children=most,
            height=tree.heights[device],
            slowest=slowest,
        )
        for device in sorted(tree.leaves_first)
    }


def ring_places(order: tuple[int, ...], slowest: Modulation) -> dict[int, SchedulePosition]:
    """Return each device's position in a ring; slowest: slowest modulation that its links may choose."""
    return {
        device: RingPosition(
            members=len(order),
            position=position,
            previous=order[position - 1],
            next=order[(position + 1) % len(order)],
            slowest=slowest,
        )
        for position, device in enumerate(order)
    }
