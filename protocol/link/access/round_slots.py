"""The slots of one round of a changing graph, which every device works out alike from the round's links.

    | computing | superframes of this round's links | computing | superframes of the next round's links |

Devices in different rounds would use different slots at the same time. So all wait for the end of the last
superframe that a round may need, and the next round counts from there. Asynchronous gossip has no such
common end, and keeps the slots of all possible links. The idealised rate of papers reserves no time for the
lowest rate: on parallel links, a device waits only for its partners and for what all are known to need. With
free side information, that is nothing if messages may be short or absent.

If all devices know the decision of a policy, the round is as long as its local steps and frames need. If they
do not, it keeps all slots, and devices first announce in a header each whether they take part.
"""

from collections.abc import Sequence
from dataclasses import replace
from functools import lru_cache
from math import isnan, nan
from typing import NamedTuple

import numpy as np

from protocol.experiment.experiment import Experiment
from protocol.experiment.sized import has_irregular_messages
from protocol.link.access.contention import Attempt, Medium
from protocol.link.access.medium_access import Access, least_period_s, plan_turns
from protocol.link.access.power_medium import PowerMedium, medium_of
from protocol.link.access.rhythm import Computing, Rhythm
from protocol.link.received_power import ReceivedPower
from protocol.radio.shannon import airtime_share
from protocol.topology.links import Links
from protocol.wire.choice import UNTUNED
from protocol.wire.codecs.codec import Layout
from protocol.wire.codecs.rounded import on_air
from protocol.wire.device_stats import STATS_BITS

CHOSEN_KINDS = ("random_pairs", "exponential", "random_neighbours")
"""Graphs that may link any two devices, so all are in range of each other."""


class RoundSlots(NamedTuple):
    """Who sends when in a round."""

    access: Access
    slots: list[int]
    """Slot of each device; 0 without a link."""
    end_air_s: float
    medium: Medium | PowerMedium | None = None
    """With random access."""
    announcing_s: float = 0.0
    """Time for announcements, which precedes the superframes."""


class Decided(NamedTuple):
    """What all devices know of a policy's decision."""

    links: Links
    """Those between devices that send."""
    training_s: float
    """Longest local training, with the extra time of the policy."""
    formats: frozenset[tuple[float, int]]
    """Relative bandwidth and bits per number of the frames, as in `Tuning`."""
    powers_db: tuple[float, ...] = ()
    """With sensing by power: the relative power of each device, unless all have their maximum."""


class SlotsOfRounds:
    """Gives slots to the links of any round."""

    def __init__(
        self,
        experiment: Experiment,
        layout: Layout,
        access: Access,
        colours: Sequence[int],
        power: ReceivedPower | None,
    ) -> None:
        """access, colours: those of the graph of all links that any round may have."""
        self._experiment, self._layout, self._of_all = experiment, layout, access
        self._all_colours, self._power = list(colours), power
        radio = experiment.radio
        interferes = radio.snr == "geometry" and radio.interference != "none"
        self._colours = np.array(colours) if interferes else None
        self._planned: dict[tuple[int, int], tuple[Access, float, float]] = {}
        self._coloured: tuple[Links, list[int], int] | None = None
        self._planned_for: tuple[object, ...] = ()
        self.best_sinr_db = nan
        """The highest SINR that a custom channel has given a link of the round; NaN without one."""

    def of(self, round_: int, links: Links, start_air_s: float, decided: Decided | None = None) -> RoundSlots:
        """Return the slots of a round that begins at start_air_s; links: before any policy."""
        if self._experiment.aggregation.staleness_rounds:
            return RoundSlots(self._of_all, self._all_colours, start_air_s)
        slots, max_degree = self._slots(links, decided.links if decided else links)
        links = decided.links if decided else links
        key = (max(slots) + 1 if max_degree else 0), max_degree
        demands = decided and (decided.training_s, decided.formats), self.best_sinr_db
        if demands != self._planned_for:
            self._planned, self._planned_for = {}, demands
        if key not in self._planned:
            self._planned[key] = self._plan(*key, decided)
        access, before_s, length_s = self._planned[key]
        if access.radio.contends and max_degree:
            medium = self._medium(links, decided.powers_db if decided else ())
            length_s += self._contention_s(medium, round_)
            return RoundSlots(access, slots, start_air_s + length_s, medium)
        announcing_s = 0.0
        if max_degree and decided is None and self._experiment.may_decide_privately:
            announcing_s = max(access.num_slots, 1) * access.side_airtime_s(0)
            start_air_s += announcing_s
        if access.num_slots:
            access = replace(access, pauses=Rhythm(access.rhythm.period_s, start_air_s + before_s))
        return RoundSlots(access, slots, start_air_s + length_s, None, announcing_s)

    def _slots(self, links: Links, used: Links) -> tuple[list[int], int]:
        """Return the slot of each device and the largest degree, if only some of the links are used."""
        if self._coloured is None or self._coloured[0] is not used:
            slots = self._colour(used) if self._of_all.num_slots else [0] * len(used.awake)
            if used is not links and max(slots):  # a greedy colouring may need more slots for fewer links
                slots = min(slots, self._colour(links), key=max)
            self._coloured = used, slots, used.max_degree
        return self._coloured[1:]

    def _medium(self, links: Links, powers_db: tuple[float, ...]) -> Medium | PowerMedium:
        ways = zip(links.senders.tolist(), links.receivers.tolist(), strict=True)
        return medium_of(
            self._experiment,
            self._of_all,
            ways,
            self._power,
            all_hear=self._experiment.graph.kind in CHOSEN_KINDS,
            powers_db=powers_db,
        )

    def _contention_s(self, medium: Medium | PowerMedium, round_: int) -> float:
        """Return the time for all permitted attempts, each as long as the first, beyond `_plan`."""
        experiment, access, num_packets = self._experiment, self._of_all, self._layout.num_packets
        around_s = access.side_airtime_s(max(num_packets, STATS_BITS)) + access.ack_turn_s
        parts = range(experiment.aggregation.gossip_steps)
        steps_s = sum(medium.longest_s(Attempt(round_, part, 0, num_packets)) + around_s for part in parts)
        return experiment.radio.attempts * steps_s

    def _colour(self, links: Links) -> list[int]:
        """Where signals interfere, only devices share a slot that may in any round: SINRs are planned so."""
        if self._colours is None:
            return two_hop_colours(links)
        linked, slots = links.degrees > 0, np.zeros_like(self._colours)
        slots[linked] = np.unique(self._colours[linked], return_inverse=True)[1]
        return [*slots.tolist()]

    def _plan(self, num_slots: int, max_degree: int, decided: Decided | None) -> tuple[Access, float, float]:
        """Return the turns of a round, the time before its first superframe, and its length."""
        experiment, access = self._experiment, self._of_all
        work, num_steps = (
            Computing.of(experiment, self._layout, max_degree),
            experiment.aggregation.gossip_steps,
        )
        if decided:
            work = work._replace(training_s=decided.training_s)
        if not max_degree:
            return replace(access, num_slots=0), 0.0, work.training_s
        if not access.num_slots:
            access = self._fitted(access, decided)
            return access, 0.0, work.training_s + num_steps * (work.coding_s + self._reserved_s(access))
        access = plan_turns(
            experiment, self._layout, num_colours=num_slots, max_degree=max_degree, slowest=access.slowest
        )
        access = self._fitted(access, decided)
        superframe_s = access.superframe_s
        period_s = max(superframe_s + work.coding_s, least_period_s(experiment, access, max_degree))
        before_s = max(work.training_s + work.coding_s, period_s - superframe_s)
        length_s = before_s + (num_steps * experiment.radio.attempts - 1) * period_s + superframe_s
        return replace(access, pauses=Rhythm(period_s)), before_s, length_s

    def _reserved_s(self, access: Access) -> float:
        """Return the time that all devices spend on a gossip step without slots, even those without links."""
        radio = access.radio
        if radio.contends or (radio.has_free_side_information and has_irregular_messages(self._experiment)):
            return 0.0
        if not radio.has_idealised_rate:
            return access.attempt_s
        if radio.snr != "given" or radio.fade.kind != "none" or self._experiment.has_decisions:
            return 0.0  # a device knows only the capacities of its own links
        snr_db = radio.snr_db if isnan(self.best_sinr_db) else self.best_sinr_db
        return access.attempt_s * float(airtime_share(radio, np.array(10 ** (snr_db / 10))))

    def _fitted(self, access: Access, decided: Decided | None) -> Access:
        """Return the slots with turns that are as long as the longest frame of a decision."""
        if decided is None or access.radio.kind != "digital" or UNTUNED[1:] in decided.formats:
            return access
        layout, slowest = self._layout, access.modulations[0]
        side_s = access.data_turn_s - access.payload_airtime_s(layout, slowest)
        turns_s = (
            (side_s + access.payload_airtime_s(on_air(layout, bits), slowest)) / band
            for band, bits in decided.formats
        )
        return replace(access, data_turn_s=max(turns_s))


def turns_of(links: Links, device: int) -> list[int]:
    """Return the index of a device among the partners of each device, in ascending order."""
    pairs = links.pairs
    return [*np.bincount(pairs[pairs[:, ::-1] < device], minlength=len(links.awake)).tolist()]


@lru_cache(maxsize=2)  # the devices of a worker ask for the same links
def two_hop_colours(links: Links) -> list[int]:
    """Return a colour for each device, so that those at most two hops apart differ; most links come first."""
    partners: list[list[int]] = [[] for _ in links.awake]
    for a, b in links.pairs.tolist():
        partners[a].append(b)
        partners[b].append(a)
    colours = [0] * len(partners)
    near = [0] * len(partners)  # bits of the colours that a device and its partners have
    for device in np.argsort(-links.degrees, kind="stable")[: np.count_nonzero(links.degrees)].tolist():
        taken = near[device]
        for partner in partners[device]:
            taken |= near[partner]
        bit = ~taken & (taken + 1)
        colours[device] = bit.bit_length() - 1
        for other in (device, *partners[device]):
            near[other] |= bit
    return colours
