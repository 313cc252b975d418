"""Training and evaluation mode of a module, and passes through it that leave no trace."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import torch
from torch import nn
from torch.nn.parameter import is_lazy


def tracks_statistics(layer: nn.Module) -> bool:
    """Say whether a layer updates running statistics, as BatchNorm does in training mode."""
    return layer.training and bool(getattr(layer, "track_running_stats", False))


def begin_training_(module: nn.Module, *, keeps_frozen_statistics: bool = True) -> None:
    """Switch to training mode, except for the parts that the user has fixed in evaluation mode."""
    parents = [layer for layer in module.modules() if layer.training or keeps_frozen_statistics]
    fixed = [part for layer in parents for part in layer.children() if _is_fixed(part, layer)]
    module.train()
    for part in fixed:
        part.eval()


def _is_fixed(part: nn.Module, parent: nn.Module) -> bool:
    if part.training:
        return False
    is_frozen = {p.requires_grad for p in part.parameters()} == {False}
    if parent.training:
        return is_frozen or hasattr(part, "track_running_stats")
    # Loaded models are wholly in evaluation mode. Their frozen blocks still need dropout, as with LoRA.
    return is_frozen and any(getattr(layer, "track_running_stats", False) for layer in part.modules())


@contextmanager
def evaluating(module: nn.Module) -> Iterator[nn.Module]:
    """Yield a module in evaluation mode; afterwards each layer has the mode that it had."""
    modes = [(layer, layer.training) for layer in module.modules()]
    module.eval()
    try:
        yield module
    finally:
        for layer, mode in modes:
            if layer.training != mode:
                layer.train(mode)


@contextmanager
def lone_sample(module: nn.Module) -> Iterator[None]:
    """Let BatchNorm use its running statistics where it gets one value a channel, which has no variance."""

    def choose_mode(layer: nn.Module, inputs: tuple[torch.Tensor, ...]) -> None:
        layer.training = not inputs or inputs[0].numel() > inputs[0].shape[1]

    with ExitStack() as stack:
        for layer in filter(tracks_statistics, module.modules()):
            stack.enter_context(layer.register_forward_pre_hook(choose_mode))
            stack.callback(layer.train)
        yield


@contextmanager
def on_trial(module: nn.Module) -> Iterator[set[str]]:
    """Undo what passes through a module do to its buffers; at the end, the set has those that changed."""
    sized = ((name, one) for name, one in module.named_buffers() if not is_lazy(one))
    before = {name: (one, one.clone()) for name, one in sized if one.layout == torch.strided}
    changed: set[str] = set()
    try:
        with lone_sample(module):
            yield changed
    finally:
        for name, (buffer, values) in before.items():
            now = module.get_buffer(name)
            # A buffer of another shape is a cache that has grown.
            if now is not None and now.shape == values.shape and not torch.equal(now, values):
                changed.add(name)
                layer, _, attribute = name.rpartition(".")
                buffer.detach().copy_(values)
                setattr(module.get_submodule(layer), attribute, buffer)
