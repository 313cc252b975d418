"""Exact averaging along a ring (ring all-reduce).

The parameters are cut into N chunks, as many as there are devices. In each of 2 (N - 1) steps every device
sends one chunk to the next device and receives one from the previous device. After N - 1 steps each device
holds the mean of one chunk over all devices. After N - 1 more steps every device holds the means of all
chunks. A large model takes all these steps once for each bucket of a chunk.

Source: Patarasuk and Yuan, "Bandwidth optimal all-reduce algorithms for clusters of workstations", J.
Parallel Distrib. Comput. 69(2), 2009.
"""

from collections.abc import Sequence
from math import inf

from node.aggregation.allreduce.allreduce import Hop, Route, largest_frame
from node.aggregation.allreduce.mean import Mean
from node.radio.radio import DeviceRadio
from protocol.experiment.sections.aggregation import Aggregation
from protocol.link.access.medium_access import Turns
from protocol.link.budgets import max_energy
from protocol.wire.messages.from_coordinator import RingPosition

TURN = 0


def ring_route(
    radio: DeviceRadio, place: RingPosition, chunks: Sequence[Sequence[Mean]], aggregation: Aggregation
) -> Route:
    """Return the route of a device in a ring, given the means of the buckets of each chunk."""
    hops = []
    for number in range(max(map(len, chunks))):
        for step in range(2 * place.members - 1):
            means = chunks[(place.position - step) % place.members]
            if number < len(means):
                hops.append(_hop(place, means[number], step, aggregation))
    grid = radio.scheduled_grid(largest_frame(chunks), [place.previous], Turns(data=1, ack=1), place.slowest)
    max_radio_j = max_energy.ring_j(grid.access, radio.hardware, place)
    return Route("ring", [hops], grid, num_links=2, max_radio_j=max_radio_j)


def _hop(place: RingPosition, mean: Mean, step: int, aggregation: Aggregation) -> Hop:
    """Return the hop that takes the chunk of the previous step, and sends it on in this step."""
    n = place.members
    part = aggregation.gossip_steps + step
    return Hop(
        mean=mean,
        reduces=step < n,
        is_complete=step >= n - 1,
        incoming=mean.bucket_for(part - 1),
        senders={place.previous: TURN} if step > 0 else {},
        outgoing=mean.bucket_for(part),
        receivers={place.next: TURN} if step < 2 * (n - 1) else {},
        # Two laps in the order of the ring cover every path, in a report of constant size.
        source_steps=(place.position, n + place.position),
        deadline_s=step * aggregation.round_deadline_air_s if 0 < step < n else inf,
    )
