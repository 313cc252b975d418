"""Decides whether a model gets its images channels-last, for which torch has faster kernels on a CPU."""

from copy import deepcopy

import torch
from torch import nn

from node.host.turns import once
from node.learning.global_state.module_variables import copy_variables, find_variables, write_variables
from node.learning.global_state.seeded import seeded
from node.learning.inputs import forward
from node.learning.model.flat_model import FlatModel
from node.learning.source import SampleSource
from protocol.experiment.experiment import Experiment

TOLERANCE = 1e-3
"""Relative difference between the outputs of the two layouts that rounding may explain."""


class _Decisions(dict[str, bool]):
    """The result of the trial for each architecture and shape of images in this process."""


def takes_channels_last(experiment: Experiment, model: FlatModel, samples: SampleSource) -> bool:
    """Say whether a built-in task should pass images channels-last to a model; leaves no trace."""
    if not (experiment.training.channels_last and model.x.is_cpu) or experiment.privacy.is_on:
        return False  # Opacus computes the gradients of single samples from the usual strides
    if experiment.model.kind == "cnn":  # it is faster with its own pooling
        return False
    if not any(isinstance(layer, nn.Conv2d) for layer in model.module.modules()):
        return False
    x = samples.batch(torch.arange(1)).x  # on each device, since reading may change a data set
    if not (isinstance(x, torch.Tensor) and x.ndim == 4 and x.is_floating_point()):
        return False
    decisions, architecture = once(_Decisions), f"{model.module!r} {x.shape}"
    if architecture not in decisions:
        variables = find_variables(())
        write_variables(copy_variables(variables))  # only one device of a worker gets here
        try:
            with seeded(experiment.seed):
                decisions[architecture] = _passes_trial(model.module, x)
        finally:
            write_variables(variables)
    return decisions[architecture]


def _passes_trial(module: nn.Module, x: torch.Tensor) -> bool:
    """Say whether a copy of a module evaluates channels-last images as usual ones, and can train on them."""
    # Random images let all devices decide alike.
    images = torch.randn(2, *x.shape[1:], dtype=x.dtype, generator=torch.Generator().manual_seed(0))
    try:
        frozen = {id(p): p for p in module.parameters() if not p.requires_grad}  # these need no copy
        trial = deepcopy(module, frozen)
        forward(trial, images.clone(memory_format=torch.channels_last)).sum().backward()  # type: ignore[no-untyped-call]
        with torch.no_grad():
            usual = forward(trial.eval(), images.clone())
            last = forward(trial, images.clone(memory_format=torch.channels_last))
    except Exception:  # noqa: BLE001  # any error keeps the usual layout, in which a real fault shows again
        return False
    return bool((usual - last).norm() <= TOLERANCE * usual.norm())
