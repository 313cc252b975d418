"""Inputs of the convergence bounds of a run."""

from dataclasses import dataclass

import numpy as np

from coordinator.network.network import Network
from coordinator.schedule.epochs import ComparedPlan, Epochs
from coordinator.schedule.routes.costs import Cost
from hearsay.planning.work import PlannedRun
from protocol.experiment.experiment import Experiment
from protocol.link.channel import frame_layout
from protocol.theory.constants import Training
from protocol.theory.gossip.contraction import consensus_rate
from protocol.wire.node_calls import Description


@dataclass(frozen=True, eq=False)
class Setting:
    """Inputs of the convergence bounds of a run."""

    experiment: Experiment
    network: Network
    epochs: Epochs
    plan: ComparedPlan
    run: PlannedRun
    described: Description
    """Model and data."""

    @property
    def num_exchanged(self) -> int:
        """Number of parameters in a frame."""
        return self.described.num_exchanged

    @property
    def payload_bits(self) -> int:
        """Bits of one frame on the air, without headers."""
        return (
            8 * frame_layout(self.experiment, self.num_exchanged, self.described.num_statistics).payload_bytes
        )

    @property
    def training(self) -> Training:
        """Training settings in the bounds of gossip, which are the same for all devices."""
        experiment = self.experiment
        training = experiment.training
        return Training(
            learning_rate=training.learning_rate / (1 - training.momentum),
            num_devices=experiment.devices,
            num_local_steps=max(1, round(float(np.mean(self.first_local_steps)))),
            num_rounds=experiment.rounds,
        )

    @property
    def first_local_steps(self) -> list[int]:
        """Local steps in the first round, of those devices that train."""
        return [one.local_steps_first for one in self.run.devices if one.local_steps_first] or [1]

    @property
    def one_gossip_step(self) -> Cost:
        """Cost of one gossip step."""
        edges = list(self.network.graph.edges)
        return self.plan.choice.cost_model.gossip(edges, gossip_steps=1, cast=self.epochs.cost_inputs.cast)

    @property
    def rate(self) -> float:
        """Consensus rate of gossip in one round."""
        return consensus_rate(
            self.epochs.contraction(), num_gossip_steps=self.experiment.aggregation.gossip_steps
        )
