"""The links of a server in one round: which devices send to it, which it sends to, and in which turns."""

from collections.abc import Mapping
from typing import NamedTuple, Self

from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER, client_ranks, clusters_of, max_clients
from protocol.link.access.medium_access import Access
from protocol.link.access.server_turns import ServerTurns
from protocol.radio.hardware import Hardware

ENTRY_BITS = 5 * 32
"""Of one client in the schedule: its number, power, share of the band, bits and local steps."""
REPORT_BITS = 3 * 32
"""Remaining energy, loss and update norm."""


class Turn(NamedTuple):
    """The turn of a transmission, and the turn in which its receiver acknowledges it."""

    data: int = 0
    ack: int = 0


class Way(NamedTuple):
    """One transmission: its sender, its turn, and the turn in which each receiver acknowledges it."""

    sender: int
    turn: int
    ack_turns: dict[int, int]


class Star(NamedTuple):
    """A server and its clients in one round; a link without a turn carries a void frame."""

    server: int
    clients: tuple[int, ...]
    uplinks: Mapping[int, Turn]
    downlinks: Mapping[int, Turn]
    idle: frozenset[int] = frozenset()
    """Clients that sleep through this round: they have no uplink or downlink, and exchange no frames."""


class Signalling(NamedTuple):
    """Airtimes of the schedule and the reports that a policy needs [s]; error-free, and at full power."""

    num_clients: int
    """Those that train."""
    schedule_s: float
    report_s: float
    """Of one report."""

    @classmethod
    def of(cls, access: Access, num_clients: int) -> Self:
        """Return the signalling of a round in which so many clients train."""
        schedule_s = access.downlink.side_airtime_s(ENTRY_BITS * num_clients) if num_clients else 0.0
        return cls(num_clients, schedule_s, access.side_airtime_s(REPORT_BITS))

    @classmethod
    def at_most(cls, experiment: Experiment, access: Access) -> Self:
        """Return the most signalling that a round may need; none without a policy."""
        return cls.of(access, max_clients(experiment)) if experiment.has_decisions else cls(0, 0.0, 0.0)

    def tx_rx_j(self, hardware: Hardware, device: int) -> tuple[float, float]:
        """Return the energy with which the server, or a client that trains, transmits and receives [J]."""
        if device == SERVER:
            return (
                hardware.tx_power_w * self.schedule_s,
                hardware.rx_power_w * self.num_clients * self.report_s,
            )
        return hardware.tx_power_w * self.report_s, hardware.rx_power_w * self.schedule_s


def star_of(experiment: Experiment, round_: int, server: int = SERVER) -> Star:
    """Return the links of a round: from its chosen clients, and to those of the next round."""
    turns = ServerTurns.of(experiment)
    up, down = (client_ranks(experiment, k, server) for k in (round_, round_ + 1))
    return Star(
        server,
        clusters_of(experiment)[server][1:],
        {device: Turn(rank, rank) for device, rank in up.items()},
        {device: Turn(turns.downlink(rank), turns.downlink_ack(rank)) for device, rank in down.items()},
    )


def backhaul_of(
    experiment: Experiment, server: int, indices: Mapping[int, tuple[int, int]], round_: int
) -> Star:
    """Return the links of an edge server to others, which use the radio every `cluster_rounds` rounds.

    indices: for each of them, its index among the server's neighbours, and the server's among its own.
    """
    turns, is_due = ServerTurns.of(experiment), (round_ + 1) % experiment.aggregation.cluster_rounds == 0
    used = indices.items() if is_due else ()
    return Star(
        server,
        tuple(indices),
        {other: Turn(turns.downlink(there), turns.backhaul_ack(here)) for other, (here, there) in used},
        {other: Turn(turns.downlink(here), turns.backhaul_ack(there)) for other, (here, there) in used},
    )
