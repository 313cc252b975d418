"""Gradient tracking with local steps (K-GT): each device corrects its gradients towards the mean of all.

The local steps lead from x to y, along gradients to which the bias c is added. With z = x - y and mixing W:

    x <- W y        c <- c + (W z - z) / scale        scale = eta tau / (1 - m), as in exact diffusion

The message is y followed by z, so frames are twice as long. With one local step, z / eta is the tracker of
plain gradient tracking (Pu and Nedic, "Distributed stochastic gradient tracking methods", Math. Programming
187, 2021).

Source: Liu et al., "Decentralized gradient tracking with local steps", arXiv:2301.01313.
"""

from typing import Any

import torch

from node.aggregation.correction import steps_scale
from node.aggregation.methods.method import Answers, GossipStep, Method, MethodInputs
from protocol.experiment.sized import sizes_of


class GradientTracking(Method):
    """Mixes parameters and their change in the local steps."""

    reads_each = False

    def __init__(self, inputs: MethodInputs) -> None:
        x, sizes = inputs.x, sizes_of(inputs.experiment)
        self._scale = steps_scale(
            inputs.experiment.training, sizes[inputs.device] if sizes else 1, device=inputs.device
        )
        num_exact = inputs.layout.num_exact  # running statistics that end the message; they are only mixed
        self._end = len(x) - num_exact
        self._message = torch.cat((x[: self._end], x))
        self._y, self._z, self._statistics = torch.split(self._message, [self._end, self._end, num_exact])
        self.bias: torch.Tensor = torch.zeros_like(x)

    def state_dict(self) -> dict[str, Any]:
        """Return the bias."""
        return {"bias": self.bias}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Continue from a checkpoint."""
        self.bias = state["bias"]

    def begin_anew(self) -> None:
        """Forget the bias, since those of all devices no longer sum to zero."""
        self.bias.zero_()

    def begin_round(self, x: torch.Tensor) -> None:
        """Keep x, from which the first message subtracts y."""
        self._z.copy_(x[: self._end])

    def message(self, x: torch.Tensor, step: GossipStep) -> torch.Tensor:
        """Return y and z; later steps of a round send z as it was mixed."""
        self._y.copy_(x[: self._end])
        self._statistics.copy_(x[self._end :])
        if step.number == 0:
            self._z.sub_(self._y)
        return self._message

    def update_(self, x: torch.Tensor, answers: Answers, step: GossipStep) -> None:
        """Mix both halves, and add the change of z to the bias."""
        before = self._z.clone()
        answers.mix_(self._message, step.size)
        x[: self._end].copy_(self._y)
        x[self._end :].copy_(self._statistics)
        self.bias[: self._end].sub_(before.sub_(self._z), alpha=1 / self._scale)
