"""Averages as the coordinator has scheduled it: along a tree or a ring, and by gossip where that breaks."""

from collections.abc import Callable

import torch

from node.aggregation.aggregator import Aggregator, Outcome
from node.aggregation.allreduce.allreduce import Allreduce
from node.aggregation.allreduce.create import create_allreduce
from node.aggregation.allreduce.mean import Contribution
from node.aggregation.exchange_loop import ExchangeLoop
from node.aggregation.gossip.gossip import Gossip
from node.aggregation.mixing import mixing_step
from node.host.checkpoint import State
from node.peers.inbox import SyncInbox
from node.peers.neighbours import Peers
from node.radio.codecs.codec import Codec
from node.radio.radio import DeviceRadio
from protocol.experiment.checks.traits import final_average_advice
from protocol.experiment.experiment import Experiment
from protocol.host.notes import warn
from protocol.link.budgets.step_rule import starts_epoch
from protocol.wire.codecs.codec import Layout
from protocol.wire.device_stats import DeviceStats
from protocol.wire.messages.from_coordinator import Schedule, TreePosition
from protocol.wire.messages.from_device import Gains


class Scheduled(Aggregator):
    """Averages along the tree or ring of an epoch, and by gossip once that is broken."""

    def __init__(
        self,
        gossip: Gossip,
        peers: Peers[SyncInbox],
        radio: DeviceRadio,
        codec: Codec,
        loop: ExchangeLoop,
        layout: Layout,
        x: torch.Tensor,
        experiment: Experiment,
        *,
        can_gossip: Callable[[float], bool],
    ) -> None:
        """Start without a schedule.

        Args:
            gossip: Averages in the rounds without a tree or a ring.
            peers: The neighbours.
            radio: The radio of this device.
            codec: The codec of trees and rings.
            loop: Waits for frames.
            layout: The layout of x.
            x: The parameters.
            experiment: The experiment.
            can_gossip: Returns whether the budget allows gossip that costs so many joules.
        """
        self.gossip = gossip
        self._peers = peers
        self._radio = radio
        self._codec = codec
        self._loop = loop
        self._layout = layout
        self._x = x
        self._can_gossip = can_gossip
        self._experiment = experiment
        self._aggregation = experiment.aggregation
        self._has_outer_step = experiment.correction == "outer"
        self._schedule: Schedule | None = None
        self._asked_round = 0
        """The latest round for which this process has asked for a schedule."""
        self._allreduce: Allreduce | None = None
        """Tree or ring of this epoch, even if broken: neighbours may still wait for this device's gossip."""
        self._has_gossiped = False
        self._may_differ = False
        """Whether a round of gossip still keeps this model apart from the others."""

    def state_dict(self) -> State:
        """Return the schedule of this epoch, whether it is broken, and the state of the codec."""
        allreduce = self._allreduce
        return {
            "schedule": self._schedule.model_dump_json() if self._schedule else None,
            "broken": allreduce is not None and allreduce.broken,
            **self._codec.state_dict(),
        }

    def load_state_dict(self, state: State) -> None:
        """Continue from a checkpoint."""
        self.follow(self._on_present_hosts(state["schedule"]) if state["schedule"] else None)
        if self._allreduce is not None:
            self._allreduce.broken = state["broken"]
        self._codec.load_state_dict(state)

    def _on_present_hosts(self, stored: str) -> Schedule:
        """Return a stored schedule for the hosts of this start, which devices without a checkpoint use."""
        schedule = Schedule.model_validate_json(stored)
        present = self._schedule.place if self._schedule else None
        if not (isinstance(schedule.place, TreePosition) and isinstance(present, TreePosition)):
            return schedule
        place = schedule.place.model_copy(update={"spans_hosts": present.spans_hosts})
        return schedule.model_copy(update={"place": place})

    @property
    def max_energy_j(self) -> float:
        """Maximum energy that averaging can cost this device in a round, idling excluded [J]."""
        allreduce = self._allreduce
        return allreduce.max_energy_j if allreduce and not allreduce.broken else self.gossip.max_energy_j

    def begin_round(self, round_: int) -> None:
        """Before an epoch's first round, report the neighbours' SNRs and follow the new schedule."""
        self._codec.observe_start(self._x)
        if not round_ or not starts_epoch(self._aggregation, round_):
            return
        self._peers.end_waits(round_, self._radio.meter.air_s, always=self._allreduce is not None)
        self.follow(self._ask_for_schedule(round_))

    def _ask_for_schedule(self, round_: int) -> Schedule | None:
        self._asked_round = round_
        return self._loop.ask_for_schedule(Gains(round=round_, snr_db=self._radio.snrs_db(round_ - 1)))

    def restart_round(self, round_: int) -> None:
        """After an exact average, keep the model from which a compressed tree measures the change."""
        self._may_differ = False
        self._codec.observe_start(self._x)

    def follow(self, schedule: Schedule | None) -> None:
        """Average by a schedule from its round on; without one, gossip."""
        old_place = self._schedule.place if self._schedule else None
        place = schedule.place if schedule else None
        self._schedule = schedule
        if place is None:
            self._allreduce = None
        elif self._allreduce is not None and place == old_place:
            self._allreduce.broken = False  # its buffers stay, since neighbours have opened them
        else:
            self._allreduce = create_allreduce(
                self._peers, self._radio, self._codec, place, self._layout, self._x, self._experiment
            )
        self._peers.inbox.expect(
            self._allreduce.part_formats if self._allreduce else {}, since=schedule.round if schedule else 0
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
            self._has_gossiped = True
            self._may_differ = True
            return self.gossip.average(x, round_, stats, contributes=contributes, is_last=is_last)
        self._loop.pace()
        self._radio.reserve(allreduce.max_energy_j)
        allreduce.begin(Contribution(x, mixing_step(self._aggregation, round_), contributes, stats), round_)
        # A silent device is identified only in the gossip that follows: here a device also waits for others
        # that wait themselves.
        self._loop.run(allreduce, allreduce.break_off)
        outcome = allreduce.settle_()
        self._loop.watch.lap("mix")
        self._has_gossiped |= allreduce.broken
        # An outer step starts from each device's own model and momentum, so a difference outlasts the gossip.
        self._may_differ = self._has_gossiped if self._has_outer_step else allreduce.broken
        if allreduce.broken and self._can_gossip(self.gossip.max_energy_j):
            gossiped = self.gossip.average(x, round_, stats, contributes=contributes, is_last=is_last)
            return gossiped._replace(averaged=outcome.averaged)
        return outcome._replace(deadlines_missed=self._loop.end_round())

    def end(self, num_rounds: int, *, leaves: bool) -> None:
        """Tell neighbours, which may wait in the schedule, that this device sends nothing more."""
        kind = self._aggregation.kind
        if self._may_differ and kind != "auto" and not self._experiment.has_final_average:
            advice = final_average_advice(self._experiment)
            warn(
                f"the devices' models may differ, since gossip has replaced the {kind} in some rounds{advice}"
            )
        if self._schedule and self._asked_round < self._schedule.round == num_rounds:
            # Before an interruption, the device got its place and then left. If the run resumes at this
            # round, the epoch must be planned with the device again; later, the request has no effect.
            self._ask_for_schedule(num_rounds)
        self._peers.leaves = leaves
        self._peers.end_waits(
            num_rounds, self._radio.meter.air_s, always=leaves or self._allreduce is not None
        )
