"""The server's step: it combines the updates of a round, and applies them to the global model.

    x += g_k  sum of w_i (y_i - x) / sum of w_i

Both sums run, for each packet, over the clients from which it has arrived. A robust or custom rule replaces
this weighted mean. An outer optimiser then treats the whole step as a negative gradient.
"""

from collections.abc import Sequence
from math import sqrt

import numpy as np
import torch

from node.aggregation.correction import create_corrector
from node.aggregation.heard import Age
from node.aggregation.methods.method import Answers, GossipStep, create_accumulator
from node.aggregation.mixing import mixing_step, weight_of_values
from node.aggregation.mixing_rule import create_rule
from node.aggregation.server.phases import Combiner, Round
from node.host.checkpoint import State
from node.radio.buckets import Inbound
from protocol.arrays import Float32s
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER, chosen
from protocol.link.bit_errors import Mask
from protocol.wire.codecs.codec import Layout


class GlobalModel(Combiner):
    """Collects the updates of each round; their order decides the rounding of the sum."""

    def __init__(
        self,
        experiment: Experiment,
        layout: Layout,
        x: torch.Tensor,
        *,
        weights: Sequence[float],
        num_parameters: int,
        num_statistics: int,
        server: int = SERVER,
    ) -> None:
        """Prepare the updates of a server's model.

        Args:
            experiment: The experiment.
            layout: The layout of an update.
            x: The global model.
            weights: The weights of all devices. Each has scaled its update by its own.
            num_parameters: The part of x that has gradients.
            num_statistics: The number of running statistics at the end of x.
            server: The device of the server.
        """
        self._experiment = experiment
        self._layout = layout
        self._weights = weights
        self._server = server
        self._x = x
        self._parameters = x[:num_parameters]
        self._no_update = x.new_zeros(()).expand_as(x)
        self._rule = create_rule(experiment.aggregation, num_statistics)
        self._arrived = create_accumulator(self._rule, layout, x, {})
        self._mass = np.zeros(layout.num_packets, dtype=np.float32)
        self._shares: dict[int, float] = {}
        self._outer = create_corrector(experiment, 0.0) if experiment.correction == "outer" else None

    def state_dict(self) -> State:
        """Return the state of the outer optimiser; empty without one."""
        return self._outer.state_dict() if self._outer else {}

    def load_state_dict(self, state: State) -> None:
        """Continue from a checkpoint."""
        if self._outer:
            self._outer.load_state_dict(state)

    def fallback(self, device: int) -> torch.Tensor:
        """Return zeros."""
        return self._no_update

    def begin(self, round_: Round) -> None:
        """Begin a round with the update of the server's device."""
        given = round_.chosen
        self._weights = round_.weights or self._weights
        self.expect(chosen(self._experiment, round_.number, self._server) if given is None else given)
        if round_.update is not None:
            self.add_update_(self._server, round_.update, np.ones(self._layout.num_packets, dtype=np.bool_))

    def expect(self, devices: Sequence[int]) -> None:
        """Begin a step with the updates of some devices."""
        total = sum(self._weights[device] for device in devices)
        self._shares = {device: self._weights[device] / total for device in devices}
        self._arrived.expect(self._shares)
        self._arrived.clear_()
        self._mass.fill(0)

    def add_update_(self, device: int, update: torch.Tensor, usable: Mask) -> None:
        """Add some packets of an update, shape (num_values,)."""
        self._arrived.of(device).add_(update, 1.0, usable)
        self._mass[usable] += self._weights[device]

    def add_stale_update_(self, device: int, update: torch.Tensor, usable: Mask, age: Age) -> None:
        """Add an update from the buffer of FedBuff, scaled down by its staleness."""
        self.add_update_(device, update / sqrt(1 + age.rounds), usable)

    def add_(self, inbound: Inbound) -> None:
        """Add the usable packets of a bucket of a client's update."""
        usable = inbound.usable
        self._arrived.of(inbound.device).add_received_(inbound, 1.0, usable)
        self._mass[inbound.bucket.packets][usable] += self._weights[inbound.device]

    def add_sum_(self, updates: torch.Tensor, mass: Float32s) -> None:
        """Add a sum of updates, shape (num_values,), with the sum of their weights for each packet."""
        assert not self._rule.reads_each  # such rules have no effect with an analog radio, and are refused
        self._arrived.add_(updates, 1.0, np.ones(self._layout.num_packets, dtype=np.bool_))
        self._mass += mass

    def step_(self, round_: int) -> None:
        """Apply the updates; without any, the model and the outer optimiser stay as they are."""
        if not self._mass.any():
            return
        size = mixing_step(self._experiment.aggregation, round_)
        arrived = self._arrived
        x = self._x
        if self._rule.reads_each:
            for device in self._shares:  # or a rule would take a device with many samples for an outlier
                arrived.of(device).s.div_(self._weights[device])
            new = x.clone() if self._outer else x
            step = GossipStep(self._server, round_, 0, size, self._shares)
            self._rule.update_(new, Answers(self._no_update, arrived), step)
        else:
            self._mass[self._mass == 0] = 1  # the sum of such a packet is 0
            mass = weight_of_values(self._mass, self._layout, x)
            new = torch.addcdiv(x, arrived.s, mass, value=size, out=arrived.s if self._outer else x)
        if self._outer:
            self._outer.correct_(new[: len(self._parameters)], self._parameters, self._parameters)
            x.copy_(new)
