"""The turns of a server and its clients. All share one slot, so a device that is not chosen takes no time.

    data turns   an uplink for each client, then one downlink, or with unicast one for each client
    ACK turns    the server's for each uplink, then each client's for the downlink

An analog uplink precedes the data turns, and takes none of them. An ideal downlink takes no turns.

With clusters, each has such a slot. An edge server sends to others in its downlink turns, and has further ACK
turns for them.

A rank is the index of a client among those of its round.
"""

from dataclasses import replace
from typing import NamedTuple

from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import max_clients
from protocol.experiment.sized import message_size
from protocol.wire.codecs.codec import Layout


def uplink_layout(experiment: Experiment, layout: Layout) -> Layout:
    """Return the layout of an uplink: that of the model, unless a custom method has declared another size."""
    size = message_size(experiment)
    return replace(layout.coded, num_values=size) if size else layout


class ServerTurns(NamedTuple):
    """Turns of a superframe; the uplink of a client and the ACK for it have the turn of its rank."""

    num_clients: int
    is_broadcast: bool
    is_analog: bool = False
    num_backhaul: int = 0
    """The most links from one edge server to others."""
    has_ideal_downlink: bool = False

    @classmethod
    def of(cls, experiment: Experiment) -> "ServerTurns":
        """Return the turns of an experiment with a server."""
        is_analog = experiment.radio.kind == "analog"
        return cls(
            max(max_clients(experiment), 1),
            is_analog or experiment.radio.cast == "broadcast",
            is_analog,
            experiment.aggregation.clusters - 1,
            experiment.aggregation.has_ideal_downlink,
        )

    @property
    def num_data(self) -> int:
        """Number of data turns."""
        if self.has_ideal_downlink and not self.is_analog:
            return self.num_clients
        return self.downlink(max(self.num_clients, self.num_backhaul) - 1) + 1

    @property
    def num_acks(self) -> int:
        """Number of ACK turns, if packets are retransmitted or refer to a memory."""
        return self.num_clients if self.has_ideal_downlink else 2 * self.num_clients + self.num_backhaul

    def downlink(self, rank: int) -> int:
        """Return the turn in which the server sends to a client."""
        return 0 if self.is_analog else self.num_clients + (0 if self.is_broadcast else rank)

    def downlink_ack(self, rank: int) -> int:
        """Return the turn in which a client acknowledges the downlink."""
        return self.num_clients + rank

    def backhaul_ack(self, index: int) -> int:
        """Return the turn in which an edge server acknowledges its neighbour with this index."""
        return 2 * self.num_clients + index
