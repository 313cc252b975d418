"""A custom method with a server: clients send its message, and the server lets it update the global model.

A client sends w_i m_i in place of its weighted update, so that a sum over the air has the right weights. The
method sees the messages m_i, and the shares w_i / (sum of w_j over the chosen devices) as their weights.
"""

from collections.abc import Callable, Mapping, Sequence

import numpy as np
import torch

from node.aggregation.heard import Age, NeighbourMessages
from node.aggregation.methods.custom import CustomMethod
from node.aggregation.methods.method import Answers, GossipStep, create_accumulator, placeholder
from node.aggregation.mixing import mixing_step
from node.aggregation.programs import Program
from node.aggregation.server.global_model import GlobalModel
from node.aggregation.server.phases import Round, RoundPhase, Route
from node.host.checkpoint import State
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER
from protocol.experiment.sized import has_variable_messages
from protocol.link.bit_errors import Mask
from protocol.wire.codecs.codec import Layout
from protocol.wire.frame import Kind


class CustomMessage(RoundPhase):
    """Replaces the update of a round by the method's message; it precedes the uplink, and uses no link."""

    sends = True

    def __init__(
        self,
        route: Route,
        experiment: Experiment,
        x: torch.Tensor,
        weight: float,
        update: Callable[[Round], torch.Tensor | None],
    ) -> None:
        """x: the global model as this device has it. weight: by which the trainer scales its update.

        update: returns the update of a round, which an attacker has replaced.
        """
        super().__init__(route)
        self.method = CustomMethod(experiment)
        self._experiment, self._x, self._weight, self._update = experiment, x, weight, update

    @property
    def max_energy_j(self) -> float:
        """Nothing."""
        return 0.0

    @property
    def expected_bytes(self) -> Mapping[Kind, int]:
        """No frames."""
        return {}

    def state_dict(self) -> State:
        """Return the state of the method."""
        return {"method": self.method.state_dict()}

    def load_state_dict(self, state: State) -> None:
        """Continue from a checkpoint."""
        self.method.load_state_dict(state["method"])

    def begin(self, round_: Round) -> Program:
        """Call the method with the trained parameters, unless this device has no update."""
        if (update := self._update(round_)) is not None:
            size = mixing_step(self._experiment.aggregation, round_.number)
            step = GossipStep(self._peers.device, round_.number, 0, size, {})
            message = self.method.message(self._x + update / self._weight, step)
            assert not isinstance(message, Mapping)  # refused with a server
            round_.update = None if message is None else self._weight * message
        return iter(())


class CustomModel(GlobalModel):
    """Collects the messages of each round for the method."""

    def __init__(
        self,
        experiment: Experiment,
        layout: Layout,
        x: torch.Tensor,
        weights: Sequence[float],
        method: CustomMethod,
    ) -> None:
        """layout: of a message. x: the global model. weights: of all devices."""
        super().__init__(experiment, layout, x, weights=weights, num_parameters=len(x), num_statistics=0)
        self._rule = method
        self._arrived = create_accumulator(method, layout, x, {}, variable=has_variable_messages(experiment))
        self._own = placeholder(x, layout.num_values)

    def fallback(self, device: int) -> torch.Tensor:
        """Return what the method also gets for lost values, with the weight of a client."""
        weight = self._weights[device]
        return self._own if weight == 1 else weight * self._own

    def add_stale_update_(self, device: int, update: torch.Tensor, usable: Mask, age: Age) -> None:
        """Add a message from the buffer of FedBuff as it is; the method weighs it by its age."""
        self.add_update_(device, update, usable)
        if isinstance(self._arrived, NeighbourMessages):
            self._arrived.record_age(device, age)

    def step_(self, round_: int) -> None:
        """Let the method update the model, also if no message has arrived."""
        arrived = self._arrived
        if isinstance(arrived, NeighbourMessages):
            for device in self._shares:
                arrived.of(device).s.div_(self._weights[device])
        elif self._shares:
            total = sum(self._weights[device] for device in self._shares)
            arrived.s.div_(total)
            np.divide(self._mass, total, out=arrived.m)
        step = GossipStep(SERVER, round_, 0, mixing_step(self._experiment.aggregation, round_), self._shares)
        self._rule.update_(self._x, Answers(self._own, arrived, round_), step)
