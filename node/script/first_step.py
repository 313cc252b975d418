"""Notices the first step of an optimiser, before which a script may still load its weights."""

from collections.abc import Callable
from threading import get_ident

import torch
from torch import nn
from torch.optim import Optimizer

from node.script.checks.unshared import parameters_of
from node.script.local_shards import local_shard
from node.script.optimisers import is_empty_step
from node.script.step_hooks import BEFORE_STEP, uncompiled
from protocol.errors import HearsayError


class FirstStep:
    """Calls a function once, just before any optimiser first changes a module."""

    def __init__(
        self, module: nn.Module, action: Callable[[], object], leave: Callable[[HearsayError], None]
    ) -> None:
        """leave: ends the run if the action raises an error, since no call of the peer encloses it."""
        self._leave = leave
        self._module = module
        self._action = action
        self._thread = get_ident()
        self.has_come = False
        self._handle = BEFORE_STEP.add(uncompiled(self._before_step))

    def remove(self) -> None:
        """Stop watching."""
        self._handle.remove()

    def _before_step(self, optimiser: Optimizer, *_: object) -> None:
        if self.has_come or get_ident() != self._thread or is_empty_step(optimiser):
            return
        own = {id(local_shard(p)) for p in self._module.parameters()}
        if any(id(p) in own for p in parameters_of(optimiser)):
            self.has_come = True
            is_capturable = getattr(optimiser, "defaults", {}).get("capturable")
            if not (is_capturable and torch.cuda.is_available() and torch.cuda.is_current_stream_capturing()):
                try:
                    self._action()
                except HearsayError as error:
                    self._leave(error)
