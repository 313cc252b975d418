"""Hooks around the steps of all optimisers, which may be added and removed while another thread steps.

torch iterates over its global hooks without a lock or a copy, so changing them raises an error in any thread
that is within a step. It therefore gets one permanent hook of each kind, which calls the present ones.
"""

import sys
from collections.abc import Callable
from threading import Lock
from typing import Any, NamedTuple

import torch
from torch.optim import Optimizer
from torch.optim.optimizer import register_optimizer_step_post_hook, register_optimizer_step_pre_hook

from node.script.optimisers import Arguments

StepHook = Callable[[Optimizer, tuple[Any, ...], dict[str, Any]], Arguments | None]
"""Takes an optimiser and the arguments of its step. Before the step, it may return other arguments."""


class StepHooks:
    """The hooks that run either before or after each step, in the order in which they were added."""

    def __init__(self, register: Callable[[Any], object]) -> None:
        self._lock = Lock()
        self.hooks: tuple[StepHook, ...] = ()
        register(self._call_all)

    def add(self, hook: StepHook) -> "HookHandle":
        """Call a hook in each step from now on."""
        with self._lock:
            self.hooks = (*self.hooks, hook)
        return HookHandle(self, hook)

    def remove(self, hook: StepHook) -> None:
        """Stop calling a hook, if it is still there."""
        with self._lock:
            self.hooks = tuple(one for one in self.hooks if one is not hook)

    def _call_all(self, optimiser: Optimizer, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Arguments:
        for hook in self.hooks:
            if (changed := hook(optimiser, args, kwargs)) is not None:
                args, kwargs = changed
        return args, kwargs


class HookHandle(NamedTuple):
    """A hook that has been added."""

    owner: StepHooks
    hook: StepHook

    def remove(self) -> None:
        """Stop calling the hook."""
        self.owner.remove(self.hook)


BEFORE_STEP = StepHooks(register_optimizer_step_pre_hook)
AFTER_STEP = StepHooks(register_optimizer_step_post_hook)


def uncompiled(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a function that `torch.compile` does not trace."""
    # Importing the compiler takes seconds, unless an optimiser has done so.
    if "torch._dynamo" in sys.modules:
        function = torch.compiler.disable(function)  # type: ignore[no-untyped-call]
    return function
