"""FedAvg: the server and a client.

In round k, with the chosen devices S_k and their weights w_i:

    client i in S_k   trains from x to y_i, sends w_i (y_i - x), and keeps x
    server            x += g_k  sum of w_i (y_i - x) / sum of w_i;  sends x to S_(k+1)

Both sums run, for each packet, over the clients of which it has arrived. A client keeps its older values for
a packet of x that it misses. Clients send updates rather than models, so these values never reach the server.

Source: McMahan et al., "Communication-efficient learning of deep networks from decentralized data", AISTATS
2017.
"""

from abc import ABC, abstractmethod
from collections.abc import Sequence

import numpy as np
import torch

from node.aggregation.aggregator import Outcome
from node.aggregation.exchange_loop import ExchangeLoop
from node.aggregation.mixing import mixing_step
from node.aggregation.server.links import Program, ServerLinks
from node.aggregation.server.scaffold import Scaffold
from node.host.checkpoint import State
from node.host.processor import bring
from node.radio.link_layer import Inbound, accumulate_
from node.radio.packets import spread
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER, chosen, client_ranks
from protocol.link.server_turns import ServerTurns
from protocol.wire.device_stats import DeviceStats

MODEL, CONTROL = 0, 1
"""Parts of a round: updates and the model, then with SCAFFOLD the control variates."""


class Role(ABC):
    """What server and clients have in common; the server's device also trains when it is chosen."""

    max_energy_j = 0.0
    """Nothing is reserved: experiments with a server have no budgets."""

    def __init__(
        self,
        experiment: Experiment,
        links: ServerLinks,
        loop: ExchangeLoop,
        x: torch.Tensor,
        scaffold: Scaffold | None,
    ) -> None:
        self._experiment = experiment
        self._links = links
        self._peers = links.peers
        self._loop = loop
        self._x = x
        self._scaffold = scaffold
        self._turns = ServerTurns.of(experiment)
        self._before = torch.empty_like(x)
        """x before the local steps."""
        self._trains = False

    def state_dict(self) -> State:
        """Return nothing: the model and the correction hold all that lasts."""
        return {}

    def load_state_dict(self, state: State) -> None:  # noqa: B027
        """Do nothing."""

    def begin_round(self, round_: int) -> None:
        """Keep the model from which this device trains."""
        is_chosen = self._peers.device in chosen(self._experiment, round_)
        self._trains = is_chosen and not self._peers.can_catch_up(round_)
        if self._trains:
            self._before.copy_(self._x)

    def average(
        self, x: torch.Tensor, round_: int, stats: DeviceStats, *, contributes: bool, is_last: bool
    ) -> Outcome:
        """Replace x, shape (num_values,), by the newest global model that this device gets."""
        update = None
        if self._trains:
            update = x - self._before
            x.copy_(self._before)
            # A private step has noise, so this client has taken none: its budget is spent.
            contributes = contributes and not (self._experiment.privacy.is_on and not update.any())
            if self._scaffold is not None and contributes:
                self._scaffold.learn_(update)
        self._loop.pace()
        self._exchange(round_, update if contributes else None)
        return Outcome(deadlines_missed=self._loop.end_round())

    def end(self, num_rounds: int, *, leaves: bool) -> None:
        """Tell the other end, which may be behind, that this device sends nothing more."""
        self._peers.leaves = True
        self._peers.send_round_passed(num_rounds, self._links.radio.air_s)

    @abstractmethod
    def _exchange(self, round_: int, update: torch.Tensor | None) -> None:
        """Send and receive the frames of a round; update: None if this device has none."""


class Client(Role):
    """A device that reaches the server by radio."""

    def _exchange(self, round_: int, update: torch.Tensor | None) -> None:
        me, links = self._peers.device, self._links
        rank, next_rank = (client_ranks(self._experiment, k).get(me, 0) for k in (round_, round_ + 1))
        ack_turns = {SERVER: self._turns.downlink_ack(next_rank)}
        links.run(self._loop, round_, ack_turns, self._program(update, rank, self._turns.downlink(next_rank)))

    def _program(self, update: torch.Tensor | None, up_turn: int, down_turn: int) -> Program:
        links, scaffold = self._links, self._scaffold
        held = [self._x, *([scaffold.mean] if scaffold else [])]
        inbounds = [links.listen(part, SERVER, down_turn, vector) for part, vector in enumerate(held)]
        for part, inbound in enumerate(inbounds):
            if update is None:
                links.send_void(part, [SERVER], 0.0)  # the server does not wait for it in modelled time
            else:
                vector = scaffold.own if scaffold and part == CONTROL else update
                yield from links.send(part, vector, {SERVER: up_turn}, links.radio.air_s, answer=inbound)
        for vector, inbound in zip(held, inbounds, strict=True):
            yield from links.receive(inbound)
            links.overwrite_(vector, inbound)


class Server(Role):
    """The device with which the server lies; its x is the global model."""

    def __init__(
        self,
        experiment: Experiment,
        links: ServerLinks,
        loop: ExchangeLoop,
        x: torch.Tensor,
        scaffold: Scaffold | None,
        weights: Sequence[float],
    ) -> None:
        """weights: of all devices; each has scaled its update by its own."""
        super().__init__(experiment, links, loop, x, scaffold)
        self._weights = weights
        self._no_update = x.new_zeros(()).expand_as(x)

    def _exchange(self, round_: int, update: torch.Tensor | None) -> None:
        ranks = dict.fromkeys(self._peers.neighbours, 0) | client_ranks(self._experiment, round_)
        self._links.run(self._loop, round_, ranks, self._program(round_, update, ranks))

    def _program(self, round_: int, update: torch.Tensor | None, ranks: dict[int, int]) -> Program:
        links, scaffold = self._links, self._scaffold
        updates = [links.listen(MODEL, device, rank, self._no_update) for device, rank in ranks.items()]
        controls = [
            links.listen(CONTROL, device, rank, scaffold.copies[device])
            for device, rank in ranks.items()
            if scaffold
        ]
        yield from self._apply_updates(round_, update, updates)
        yield from self._send_down(MODEL, self._x, round_, updates)
        if scaffold:
            yield from self._average_controls(scaffold, controls)
            yield from self._send_down(CONTROL, scaffold.mean, round_, controls)

    def _apply_updates(self, round_: int, own: torch.Tensor | None, inbounds: list[Inbound]) -> Program:
        """Add the weighted mean of the updates to x; they are summed in the order of the devices."""
        layout, arrived = self._links.layouts[MODEL], self._links.sums[MODEL]
        mass = np.zeros(layout.num_packets, dtype=np.float32)
        arrived.clear_()
        if own is not None:
            arrived.add_(own, 1.0, np.ones(layout.num_packets, dtype=np.bool_))
            mass += self._weights[SERVER]
        for inbound in inbounds:
            yield from self._links.receive(inbound)
            accumulate_(arrived, inbound, 1.0, inbound.usable)
            mass[inbound.usable] += self._weights[inbound.device]
            inbound.pieces.clear()
        if mass.any():
            mass[mass == 0] = 1  # the sum of such a packet is 0
            step = mixing_step(self._experiment.aggregation, round_)
            self._x.addcdiv_(arrived.s, spread(bring(mass, self._x.device), layout), value=step)

    def _average_controls(self, scaffold: Scaffold, inbounds: list[Inbound]) -> Program:
        """Renew the copies of the control variates, and their weighted mean over the living devices."""
        scaffold.copies[SERVER] = scaffold.own
        for inbound in inbounds:
            yield from self._links.receive(inbound)
            self._links.overwrite_(scaffold.copies[inbound.device], inbound)
        living = [SERVER, *(d for d in self._peers.neighbours if not self._peers.inbox.is_dead(d))]
        total = sum(self._weights[device] for device in living)
        scaffold.mean.zero_()
        for device in living:
            scaffold.mean.add_(scaffold.copies[device], alpha=self._weights[device] / total)

    def _send_down(self, part: int, vector: torch.Tensor, round_: int, uplinks: list[Inbound]) -> Program:
        """Send a vector to the clients of the next round, as soon as the uplinks for it have ended."""
        links, ranks = self._links, client_ranks(self._experiment, round_ + 1)
        turns = {d: self._turns.downlink(r) for d, r in ranks.items() if not self._peers.inbox.is_dead(d)}
        if turns:
            yield from links.send(part, vector, turns, max(inbound.end_air_s for inbound in uplinks))
        # Before the last part, the end so far depends on which later frames have arrived on the host.
        is_last = part == len(links.layouts) - 1
        others = [device for device in self._peers.neighbours if device not in turns]
        links.send_void(part, others, links.end() if is_last else 0.0)
