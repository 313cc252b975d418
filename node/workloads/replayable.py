"""Decides whether local steps may be replayed as CUDA graphs.

A replay skips the Python code of model and task, and no trial can show that this is safe. So with "auto", all
of that code must be torch's or Hearsay's own.
"""

from collections.abc import Iterator

from torch import nn

from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.experiment import Experiment

REPLAYABLE_TASKS = ("classification", "multilabel", "regression", "quadratic")
REPLAYABLE_MODULES = (
    "torch.nn.modules.",
    "torch.nn.functional",
    "torch.nn.parameter",
    "torch._C._nn",
    "node.learning.model.",
    "node.workloads.models.",
)
"""The beginnings of the names of Python modules whose code has no effect but its calls of kernels."""


def may_replay_steps(experiment: Experiment, module: nn.Module) -> bool:
    """Return whether the training steps of this model may be captured and replayed as CUDA graphs."""
    if experiment.privacy.is_on:
        return False
    if any(isinstance(layer, nn.RNNBase) and layer.dropout for layer in module.modules()):
        return False  # cuDNN keeps one state for their dropout, outside the generators and the graphs
    if experiment.resources.cuda_graphs != "auto":
        return experiment.resources.cuda_graphs == "always"
    if experiment.task.kind not in REPLAYABLE_TASKS or is_custom(experiment.training.optimiser):
        return False  # an optimiser may keep a gradient, which the next replay overwrites
    if any(layer._compiled_call_impl for layer in module.modules()):
        return False
    origins = (getattr(code, "__module__", None) or "" for code in _code_in(module))
    return all(origin.startswith(REPLAYABLE_MODULES) for origin in origins)


def _code_in(module: nn.Module) -> Iterator[object]:
    """Yield the classes, functions and hooks that a pass through a module may call."""
    for name, value in vars(nn.modules.module).items():
        if name.startswith("_global_") and name.endswith("_hooks"):
            yield from value.values()
    for layer in module.modules():
        yield type(layer)
        for name, value in vars(layer).items():
            if name.endswith("_hooks") and isinstance(value, dict):
                yield from value.values()
            elif callable(value):
                yield value
    for p in module.parameters():
        yield type(p)
        for hooks in (p._backward_hooks, p._post_accumulate_grad_hooks):
            yield from (hooks or {}).values()
