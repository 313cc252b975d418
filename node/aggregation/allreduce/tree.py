"""Exact averaging along a tree: partial means go up to the root, then the mean comes down to all devices.

The parameters are cut into chunks that follow each other, so that all levels of the tree work at the same
time. A device waits for a chunk of each of its children, adds its own, and passes the result on. If
`radio.cast` is broadcast, the way down is a multicast: one transmission reaches all children.
"""

from collections.abc import Sequence

from node.aggregation.allreduce.allreduce import Hop, Route, largest_frame
from node.aggregation.allreduce.mean import Mean
from node.radio.radio import DeviceRadio
from protocol.experiment.sections.aggregation import Aggregation
from protocol.link.access.medium_access import Turns
from protocol.link.budgets import max_energy
from protocol.wire.messages.from_coordinator import TreePosition

UP_TURN = 0
DOWN_TURN = 1
"""After the turn for its parent, a device's slot has one for all its children, or one for each."""


def tree_route(
    radio: DeviceRadio,
    place: TreePosition,
    chunks: Sequence[Sequence[Mean]],
    aggregation: Aggregation,
    *,
    has_window: bool,
) -> Route:
    """Return the route of a device in a tree, given the means of the buckets of each chunk.

    Without a window, a device sends its buckets up without waiting for earlier ones to come back.
    """
    is_broadcast = radio.config.cast == "broadcast"
    links = place.children if place.parent is None else (*place.children, place.parent)
    num_down_turns = 1 if is_broadcast else place.max_children
    turns = Turns(data=1 + num_down_turns, ack=1 + place.max_children)
    grid = radio.scheduled_grid(largest_frame(chunks), links, turns, place.slowest)
    max_radio_j = max_energy.tree_j(grid.access, radio.hardware, place, num_chunks=len(chunks))
    programs = _hops(place, chunks, aggregation, is_broadcast=is_broadcast, has_window=has_window)
    return Route("tree", programs, grid, len(links), max_radio_j)


def _hops(
    place: TreePosition,
    chunks: Sequence[Sequence[Mean]],
    aggregation: Aggregation,
    *,
    is_broadcast: bool,
    has_window: bool,
) -> tuple[list[Hop], list[Hop]]:
    """Return the hops of the way down and of the way up. The former run first, since they open the window."""
    parent = place.parent
    children = {child: DOWN_TURN + (0 if is_broadcast else k) for k, child in enumerate(place.children)}
    way_up: list[Hop] = []
    way_down: list[Hop] = []
    for k, means in enumerate(chunks):
        part = aggregation.gossip_steps + 2 * k
        for mean in means:
            up = mean.bucket_for(part)
            down = mean.bucket_for(part + 1)
            reduction = Hop(
                mean=mean,
                reduces=True,
                is_complete=parent is None,
                incoming=up,
                senders=dict.fromkeys(children, UP_TURN),
                outgoing=down if parent is None else up,
                receivers=children if parent is None else {parent: UP_TURN},
                source_steps=[place.height],
                deadline_s=place.height * aggregation.round_deadline_air_s,
                num_earlier=len(way_up) if has_window else 0,
            )
            way_up.append(reduction)
            if parent is not None:
                relay = Hop(
                    mean=mean,
                    reduces=False,
                    is_complete=True,
                    incoming=down,
                    senders={parent: DOWN_TURN + (0 if is_broadcast else place.turn)},
                    outgoing=down,
                    receivers=children,
                    source_steps=[2 * place.members - 1 - place.height],
                )
                way_down.append(relay)
    return way_down, way_up
