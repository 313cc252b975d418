"""Slots of the superframe for frames of one size, in any kind of aggregation."""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property

import numpy as np

from coordinator.network.network import Network
from protocol.arrays import Floats, Ints
from protocol.components.loader import called_by_coordinator
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.radio import Modulation
from protocol.link.access.medium_access import Access, Turns, plan_access, plan_scheduled_access
from protocol.link.access.rhythm import needs_all_slots
from protocol.link.access.round_slots import SlotsOfRounds
from protocol.link.received_power import Measurements, ReceivedPower
from protocol.wire.codecs.codec import Layout


class _PlannedPower(ReceivedPower):
    """Calls a custom path loss under the rules of the coordinator."""

    def mean_snrs(self, round_: int, devices: Sequence[int]) -> Floats:
        with called_by_coordinator(self._experiment.folder):
            return super().mean_snrs(round_, devices)


@dataclass(frozen=True, eq=False)
class SlotGrid:
    """Slots of a network for frames of one size; a slot has one turn for each transmission in it."""

    experiment: Experiment
    layout: Layout
    """Layout of the largest frame."""
    network: Network

    @cached_property
    def of_gossip(self) -> Access:
        """Medium access with the turns that gossip needs."""
        network = self.network
        return plan_access(
            self.experiment,
            self.layout,
            num_colours=network.num_slots,
            max_degree=network.max_degree,
            slowest=network.slowest,
            slots=network.colours if needs_all_slots(self.experiment) else (),
        )

    @cached_property
    def of_rounds(self) -> SlotsOfRounds:
        """Medium access in each round of a changing graph."""
        return SlotsOfRounds(
            self.experiment, self.layout, self.of_gossip, self.network.colours, self.sensed_power
        )

    @cached_property
    def received_power(self) -> ReceivedPower:
        """The SNRs between all devices."""
        network = self.network
        given = Measurements(
            network.measured.replay if network.measured else None, network.snr_matrix_db, network.tables
        )
        return _PlannedPower(self.experiment, self.of_gossip, self.layout.max_packet_bits, given)

    @property
    def sensed_power(self) -> ReceivedPower | None:
        """The same, if random access follows them."""
        return self.received_power if self.experiment.radio.senses_power else None

    def of_schedule(self, turns: Turns, slowest: Modulation) -> Access:
        """Return medium access for a tree or a ring; slowest: slowest modulation that its links choose."""
        return plan_scheduled_access(
            self.experiment, self.layout, links=self.of_gossip, turns=turns, slowest=slowest
        )

    @cached_property
    def colours(self) -> Ints:
        """Slot of each device, shape (n,)."""
        return np.array(self.network.colours, dtype=np.intp)

    def turns(self, devices: Ints, neighbours: Ints) -> Ints:
        """Return the turn of each link in gossip: the index of a neighbour among those of its device."""
        links = zip(devices.tolist(), neighbours.tolist(), strict=True)
        return np.array([self.network.turns[device][other] for device, other in links], dtype=np.intp)
