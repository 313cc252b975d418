"""SCAFFOLD: control variates that keep clients from drifting towards the minima of their own data.

Device i adds c - c_i to each gradient. After K steps of size eta from x to y it sets

    c_i <- c_i - c + (x - y) / (K eta)

and c is the mean of all c_i. The source sends the change of c_i. Here c_i itself is sent, which takes as many
bits, and the server keeps a copy of each. So a lost packet or a device that begins anew makes c wrong only
until that device is heard again.

Source: Karimireddy et al., "SCAFFOLD: Stochastic controlled averaging for federated learning", ICML 2020,
algorithm 1 with option II.
"""

from collections.abc import Callable, Sequence
from typing import Any

import torch

from node.aggregation.correction import Correction
from node.aggregation.mixing import WeightedSum
from node.aggregation.server.phases import Combiner, Round, overwrite_
from node.radio.buckets import Inbound
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER
from protocol.wire.codecs.codec import Layout


class Scaffold(Correction):
    """The control variates of one device; all have the shape (num_parameters,)."""

    needs_start = False
    _works_in_u = True

    def __init__(self, parameters: torch.Tensor, scale: float, *, num_copies: int) -> None:
        """Start all control variates at zero.

        Args:
            parameters: The parameters of the model.
            scale: Local steps times learning rate, and times the device's weight, as its update is.
            num_copies: The number of clients whose control variate a server keeps; 0 on a client.
        """
        self._scale = scale
        self.share = 1.0
        """The share of the K steps that this round has had; a script may end a round early."""
        self.own = torch.zeros_like(parameters)
        self.mean = torch.zeros_like(parameters)
        self.copies = parameters.new_zeros(num_copies, len(parameters))
        self.bias = torch.zeros_like(parameters)

    def state_dict(self) -> dict[str, Any]:
        """Return all control variates."""
        return {"own": self.own, "mean": self.mean, "copies": list(self.copies)}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Continue from a checkpoint."""
        for vector, saved in zip(
            (self.own, self.mean, *self.copies), (state["own"], state["mean"], *state["copies"]), strict=True
        ):
            vector.copy_(saved)
        self.renew_bias()

    def renew_bias(self) -> None:
        """Let the bias follow the control variates."""
        self.bias = self.mean - self.own

    def learn_(self, update: torch.Tensor, share: float) -> None:
        """Renew c_i after a share of the K steps; update: y - x, shape (num_values,), statistics last."""
        self.own.sub_(self.mean).sub_(update[: len(self.own)], alpha=1 / (share * self._scale))

    def after(self, x: torch.Tensor, y: torch.Tensor, u: torch.Tensor, scale: float) -> torch.Tensor:
        """Return u; the bias follows the control variates that the exchange has left."""
        self.renew_bias()
        return u


class ControlMean(Combiner):
    """Renews the server's copies of the control variates, and their weighted mean over the living devices."""

    def __init__(
        self, scaffold: Scaffold, layout: Layout, weights: Sequence[float], is_dead: Callable[[int], bool]
    ) -> None:
        self._scaffold = scaffold
        self._weights = weights
        self._is_dead = is_dead
        self._scratch = WeightedSum(layout, scaffold.own)

    def fallback(self, device: int) -> torch.Tensor:
        """Return the copy of a client's control variate."""
        return self._scaffold.copies[device]

    def begin(self, round_: Round) -> None:
        """Copy the control variate of the server's device."""
        self._scaffold.copies[SERVER] = self._scaffold.own

    def add_(self, inbound: Inbound) -> None:
        """Renew the copy of a client's control variate."""
        overwrite_(self._scaffold.copies[inbound.device], inbound, self._scratch)

    def step_(self, round_: int) -> None:
        """Compute the mean."""
        living = [d for d in range(len(self._weights)) if d == SERVER or not self._is_dead(d)]
        total = sum(self._weights[device] for device in living)
        mean = self._scaffold.mean.zero_()
        for device in living if total else ():  # a server without data may be the only one
            mean.add_(self._scaffold.copies[device], alpha=self._weights[device] / total)


def create_scaffold(
    experiment: Experiment, device: int, parameters: torch.Tensor, *, num_samples: int, weight: float
) -> Scaffold | None:
    """Return the control variates of a device with so many samples and this weight; None without SCAFFOLD."""
    if experiment.correction != "scaffold":
        return None
    training = experiment.training
    scale = weight * training.learning_rate * training.steps_per_round(num_samples, device)
    return Scaffold(parameters, scale, num_copies=experiment.devices if device == SERVER else 0)
