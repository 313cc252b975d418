"""Passes through a model count as progress, in the loops of own tasks, too."""

import torch

from protocol.host.progress import report_progress

LARGE = 10**7
"""Parameters above which each layer counts; its work then dwarfs a hook."""


def advance_with(model: torch.nn.Module, *, only_layers: bool = False) -> None:
    """Let each pass through a model count as progress; only_layers: the caller counts whole passes."""
    embeddings = [layer for layer in model.modules() if isinstance(layer, torch.nn.Embedding)]
    for layer in () if only_layers else (model, *embeddings[:1]):  # sampling may call an inner module
        if not isinstance(layer, torch.jit.ScriptModule):  # which takes no hooks
            layer.register_forward_pre_hook(note_progress)
    if sum(p.numel() for p in model.parameters()) > LARGE:
        for layer in model.modules():  # a single pass, forward or backward, may outlast a timeout
            if isinstance(layer, torch.nn.Linear | torch.nn.Conv2d):
                layer.register_forward_pre_hook(note_progress)
        for p in model.parameters():
            if p.requires_grad:
                p.register_hook(note_progress)  # type: ignore[no-untyped-call]


def note_progress(*_: object) -> None:
    """Count a pass as progress, unless torch is compiling it; also serves as a hook."""
    if not torch.compiler.is_compiling():
        report_progress()
