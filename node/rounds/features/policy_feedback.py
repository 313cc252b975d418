"""Charges the extra costs that a policy has chosen, and tells it the results of the local steps."""

from collections.abc import Mapping
from dataclasses import dataclass
from math import nan
from typing import Any

import torch

from node.host.checkpoint import State
from node.learning.model.flat_model import FlatModel
from node.radio.policy import DevicePolicy
from node.radio.radio import DeviceRadio
from node.records.outputs import LocalUpdate
from node.rounds.features.feature import RoundFeature
from protocol.policy.state import Private


@dataclass
class PolicyFeedback(RoundFeature):
    """Reports the training loss and the update norm to the policy that makes a device's decisions."""

    policy: DevicePolicy
    radio: DeviceRadio
    model: FlatModel
    _untrained: torch.Tensor | None = None

    def before_training(self, *, sits_out: bool) -> None:
        """Copy the parameters to compute the update norm later, unless the device skips training."""
        self._untrained = None if sits_out else self.model.parameters.detach().clone()

    def after_training(self, round_: int, learned: LocalUpdate) -> None:
        """Charge the extra time and energy that the policy chose, and report the loss and update norm."""
        if (
            choice := self.radio.choice
        ):  # not before the steps, since a script may repeat those after a resume
            self.radio.meter.charge_extra(choice.extra_s, choice.extra_j)
        untrained, trained = self._untrained, learned.trained
        self._untrained = None
        if untrained is not None and trained and trained.local_steps:
            norm = float(untrained.sub_(self.model.parameters.detach()).norm())
            self.policy.trained = Private(
                loss=nan if trained.loss is None else trained.loss, update_norm=norm
            )

    def state_dict(self) -> State:
        """Return the policy's state for a checkpoint."""
        return {"policy": self.policy.state_dict()}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Continue from a checkpoint."""
        if "policy" in state:
            self.policy.load_state_dict(state["policy"])
