"""Tells the neighbours who takes part in a round, if a policy has decided that from private values.

A device that takes part broadcasts a header without a payload. A silent one transmits nothing and does not
listen; its void frame only keeps the processes in step. Both ends of a link then agree on whether it is used.
"""

from typing import cast

import torch

from node.aggregation.aggregator import Outcome
from node.aggregation.gossip.gossip import Gossip
from node.host.stopwatch import Stopwatch
from node.peers.inbox import SyncInbox
from node.peers.neighbours import NOTHING, Peers, Stamp
from node.radio.radio import DeviceRadio
from protocol.wire.device_stats import DeviceStats
from protocol.wire.frame import Kind


class Announcements:
    """The exchange of announcements before the first gossip step of a round."""

    def __init__(self, peers: Peers[SyncInbox], radio: DeviceRadio) -> None:
        self._peers, self._radio = peers, radio
        self._takes_part = False
        self._end_air_s = 0.0

    def begin(self, round_: int) -> None:
        """Announce this device, and await the announcements of its partners."""
        radio, inbox, partners = self._radio, self._peers.inbox, self._radio.links.row.partners
        assert radio.choice is not None
        self._end_air_s = radio.meter.air_s + radio.links.announcing_s
        self._takes_part = radio.choice.sends and radio.meter.can_send_until(self._end_air_s)
        inbox.begin(round_, 0)
        inbox.await_(partners, Kind.ANNOUNCEMENT)
        if not self._takes_part:
            self._peers.send_void(partners, Kind.ANNOUNCEMENT, Stamp(radio.meter.air_s))
            return
        self._peers.send(partners, Kind.ANNOUNCEMENT, NOTHING, Stamp(radio.meter.air_s))
        if partners and (header_s := radio.links.grid.access.side_airtime_s(0)):
            radio.meter.ledger.transmit(partners, header_s)

    def advance(self, watch: Stopwatch) -> bool:
        """Return True once no more announcements can come."""
        inbox = self._peers.inbox
        return not any(
            inbox.may_come(device, Kind.ANNOUNCEMENT, 0) for device in self._radio.links.row.partners
        )

    def end(self) -> float:
        """Return the simulated end of all announcements [s]."""
        return self._end_air_s

    def silent_partners(self) -> set[int]:
        """Charge the announcements that were received; return the partners whose links are not used.

        A partner whose frame is missing stays, so that the exchange reports it as dead or late.
        """
        radio, partners = self._radio, self._radio.links.row.partners
        if not self._takes_part:
            return set(partners)
        frames = {device: self._peers.inbox.get(device, Kind.ANNOUNCEMENT) for device in partners}
        header_s = radio.links.grid.access.side_airtime_s(0)
        for device, frame in frames.items() if header_s else ():
            radio.counters.add_link(device)  # the link has costs, so it is in the report
            if frame and not frame.is_void:
                radio.meter.ledger.receive(device, header_s)
        return {device for device, frame in frames.items() if frame and frame.is_void}


class AnnouncingGossip(Gossip):
    """Synchronous gossip with a policy; a round begins with announcements if they are needed."""

    @property
    def max_energy_j(self) -> float:
        """Maximum energy that all exchanges of a round can cost this device, idling excluded [J]."""
        return super().max_energy_j + self._radio.announcing_j

    def average(
        self,
        x: torch.Tensor,
        round_: int,
        stats: DeviceStats,
        *,
        contributes: bool = True,
        is_last: bool = False,
    ) -> Outcome:
        """Leave out the links of silent devices, then mix x as without a policy."""
        radio, peers = self._radio, cast("Peers[SyncInbox]", self._peers)
        if radio.links.announces:
            peers.leaves, announcements = is_last, Announcements(peers, radio)
            radio.reserve(self.max_energy_j)
            announcements.begin(round_)
            self._loop.run(announcements, peers.inbox.mark_silent)
            row = radio.drop_links(announcements.silent_partners())
            peers.begin_round(row.partners)
            self._arrived.expect({device: row.weights.get(device, 0.0) for device in row.partners})
        return super().average(x, round_, stats, contributes=contributes, is_last=is_last)
