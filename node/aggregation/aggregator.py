"""The interface of all aggregation methods: gossip, analog sums, trees, rings and servers.

Between rounds a method keeps, and puts into checkpoints:

    any digital exchange  the memories and residuals of its `Codec`
    asynchronous gossip   newest model of each neighbour, frames that may not have arrived (`AsyncExchange`)
    analog differences    the copies at both ends of each link (`Copies`)
    trees, rings          the schedule of the epoch (`Scheduled`)
    servers               the outer optimiser (`GlobalModel`); control variates are a correction (`Scaffold`)
"""

from typing import NamedTuple, Protocol, Self

import torch

from node.aggregation.methods.method import Method
from node.host.checkpoint import Stateful
from protocol.wire.device_stats import DeviceStats
from protocol.wire.messages.from_device import Averaged


class Outcome(NamedTuple):
    """Result of one aggregation, apart from the parameters, which are updated in place."""

    mean_stats: DeviceStats = DeviceStats()
    """Mean of the statistics of this device and of the devices that it averaged with."""
    averaged: Averaged | None = None
    """Result of averaging along a tree or a ring; None in rounds with gossip only."""
    deadlines_missed: int = 0
    """With a paced clock: deadlines of this round that the host missed."""
    server_has_left: bool = False
    """For a client: whether this round is known to be the server's last one, or a later one."""
    is_discarded: bool = False
    """Whether a secure sum has failed, so that x is the model from before the local steps again."""


class Aggregator(Stateful, Protocol):
    """Averages one device's parameters with those of other devices, throughout the run."""

    method: Method | None = None
    """The method of gossip, or a custom one of a server; None with trees, rings and other servers."""
    sits_out: bool = False
    """Whether this device takes no local steps in the next round, even if it is chosen."""
    device_weights: list[float] | None = None
    """On a server with `data.clients`: the factor by which each device scales its update of this round."""
    start: torch.Tensor | None = None
    """The exchanged values before this round's local steps, while it keeps a copy of them."""
    takes_any_update: bool = False
    """Whether each update with local steps counts, even one that is not finite, which is then an error."""

    @property
    def max_energy_j(self) -> float:
        """Maximum energy that one call of `average` can cost this device, idling excluded [J]."""

    def is_idle(self, round_: int) -> bool:
        """Say whether no device waits for this one in a round, so that it may run the round late.

        The aggregator then watches for a stop itself.
        """
        return False

    def begin_round(self, round_: int) -> None:
        """Prepare a round. It may ask the coordinator for a schedule, and raises Leave as `average` does."""

    def restart_round(self, round_: int) -> None:
        """Let a round that has begun start from the present parameters, after an exact average."""

    def take_over(self, previous: Self) -> None:
        """Continue round 0 in place of an aggregator that had begun it with another model."""
        self.begin_round(0)

    def postpone_round(self, delay_air_s: float) -> None:
        """Move the slots and deadline of this round, since a collective call has advanced the clock."""
        return

    def open_round(self, round_: int) -> bool:
        """Once the budgets cover a round, exchange what precedes its local steps; False if nothing does."""
        return False

    def average(
        self, x: torch.Tensor, round_: int, stats: DeviceStats, *, contributes: bool, is_last: bool
    ) -> Outcome:
        """Move x, shape (num_values,), towards the mean over devices, in place.

        stats: statistics of this device for the others. contributes: whether x belongs in an exact mean;
        False if this device only relays or has diverged. is_last: whether this device leaves after this
        round.
        Raises Leave when the coordinator ends the run, or is absent for longer than the grace period.
        """

    def end(self, num_rounds: int, *, leaves: bool) -> None:
        """Tell neighbours that may wait for this device that it sends nothing from round num_rounds on.

        leaves: whether this device leaves before the run ends.
        """

    def break_off(self) -> None:
        """Send what neighbours need to complete their rounds, since this device was stopped."""
        return
