"""Exact averaging along a ring (ring all-reduce).

The parameters are cut into N chunks, as many as there are devices. In each of 2 (N - 1) steps every device
sends one chunk to the next device and receives one from the previous device. After N - 1 steps each device
holds the mean of one chunk over all devices. After N - 1 more steps every device holds the means of all
chunks.

Source: Patarasuk and Yuan, "Bandwidth optimal all-reduce algorithms for clusters of workstations", J.
Parallel Distrib. Comput. 69(2), 2009.
"""

from collections.abc import Iterable
from math import inf
from typing import Literal

import torch

from node.aggregation.allreduce.allreduce import Allreduce
from node.aggregation.allreduce.partial_mean import PartialMean
from node.aggregation.programs import Program
from node.peers.frame_filter import PartFormat
from node.radio.link_layer import Inbound, LinkLayer
from protocol.experiment.sections.aggregation import Aggregation
from protocol.link.access.medium_access import Turns
from protocol.link.budgets import max_energy
from protocol.wire.codecs.codec import Layout
from protocol.wire.messages.from_coordinator import RingPosition

TURN = 0


class Ring(Allreduce):
    """One device's part in averaging along a ring."""

    kind: Literal["ring"] = "ring"

    def __init__(
        self,
        link_layer: LinkLayer,
        place: RingPosition,
        layout: Layout,
        x: torch.Tensor,
        aggregation: Aggregation,
        *,
        adaptive: bool,
    ) -> None:
        super().__init__(
            link_layer,
            [PartialMean(c, x, members=place.members, adaptive=adaptive) for c in layout.cut(place.members)],
            aggregation,
            links=(place.previous,),
            turns=Turns(data=1, ack=1),
            slowest=place.slowest,
        )
        self._place = place
        self._steps = 2 * (place.members - 1)
        self._inbounds: list[Inbound] = []

    @property
    def part_formats(self) -> dict[int, PartFormat]:
        """Frame formats by step; an ACK covers the chunk that this device sends in that step."""
        return {
            self._first_part + step: self._part_format(self._coming(step), self._going(step))
            for step in range(self._steps)
        }

    @property
    def max_energy_j(self) -> float:
        """Maximum energy that one exchange can cost this device, idling excluded [J]."""
        return max_energy.ring_j(self._grid.access, self._radio.hardware, self._place)

    def _going(self, step: int) -> PartialMean:
        """Return the chunk that this device sends in a step."""
        return self._partials[(self._place.position - step) % self._place.members]

    def _coming(self, step: int) -> PartialMean:
        """Return the chunk that this device receives in a step: the one that the previous device sends."""
        return self._partials[(self._place.position - 1 - step) % self._place.members]

    def _programs(self) -> Iterable[Program]:
        self._inbounds = [
            self._listen(
                self._coming(step),
                self._place.previous,
                part=self._first_part + step,
                turn=TURN,
                deadline_s=(step + 1) * self._deadline_s if step < self._place.members - 1 else inf,
            )
            for step in range(self._steps)
        ]
        return [self._go_round()]

    def _go_round(self) -> Program:
        first = self._going(0)
        self._add_own_(first)
        first.mean_()
        outgoing, ready_air_s = self._pack(first, part=self._first_part), self._radio.air_s
        for step, inbound in enumerate(self._inbounds):
            part = self._first_part + step
            yield from self._send(
                outgoing, self._going(step), {self._place.next: TURN}, part=part, ready_air_s=ready_air_s
            )
            yield inbound
            partial, ready_air_s = self._coming(step), inbound.end_air_s
            # Two laps in the order of the ring cover every path, in a report of constant size.
            self._note_source(
                partial, inbound, self._place.position, self._place.members + self._place.position
            )
            if step < self._place.members - 1:
                self._add_own_(partial)
                partial.add_(inbound)
                partial.mean_()
                outgoing = self._pack(partial, part=part + 1)
                if step == self._place.members - 2:  # complete: all devices end with the same values
                    partial.round_(outgoing.payload)
            else:
                partial.take_(inbound)
                if inbound is not self._inbounds[-1]:
                    outgoing = self._forward(partial, inbound, part=part + 1)
