"""The links of one device in one round, and how a changing graph finds them."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import NamedTuple

from node.radio.round_channel import RoundChannel
from node.radio.upcoming_links import UpcomingLinks
from protocol.link.access.contention import Medium
from protocol.link.access.medium_access import Access
from protocol.link.access.power_medium import PowerMedium
from protocol.link.access.round_slots import Decided, SlotsOfRounds
from protocol.link.access.star_medium import StarMedium
from protocol.topology.links import Links, MixingRow


@dataclass(frozen=True)
class SlotTiming:
    """When a device may send: its slot in every superframe, and the turn of that slot for each neighbour."""

    access: Access
    slot: int
    turns: dict[int, int]
    slots: Mapping[int, int]
    """Slot of each neighbour."""
    turns_there: Mapping[int, int]
    """Turn of this device in the slot of each neighbour, in gossip."""


class RoundLinks(NamedTuple):
    """The neighbours of a device in one round, and its access to the channel."""

    row: MixingRow
    """The neighbours, with their mixing weights."""
    grid: SlotTiming
    """The slots for an exchange with all of them."""
    medium: Medium | PowerMedium | StarMedium | None = None
    """With random access, the channel for which the devices contend."""
    end_air_s: float = 0.0
    """The simulated time at which all devices end the round, if they have to end it together."""
    announces: bool = False
    """Whether devices still have to tell their neighbours if they take part in this round."""
    announcing_s: float = 0.0
    """The simulated duration of these announcements."""


class RoundPlan(NamedTuple):
    """The inputs from which a round's transmission slots are computed on a time-varying topology."""

    round: int
    links: Links
    """The links of all devices, before any policy."""
    decided: Decided | None = None
    """What a policy has decided for all devices; None without a policy, or if each device decides alone."""
    delay_s: float = 0.0


class ChangingLinks:
    """Computes a device's neighbours and transmission slots for each round of a time-varying topology."""

    def __init__(
        self, device: int, upcoming: UpcomingLinks, slots: SlotsOfRounds, channel: RoundChannel | None
    ) -> None:
        self._device = device
        self.upcoming = upcoming
        self._slots = slots
        self._channel = channel
        self._plan: RoundPlan | None = None
        self._own: tuple[Links, MixingRow, SlotTiming] | None = None
        """This device's part of the latest links, which later rounds often have, too."""

    def enter(self, plan: RoundPlan, air_s: float) -> RoundLinks:
        """Return the device's neighbours and slots for a round that begins at the simulated time `air_s`."""
        self._plan = plan
        access, slots, end_air_s, medium, announcing_s = self._slots.of(
            plan.round, plan.links, air_s + plan.delay_s, plan.decided
        )
        links = plan.decided.links if plan.decided else plan.links
        if self._own and self._own[0] is links:
            row, grid = self._own[1], replace(self._own[2], access=access)
        else:
            row, turns_there = self.upcoming.own(links)
            turns = {device: turn for turn, device in enumerate(row.partners)}
            theirs = {device: slots[device] for device in row.partners}
            grid = SlotTiming(access, slots[self._device], turns, theirs, turns_there)
            self._own = links, row, grid
        found = RoundLinks(row, grid, medium, end_air_s, announcing_s=announcing_s)
        if self._channel:
            self._channel.begin_changing(plan.round, links, slots)
        if self._channel and self._channel.custom:  # it needs the slots, and then sets the length of frames
            self._slots.best_sinr_db = self._channel.best_sinr_db
            return self.postponed(found, air_s)
        return found

    def postponed(self, links: RoundLinks, air_s: float) -> RoundLinks:
        """Return `links` with the current round's slots moved to begin at the simulated time `air_s`."""
        if (plan := self._plan) is None:
            return links
        access, _, end_air_s, *_ = self._slots.of(plan.round, plan.links, air_s + plan.delay_s, plan.decided)
        return links._replace(grid=replace(links.grid, access=access), end_air_s=end_air_s)
