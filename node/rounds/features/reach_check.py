"""Finds out whether other devices ever change the model, so that a run can warn if they never do."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import torch

from node.aggregation.methods.method import Method
from node.host.checkpoint import State
from node.learning.model.flat_model import FlatModel
from node.radio.source_log import SourceLog
from node.records.outputs import LocalUpdate
from node.rounds.features.feature import RoundFeature


@dataclass
class ReachCheck(RoundFeature):
    """Detects whether communication ever changes this device's model, by comparing checksums."""

    sources: SourceLog
    model: FlatModel
    has_server: bool
    """Whether a device discards its own update, unless a server gets it."""
    is_isolated: bool
    method: Method | None = None
    _unmixed: int = 0
    """The checksum of the model that this round would leave without any other device."""
    _mixed: int = 0

    def before_round(self, round_: int) -> None:
        """If the run has a server, record a checksum of the model before local training."""
        if self.has_server:
            self._unmixed = self._checksum()

    def after_training(self, round_: int, learned: LocalUpdate) -> None:
        """If the run has no server, record a checksum of the model after local training."""
        if not self.has_server:
            self._unmixed = self._checksum()
            if learned.has_steps:
                self.sources.add_training()

    def after_mixing(self, round_: int) -> None:
        """Record a checksum of the model after it has been mixed with those of the neighbours."""
        self._mixed = self._checksum()

    def after_round(self, round_: int) -> None:
        """Record whether the exchange has changed the model."""
        if self.sources.has_effect:
            return
        # A method may act by its bias alone, and a correction may undo the mixing.
        has_bias = self.method is not None and self.method.bias is not None
        self.sources.observe(has_changed=has_bias or self._unmixed not in (self._mixed, self._checksum()))

    def state_dict(self) -> State:
        """Return, for a checkpoint, whether communication has changed the model so far."""
        return {"mixing_has_effect": self.sources.has_effect}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Continue from a checkpoint."""
        self.sources.has_effect = state.get("mixing_has_effect", False)

    def _checksum(self) -> int:
        """Return a checksum of the model, or 0 if the device is isolated or a change was already found."""
        if self.sources.has_effect or self.is_isolated:
            return 0
        return int(self.model.x.detach().view(torch.int32).sum(dtype=torch.int32))
