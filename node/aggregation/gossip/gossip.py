"""Gossip: in each gossip step a device sends a message to its neighbours, receives theirs, and updates x.

The method (node/aggregation/methods/) makes the message and the update; the exchange carries the messages.
"""

from collections.abc import Mapping
from typing import Protocol, cast

import torch

from node.aggregation.aggregator import Aggregator, Outcome
from node.aggregation.correction import Corrector
from node.aggregation.exchange_loop import Exchange, ExchangeLoop
from node.aggregation.methods.method import Answers, GossipStep, Message, Method, placeholder
from node.aggregation.mixing import WeightedSum, mixing_step
from node.aggregation.piecewise import PiecewiseSum
from node.host.checkpoint import State, Stateful
from node.peers.inbox import Inbox
from node.peers.neighbours import Peers
from node.radio.buckets import Encoded
from node.radio.radio import DeviceRadio
from protocol.experiment.sections.aggregation import Aggregation
from protocol.wire.device_stats import DeviceStats


class GossipExchange(Exchange, Stateful, Protocol):
    """One exchange of parameters with all neighbours: digital, analog or asynchronous."""

    mean_stats: DeviceStats
    """Mean statistics of this round, over this device and the neighbours that it received."""

    @property
    def max_energy_j(self) -> float:
        """Maximum energy that all exchanges of a round can cost this device, idling excluded [J]."""

    def encode(self, x: torch.Tensor, round_: int, gossip_step: int, stats: DeviceStats) -> Encoded:
        """Encode the parameters x, shape (num_values,), for transmission."""

    def begin(self, sent: Encoded, round_: int, gossip_step: int) -> None:
        """Send to every neighbour, and await the neighbours' frames."""


class AddressedExchange(GossipExchange, Protocol):
    """A synchronous exchange without memories, in which each neighbour may get another message, or none."""

    def encode_each(
        self,
        messages: Mapping[int, torch.Tensor],
        own: torch.Tensor,
        round_: int,
        gossip_step: int,
        stats: DeviceStats,
    ) -> Encoded:
        """Encode a message for each of some neighbours; own replaces impossible values that are received."""


class Gossip(Aggregator):
    """Averages by gossip: `aggregation.gossip_steps` exchanges per round, each followed by mixing."""

    def __init__(
        self,
        peers: Peers[Inbox],
        radio: DeviceRadio,
        loop: ExchangeLoop,
        exchange: GossipExchange,
        arrived: WeightedSum,
        method: Method,
        x: torch.Tensor,
        aggregation: Aggregation,
    ) -> None:
        """arrived: accumulator in which the exchange adds up the messages. x: what `average` will get."""
        self._peers = peers
        self._radio = radio
        self._loop = loop
        self._exchange = exchange
        self._arrived = arrived
        self.method: Method = method
        self._x = x
        self._epoch = peers.epoch.number
        self._aggregation = aggregation

    @property
    def max_energy_j(self) -> float:
        """Maximum energy that all exchanges of a round can cost this device, idling excluded [J]."""
        return self._exchange.max_energy_j

    def state_dict(self) -> State:
        """Return the state of the exchange, and that of the method if it has one."""
        of_method = self.method.state_dict()
        return self._exchange.state_dict() | ({"method": of_method} if of_method else {})

    def load_state_dict(self, state: State) -> None:
        """Continue from a checkpoint."""
        self._exchange.load_state_dict(state)
        if "method" in state:
            self.method.load_state_dict(state["method"])

    def correct_while_mixing(self, corrector: Corrector) -> None:
        """Apply a correction of all of x during the mixing, where that saves a copy of x."""
        mixes_once = self._aggregation.gossip_steps == 1
        if isinstance(self._arrived, PiecewiseSum) and mixes_once and corrector.switch_to_pieces():
            self._arrived.corrector = corrector

    def begin_round(self, round_: int) -> None:
        """Find the neighbours of the round, and let the method see the parameters before the local steps."""
        if self._radio.links_change:
            row = self._radio.enter_round(round_)
            self._peers.begin_round(row.partners)
            self._arrived.expect({device: row.weights.get(device, 0.0) for device in row.partners})
        elif self._radio.policy and self._radio.policy.energy:
            self._radio.enter_round_alone(round_)
        elif self._radio.channel:
            self._radio.channel.begin_planned(round_)
        if self._epoch != self._peers.epoch.number:
            self._epoch = self._peers.epoch.number
            self.method.begin_anew()
        self.restart_round(round_)

    def restart_round(self, round_: int) -> None:
        """Let the method see the parameters before the local steps."""
        self.method.begin_round(self._x)

    def postpone_round(self, delay_air_s: float) -> None:
        """Move the slots of a changing graph."""
        self._radio.postpone_slots()

    def average(
        self,
        x: torch.Tensor,
        round_: int,
        stats: DeviceStats,
        *,
        contributes: bool = True,
        is_last: bool = False,
    ) -> Outcome:
        """Mix x, shape (num_values,), with the neighbours' parameters; skip packets that are not finite.

        contributes is ignored: only exact means leave out a device that did not train.
        """
        self._peers.leaves = is_last
        size = mixing_step(self._aggregation, round_)
        row = self._radio.links.row
        for number in range(self._aggregation.gossip_steps):
            step = GossipStep(self._peers.device, round_, number, size, row.weights, row.shares)
            message = self.method.message(x, step)
            self._radio.sources.gossip_step = number
            decoded, arrived = self.exchange(message, round_, number, stats)
            if decoded is None:
                decoded = message if isinstance(message, torch.Tensor) else placeholder(x, len(arrived.s))
            self.method.update_(x, Answers(decoded, arrived, round_), step)
            arrived.release()
            self._loop.watch.lap("mix")
            if self._radio.meter.is_out_of_time:
                # It cannot send any more, and its neighbours wait until it announces that it leaves.
                break
        if self._radio.links_change or (self._radio.policy and self._radio.policy.energy):
            self._radio.end_round()
        if self._radio.links_change:
            self._peers.end_round(self._radio.meter.air_s)
        return Outcome(self._exchange.mean_stats, deadlines_missed=self._loop.end_round())

    def exchange(
        self, message: Message, round_: int, gossip_step: int, stats: DeviceStats
    ) -> tuple[torch.Tensor | None, WeightedSum]:
        """Send a message to the neighbours, and receive theirs.

        Returns a common message as the neighbours decode it (None if that is the message itself), and the
        weighted sum of the neighbours' packets that arrived in time.
        """
        if isinstance(message, torch.Tensor):
            sent = self._exchange.encode(message, round_, gossip_step, stats)
        else:  # methods with such messages are refused with other exchanges
            exchange = cast("AddressedExchange", self._exchange)
            own = placeholder(self._x, len(self._arrived.s))
            sent = exchange.encode_each(message or {}, own, round_, gossip_step, stats)
        self._loop.watch.lap("encode")
        self._loop.pace()
        if gossip_step == 0:
            self._radio.reserve(self.max_energy_j)
        self._exchange.begin(sent, round_, gossip_step)
        self._loop.run(self._exchange, self._peers.inbox.mark_silent)
        return sent.xhat, self._arrived

    def end(self, num_rounds: int, *, leaves: bool) -> None:
        """Tell the neighbours if this device leaves before the end of the run, or if they may wait for it."""
        self._peers.leaves = leaves
        self._peers.end_waits(num_rounds, self._radio.meter.air_s, always=leaves)
