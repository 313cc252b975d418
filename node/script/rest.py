"""Keeps the steps of a resting script from changing its optimisers and running statistics."""
# See docs/decisions/scripts.md#one-round-for-both-loops

from collections.abc import Sequence
from typing import Any

import torch
from torch import nn
from torch.optim import Optimizer

from node.script.local_shards import local_shard, whole_of
from node.script.optimisers import Arguments, is_empty_step, run_after_gradients
from node.script.step_hooks import AFTER_STEP, BEFORE_STEP, HookHandle, uncompiled


class Rest:
    """The rest of one process, whose loop may go on computing.

    Optimisers skip parameters without a gradient, so the gradients are hidden during their steps. Buffers
    change in the forward pass, so they are restored after each step.
    """

    def __init__(self, module: nn.Module, optimisers: Sequence[Optimizer], names: Sequence[str]) -> None:
        """Prepare the rests of a module.

        Args:
            module: The joined module, with this rank's shards in place of sharded parameters.
            optimisers: Those that `join` has got. Any other optimiser of the module rests too.
            names: The tensors of the module that training changes, shared or local.
        """
        self._module = module
        self._optimisers = optimisers
        self._names = set(names)
        self.is_on = False
        self._handles: list[HookHandle] = []
        self._buffers: dict[str, torch.Tensor] = {}
        self._versions: list[int] = []
        self._hidden: dict[Optimizer, list[dict[torch.Tensor, torch.Tensor]]] = {}
        """The gradients of each step in progress; an optimiser's step may call that of its base class."""

    def begin(self) -> None:
        """Rest from now on, with the buffers as they are."""
        self.is_on = True
        self._keep_buffers()
        if not self._handles:
            self._handles = [
                BEFORE_STEP.add(uncompiled(self._before_step)),
                AFTER_STEP.add(uncompiled(self._after_step)),
            ]

    def undo_step_(self) -> None:
        """Restore the buffers after a step, unless the script has loaded another model meanwhile."""
        if not self._buffers:
            return
        if self._optimisers and self._versions != self._parameter_versions():
            self._keep_buffers()
            return
        for name, kept in self._buffers.items():
            buffer = self._module.get_buffer(name)
            if buffer.shape == kept.shape:  # observers for quantisation get their shape from the first batch
                buffer.data.copy_(kept)

    def end(self) -> None:
        """Let steps take effect again."""
        self.remove()

    def remove(self) -> None:
        """Remove the hooks of this process."""
        self.is_on = False
        self._buffers = {}
        self._hidden = {}
        while self._handles:
            self._handles.pop().remove()

    def _keep_buffers(self) -> None:
        buffers = self._module.named_buffers()
        self._buffers = {name: one.detach().clone() for name, one in buffers if name in self._names}
        self._versions = self._parameter_versions()

    def _parameter_versions(self) -> list[int]:
        """Return torch's count of the writes to each parameter, which `load_state_dict` raises."""
        return [whole_of(parameter)._version for parameter in self._module.parameters()]

    def _before_step(
        self, optimiser: Optimizer, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Arguments | None:
        parameters = [p for group in optimiser.param_groups for p in group["params"]]
        if not self._is_affected(optimiser, parameters) or is_empty_step(optimiser):
            return None
        gradients: dict[torch.Tensor, torch.Tensor] = {}
        self._hidden.setdefault(optimiser, []).append(gradients)

        def hide_gradients() -> None:
            for parameter in parameters:
                if parameter.grad is not None:
                    gradients[parameter] = parameter.grad
                    parameter.grad = None

        return run_after_gradients(hide_gradients, args, kwargs)

    def _after_step(self, optimiser: Optimizer, *_: object) -> None:
        """Give the gradients back, since the script may still read them."""
        if steps := self._hidden.get(optimiser):
            for parameter, gradient in steps.pop().items():
                parameter.grad = gradient

    def _is_affected(self, optimiser: Optimizer, parameters: Sequence[torch.Tensor]) -> bool:
        if optimiser in self._optimisers:
            return True
        return not set(self._module.parameters()).isdisjoint(map(local_shard, parameters))
