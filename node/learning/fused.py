"""The built-in optimisers, as calls of torch's fused kernels.

The classes of `torch.optim` can call the same kernels. But their wrappers take a fifth of a small model's
step, and they import torch's compiler, which takes a second.
"""

from collections.abc import Iterable, Mapping
from typing import Any

import torch
from torch.optim.adamw import adamw
from torch.optim.sgd import sgd

from protocol.experiment.sections.learning import Training

ADAMW_EPSILON = 1e-8
"""The default of `torch.optim.AdamW`."""


class FusedOptimiser:
    """SGD, or AdamW (Loshchilov and Hutter, ICLR 2019), with the steps and the state of torch's classes."""

    def __init__(self, parameters: Iterable[torch.Tensor], training: Training) -> None:
        self._parameters = list(parameters)
        self._training = training
        self.param_groups: list[dict[str, Any]] = [{"params": self._parameters, "lr": training.learning_rate}]
        self.state: dict[int, dict[str, torch.Tensor]] = {}
        """Momentum or moment estimates, by the index of their parameter."""

    def zero_grad(self) -> None:
        """Forget the gradients."""
        for p in self._parameters:
            p.grad = None

    def step(self) -> None:
        """Update the parameters that have a gradient."""
        training = self._training
        is_plain_sgd = training.optimiser == "sgd" and not (training.momentum or training.weight_decay)
        with torch.set_grad_enabled(False):
            if is_plain_sgd and self._parameters[0].is_cpu:  # there, the fused kernel takes twice as long
                for p in self._parameters:
                    if p.grad is not None:
                        p.add_(p.grad, alpha=-self.param_groups[0]["lr"])
            else:
                self._step_fused()

    def _step_fused(self) -> None:
        training = self._training
        gradients = {index: p.grad for index, p in enumerate(self._parameters) if p.grad is not None}
        trained = [self._parameters[index] for index in gradients]
        options: dict[str, Any] = {
            "lr": self.param_groups[0]["lr"],
            "weight_decay": training.weight_decay,
            "maximize": False,
            "fused": all(map(_can_fuse, (*trained, *gradients.values()))),
        }
        if training.optimiser == "sgd":
            momenta: list[Any] = [None] * len(trained)
            if training.momentum:
                momenta = self._kept("momentum_buffer", gradients)
            options |= {"momentum": training.momentum, "dampening": 0.0, "nesterov": False}
            sgd(trained, list(gradients.values()), momenta, **options)
        else:
            means, squares, steps = (
                self._kept(name, gradients) for name in ("exp_avg", "exp_avg_sq", "step")
            )
            beta1, beta2 = training.adamw_betas
            options |= {"beta1": beta1, "beta2": beta2, "eps": ADAMW_EPSILON, "amsgrad": False}
            adamw(trained, list(gradients.values()), means, squares, [], steps, **options)

    def _kept(self, name: str, indices: Iterable[int]) -> list[torch.Tensor]:
        """Return one entry of the state of some parameters; it begins at zero."""
        for index in indices:
            if name not in self.state.setdefault(index, {}):
                p = self._parameters[index]
                self.state[index][name] = (
                    torch.zeros((), device=p.device) if name == "step" else torch.zeros_like(p)
                )
        return [self.state[index][name] for index in indices]

    def state_dict(self) -> dict[str, Any]:
        """Return the state."""
        return {"state": self.state}

    def load_state_dict(self, saved: Mapping[str, Any]) -> None:
        """Continue from a checkpoint, which may be that of torch's class with its steps on the host."""
        self.state = {
            index: {name: tensor.to(self._parameters[index].device) for name, tensor in kept.items()}
            for index, kept in saved["state"].items()
        }


def _can_fuse(tensor: torch.Tensor) -> bool:
    """Say whether a fused kernel, which ignores strides, can take a tensor."""
    return tensor.dtype == torch.float32 and not tensor.is_sparse and tensor.is_contiguous()
