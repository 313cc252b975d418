"""An attacker in gossip with a custom method."""

from collections.abc import Mapping
from typing import Any

import torch

from node.aggregation.methods.custom import CustomMethod
from node.aggregation.methods.method import Answers, GossipStep, Message
from node.aggregation.robust.methods import Attacker
from protocol.experiment.experiment import Experiment


class CustomAttacker(CustomMethod):
    """Runs the method like an honest device, but replaces each of its messages by a malicious one."""

    def __init__(self, experiment: Experiment, device: int) -> None:
        super().__init__(experiment)
        self._attacker = Attacker(experiment, device)
        self.reads_each = self._attacker.reads_each
        self._honest: Message = None

    def state_dict(self) -> dict[str, Any]:
        """Return the states of method and attack."""
        return {"own": super().state_dict(), **self._attacker.state_dict()}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Continue from a checkpoint."""
        super().load_state_dict(state["own"])
        self._attacker.load_state_dict(state)

    def message(self, x: torch.Tensor, step: GossipStep) -> Message:
        """Return malicious messages for the receivers that the method has chosen."""
        honest = self._honest = super().message(x, step)
        if isinstance(honest, Mapping):
            return {device: self._attacker.message(one, step) for device, one in honest.items()}
        return None if honest is None else self._attacker.message(honest, step)

    def update_(self, x: torch.Tensor, answers: Answers, step: GossipStep) -> None:
        """Prepare the next attack, and update x as if the honest message had been sent."""
        if isinstance(self._honest, torch.Tensor):
            answers.own = self._honest
        self._attacker.listen(answers)
        super().update_(x, answers, step)
