"""The round of a device in a run with a server: its update, then its phases."""
# See docs/decisions/aggregation.md#the-server

from collections.abc import Sequence
from itertools import chain

import torch

from node.aggregation.aggregator import Aggregator, Outcome
from node.aggregation.exchange_loop import ExchangeLoop
from node.aggregation.programs import Program
from node.aggregation.server.custom import CustomMessage
from node.aggregation.server.links import ServerLinks
from node.aggregation.server.phases import Round, RoundPhase
from node.aggregation.server.scaffold import Scaffold
from node.host.checkpoint import State
from node.host.pieces import in_pieces
from node.peers.frame_filter import PartFormat
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER, is_sampled
from protocol.experiment.sized import has_variable_messages
from protocol.wire.device_stats import DeviceStats
from protocol.wire.frame import Kind


class Role(Aggregator):
    """A server or a client, depending on its phases; a server's device also trains when it is chosen."""

    def __init__(
        self,
        experiment: Experiment,
        links: ServerLinks,
        loop: ExchangeLoop,
        x: torch.Tensor,
        scaffold: Scaffold | None,
        phases: Sequence[RoundPhase],
    ) -> None:
        self._experiment = experiment
        self._links = links
        self._peers = links.peers
        self._loop = loop
        self._x = x
        self._scaffold = scaffold
        self._phases = phases
        self.method = next((phase.method for phase in phases if isinstance(phase, CustomMessage)), None)
        self._before = torch.empty_like(x)
        """x before the local steps; during the exchange, their update."""
        self._trains = False
        self._peers.inbox.expect(self._part_formats())

    @property
    def max_energy_j(self) -> float:
        """Energy that the budget reserves for all phases of a round [J]."""
        return sum(phase.max_energy_j for phase in self._phases)

    def state_dict(self) -> State:
        """Return the states of all phases."""
        return {name: value for phase in self._phases for name, value in phase.state_dict().items()}

    def load_state_dict(self, state: State) -> None:
        """Continue from a checkpoint."""
        for phase in self._phases:
            phase.load_state_dict(state)

    def begin_round(self, round_: int) -> None:
        """Keep the model from which this device trains."""
        if channel := self._links.radio.channel:
            channel.begin_planned(round_)
        self._begin_training(round_, is_chosen=is_sampled(self._experiment, self._peers.device, round_))

    def restart_round(self, round_: int) -> None:
        """Train from the present model instead."""
        self._begin_training(round_, is_chosen=self._trains)

    def _begin_training(self, round_: int, *, is_chosen: bool) -> None:
        self._trains = is_chosen and not self.sits_out and not self._peers.can_catch_up(round_)
        self.start = self._before.copy_(self._x) if self._trains or self._experiment.has_script else None
        if self.method is not None and (self._trains or self._peers.device == SERVER):
            self.method.begin_round(self._x)

    def average(
        self, x: torch.Tensor, round_: int, stats: DeviceStats, *, contributes: bool, is_last: bool
    ) -> Outcome:
        """Replace x, shape (num_values,), by the newest global model that this device gets."""
        update = None
        if self._trains:
            update = self._before
            self.start = None
            for trained, before in in_pieces(x, update):
                change = trained - before
                trained.copy_(before)
                before.copy_(change)
            # A private step has noise, so this client has taken none: its budget is spent.
            contributes = contributes and not (self._experiment.privacy.is_on and not update.any())
            if self._scaffold is not None and contributes:
                self._learn_control(self._scaffold, update)
            if contributes and ((choice := self._links.radio.choice) is None or choice.sends):
                self._links.radio.sources.add_training()
        self._peers.leaves = is_last
        sent = update if contributes else None
        self._exchange(Round(round_, sent, self._links.radio.meter.air_s, weights=self.device_weights))
        has_left = self._links.has_server_left(self._last_part)
        return Outcome(deadlines_missed=self._loop.end_round(), server_has_left=has_left)

    def end(self, num_rounds: int, *, leaves: bool) -> None:
        """Tell the other end, which may be behind, that this device sends nothing more."""
        self._peers.leaves = True
        self._peers.send_round_passed(num_rounds, self._links.radio.meter.air_s)

    @property
    def _last_part(self) -> int:
        """The part with which the server ends a round."""
        return self._phases[-1].part

    def _learn_control(self, scaffold: Scaffold, update: torch.Tensor) -> None:
        if scaffold.share:
            scaffold.learn_(update, scaffold.share)

    def _exchange(self, round_: Round) -> None:
        self._loop.pace()
        self._links.radio.reserve(self.max_energy_j)
        ack_turns = {
            d: turn.ack for phase in self._phases for d, turn in phase.senders(round_.number).items()
        }
        self._links.run(self._loop, round_.number, ack_turns, self._program(round_))

    def _program(self, round_: Round) -> Program:
        yield from chain(*[phase.begin(round_) for phase in self._phases])

    def _part_formats(self) -> dict[int, PartFormat]:
        """Return the formats of all frames that this device receives, by their part of the round."""
        link = self._links.link
        formats: dict[int, PartFormat] = {}
        for phase in self._phases:
            if phase.sends:
                formats |= link.credit_formats(phase.buckets)
                continue
            sizes: dict[Kind, int] = {}
            for other in self._phases:
                if other.part == phase.part:  # the opposite direction adds its ACKs
                    sizes.update(other.expected_bytes)
            modulations = link.radio.links.grid.access.modulations
            of_uplink = Kind.ACK if phase.is_downlink else Kind.PARAMETERS
            variable_kinds = (of_uplink,) if has_variable_messages(self._experiment) else ()
            formats[phase.part] = PartFormat(
                sizes, phase.layout, modulations, link.bucket_bytes(phase.buckets), variable_kinds
            )
        return formats
