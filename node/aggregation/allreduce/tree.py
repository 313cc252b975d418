"""Exact averaging along a tree: partial means go up to the root, then the mean comes down to all devices.

The parameters are cut into chunks that follow each other, so that all levels of the tree work at the same
time. A device waits for a chunk of each of its children, adds its own, and passes the result on. If
`radio.cast` is broadcast, the way down is a multicast: one transmission reaches all children.
"""

from collections.abc import Iterable, Sequence
from functools import cached_property
from typing import Literal

from node.aggregation.allreduce.allreduce import Allreduce
from node.aggregation.allreduce.partial_mean import PartialMean
from node.aggregation.programs import Program
from node.peers.frame_filter import PartFormat
from node.radio.link_layer import Inbound, LinkLayer
from protocol.experiment.sections.aggregation import Aggregation
from protocol.link.access.medium_access import Turns
from protocol.link.budgets import max_energy
from protocol.wire.messages.from_coordinator import TreePosition

UP_TURN, DOWN_TURN = 0, 1
"""Turns of a device's slot: the first is for its parent, then one for all its children or one for each."""


class Tree(Allreduce):
    """One device's part in averaging along a tree."""

    kind: Literal["tree"] = "tree"

    def __init__(
        self,
        link_layer: LinkLayer,
        place: TreePosition,
        partials: Sequence[PartialMean],
        aggregation: Aggregation,
    ) -> None:
        links = set(place.children) | ({place.parent} if place.parent is not None else set())
        down_turns = 1 if link_layer.radio.config.cast == "broadcast" else place.max_children
        super().__init__(
            link_layer,
            partials,
            aggregation,
            links=links,
            turns=Turns(data=1 + down_turns, ack=1 + place.max_children),
            slowest=place.slowest,
        )
        self._place = place
        self._down_turns = {
            child: DOWN_TURN + (0 if self._broadcast else turn) for turn, child in enumerate(place.children)
        }
        self._from_children: list[list[Inbound]] = []
        self._from_parent: list[Inbound] = []

    @property
    def part_formats(self) -> dict[int, PartFormat]:
        """Frame formats by part number: for every chunk one frame up, then one frame down."""
        return {
            part: self._part_format(partial, partial)
            for k, partial in enumerate(self._partials)
            for part in (self._up_part(k), self._down_part(k))
        }

    @cached_property
    def max_energy_j(self) -> float:
        """Maximum energy that one exchange can cost this device, idling excluded [J]."""
        return max_energy.tree_j(
            self._grid.access, self._radio.hardware, self._place, num_chunks=len(self._partials)
        )

    def _up_part(self, k: int) -> int:
        return self._first_part + 2 * k

    def _down_part(self, k: int) -> int:
        return self._first_part + 2 * k + 1

    def _programs(self) -> Iterable[Program]:
        place, chunks = self._place, list(enumerate(self._partials))
        self._from_children = [
            [
                self._listen(
                    p,
                    child,
                    part=self._up_part(k),
                    turn=UP_TURN,
                    deadline_s=place.height * self._deadline_s,
                )
                for child in place.children
            ]
            for k, p in chunks
        ]
        if place.parent is None:
            return [self._broadcast_mean()]
        turn = DOWN_TURN + (0 if self._broadcast else place.turn)
        self._from_parent = [
            self._listen(p, place.parent, part=self._down_part(k), turn=turn) for k, p in chunks
        ]
        return [self._up(place.parent), self._down()]

    def _gather(self, k: int) -> Program:
        """Add up a chunk over this device and its children, in their order."""
        partial = self._partials[k]
        self._add_own_(partial)
        for inbound in self._from_children[k]:
            yield inbound
            partial.add_(inbound)
            self._note_source(partial, inbound, self._place.height)

    def _ready_air_s(self, k: int) -> float:
        return max([self._radio.air_s, *(inbound.end_air_s for inbound in self._from_children[k])])

    def _up(self, parent: int) -> Program:
        for k, partial in enumerate(self._partials):
            yield from self._gather(k)
            part = self._up_part(k)
            partial.mean_()
            outgoing = self._pack(partial, part=part)
            yield from self._send(
                outgoing, partial, {parent: UP_TURN}, part=part, ready_air_s=self._ready_air_s(k)
            )

    def _broadcast_mean(self) -> Program:
        """At the root: complete the mean of each chunk, and send it down."""
        for k, partial in enumerate(self._partials):
            yield from self._gather(k)
            part = self._down_part(k)
            partial.mean_()
            outgoing = self._pack(partial, part=part)
            partial.round_(outgoing.payload)  # so that all devices end with the same values
            if self._down_turns:
                yield from self._send(
                    outgoing, partial, self._down_turns, part=part, ready_air_s=self._ready_air_s(k)
                )

    def _down(self) -> Program:
        for k, partial in enumerate(self._partials):
            inbound = self._from_parent[k]
            yield inbound
            partial.take_(inbound)
            self._note_source(partial, inbound, 2 * self._place.members - 1 - self._place.height)
            if self._down_turns:
                part = self._down_part(k)
                outgoing = self._forward(partial, inbound, part=part)
                yield from self._send(
                    outgoing, partial, self._down_turns, part=part, ready_air_s=inbound.end_air_s
                )
