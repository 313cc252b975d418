"""The counters of a link that are summed over rounds and links.

A device's tally, its reports, the totals of the log and the summary inherit them. A new counter needs a field
here, and an increment of `radio.counters.links[neighbour]` where the event happens.
"""

from dataclasses import make_dataclass
from typing import TYPE_CHECKING

from protocol.documented import Documented


class LinkCounts(Documented):
    """Counts of radio packets and bits; a new one needs the default 0, since stored logs lack it."""

    packets_sent: int
    """Packets sent, without retransmissions, each counted once per receiver."""
    packets_resent: int
    """Retransmitted packets, each counted once per receiver."""
    packets_corrupted: int
    """Received packets that failed their CRC, in all attempts."""
    packets_lost: int
    """Incoming packets that were not mixed: they stayed corrupted (at either end, if losses are symmetric),
    their sender was silent in a deep fade (analog), or they were late in simulated time. The packets of a
    frame that is missing as `wall` or `dead` are not counted, unless some of its buckets have arrived."""
    packets_not_finite: int = 0
    """Received packets that were not mixed, since they hold NaN or infinity, as from a diverged model."""
    bit_errors: int
    """Flipped bits in received packets."""


LINK_COUNTS = tuple(LinkCounts.model_fields)
if TYPE_CHECKING:
    RunningCounts = LinkCounts
else:  # a base of dataclasses, which begin at 0 and are much faster to increment
    RunningCounts = make_dataclass("RunningCounts", [(name, int, 0) for name in LINK_COUNTS])
