"""Averages as the coordinator has scheduled it: along a tree or a ring, and by gossip where that breaks."""

from collections.abc import Callable

import torch

from node.aggregation.aggregator import Aggregator, Outcome
from node.aggregation.allreduce.allreduce import Allreduce
from node.aggregation.allreduce.compressed_tree import CompressedTree, TreeMemories
from node.aggregation.allreduce.in_buckets import BucketAllreduce
from node.aggregation.allreduce.partial_mean import PartialMean
from node.aggregation.allreduce.ring import Ring
from node.aggregation.allreduce.tree import Tree
from node.aggregation.exchange_loop import ExchangeLoop
from node.aggregation.gossip.gossip import Gossip
from node.aggregation.mixing import mixing_step
from node.host.checkpoint import State
from node.radio.link_layer import LinkLayer
from protocol.experiment.experiment import Experiment
from protocol.link.buckets import needs_buckets, reduces_in_buckets
from protocol.link.budgets.step_rule import starts_epoch
from protocol.link.channel import tree_chunks
from protocol.wire.codecs.codec import Layout
from protocol.wire.device_stats import DeviceStats
from protocol.wire.messages.from_coordinator import RingPosition, Schedule, TreePosition
from protocol.wire.messages.from_device import Gains


class Scheduled(Aggregator):
    """Averages along the tree or ring of an epoch, and by gossip once that is broken."""

    def __init__(
        self,
        gossip: Gossip,
        link_layer: LinkLayer,
        loop: ExchangeLoop,
        layout: Layout,
        x: torch.Tensor,
        experiment: Experiment,
        *,
        can_gossip: Callable[[float], bool],
    ) -> None:
        """gossip: for rounds without a tree or a ring.

        can_gossip: whether the budget allows gossip of the given energy [J].
        """
        self.gossip = gossip
        self._peers = link_layer.peers
        self._link_layer = link_layer
        self._radio = link_layer.radio
        self._loop = loop
        self._layout = layout
        self._x = x
        self._can_gossip = can_gossip
        self._experiment, self._aggregation = experiment, experiment.aggregation
        self._adaptive = experiment.training.is_adaptive
        self._chunks = tree_chunks(experiment, layout)
        self._memories = TreeMemories(experiment, self._chunks, x) if experiment.codec.has_memory else None
        self._schedule: Schedule | None = None
        self._allreduce: Allreduce | BucketAllreduce | None = None
        """Tree or ring of this epoch, even if broken: neighbours may still wait for this device's gossip."""

    def state_dict(self) -> State:
        """Return the schedule of this epoch, whether it is broken, and the memories of a compressed tree."""
        allreduce = self._allreduce
        return {
            "schedule": self._schedule.model_dump_json() if self._schedule else None,
            "broken": allreduce is not None and allreduce.broken,
            **(self._memories.state_dict() if self._memories else {}),
        }

    def load_state_dict(self, state: State) -> None:
        """Continue from a checkpoint."""
        self.follow(Schedule.model_validate_json(state["schedule"]) if state["schedule"] else None)
        if self._allreduce is not None:
            self._allreduce.broken = state["broken"]
        if self._memories:
            self._memories.load_state_dict(state)

    @property
    def max_energy_j(self) -> float:
        """Maximum energy that averaging can cost this device in a round, idling excluded [J]."""
        allreduce = self._allreduce
        return allreduce.max_energy_j if allreduce and not allreduce.broken else self.gossip.max_energy_j

    def begin_round(self, round_: int) -> None:
        """Before an epoch's first round, report the neighbours' SNRs and follow the new schedule."""
        self.restart_round(round_)
        if not round_ or not starts_epoch(self._aggregation, round_):
            return
        self._peers.end_waits(round_, self._radio.air_s, always=self._allreduce is not None)
        gains = Gains(round=round_, snr_db=self._radio.snrs_db(round_ - 1))
        self.follow(self._loop.ask_for_schedule(gains))

    def restart_round(self, round_: int) -> None:
        """Keep the model from which a compressed tree measures the change."""
        if self._memories:
            self._memories.begin_round(self._x)

    def follow(self, schedule: Schedule | None) -> None:
        """Average by a schedule from its round on; without one, gossip."""
        before, self._schedule = self._schedule, schedule
        match schedule.place if schedule else None:
            case same if self._allreduce is not None and before is not None and same == before.place:
                self._allreduce.broken = False  # its buffers stay: neighbours have opened them
            case TreePosition() | RingPosition() as place if self._has_buckets(place):
                self._allreduce = BucketAllreduce(self._link_layer, place, self._layout, self._experiment)
            case TreePosition() as place if self._memories:
                self._allreduce = CompressedTree(self._link_layer, place, self._memories)
            case TreePosition() as place:
                partials = [
                    PartialMean(chunk, self._x, members=place.members, adaptive=self._adaptive)
                    for chunk in self._chunks
                ]
                self._allreduce = Tree(self._link_layer, place, partials, self._aggregation)
            case RingPosition() as place:
                self._allreduce = Ring(
                    self._link_layer, place, self._layout, self._x, self._aggregation, adaptive=self._adaptive
                )
            case None:
                self._allreduce = None
        self._peers.inbox.expect(
            self._allreduce.part_formats if self._allreduce else {}, since=schedule.round if schedule else 0
        )

    def _has_buckets(self, place: TreePosition | RingPosition) -> bool:
        """Say whether to leave out the link layer; for a tree in float32 that is faster at any size."""
        is_faster = isinstance(place, TreePosition) and self._layout.kind == "float32"
        return reduces_in_buckets(self._experiment) and (
            is_faster or needs_buckets(self._experiment, self._layout)
        )

    def average(
        self,
        x: torch.Tensor,
        round_: int,
        stats: DeviceStats,
        *,
        contributes: bool = True,
        is_last: bool = False,
    ) -> Outcome:
        """Move x, shape (num_values,), to its mean over all devices; gossip where the tree or ring breaks."""
        self._peers.leaves = is_last
        allreduce = self._allreduce
        if allreduce is None or allreduce.broken:
            return self.gossip.average(x, round_, stats, contributes=contributes, is_last=is_last)
        self._loop.pace()
        self._radio.reserve(allreduce.max_energy_j)
        allreduce.begin(x, round_, stats, contributes=contributes)
        # A silent device is identified only in the gossip that follows: here a device also waits for others
        # that wait themselves.
        self._loop.run(allreduce, allreduce.break_off)
        outcome = allreduce.settle_(x, mixing_step(self._aggregation, round_))
        self._loop.watch.lap("mix")
        if allreduce.broken and self._can_gossip(self.gossip.max_energy_j):
            gossiped = self.gossip.average(x, round_, stats, contributes=contributes, is_last=is_last)
            return gossiped._replace(averaged=outcome.averaged)
        return outcome._replace(deadlines_missed=self._loop.end_round())

    def end(self, num_rounds: int, *, leaves: bool) -> None:
        """Tell neighbours, which may wait in the schedule, that this device sends nothing more."""
        self._peers.leaves = leaves
        self._peers.end_waits(num_rounds, self._radio.air_s, always=leaves or self._allreduce is not None)
