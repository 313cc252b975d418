"""Sketches of the constant buffers outside a model's `state_dict`, which the first model does not replace."""

import re
from collections import defaultdict
from collections.abc import Collection, Sequence
from math import dist, hypot, isfinite
from typing import NamedTuple

import torch
from torch import nn

from node.host.pieces import in_pieces
from node.learning.model.names import plain_name
from node.script.checks.sketch import sketch_of

ROUNDING = 0.01
"""Relative difference that number formats may cause; bfloat16 rounds by up to 0.004."""
MASKED = -1e4
"""An additive mask has values up to this one, which depend on its number format."""
_CACHE = re.compile(r"cache|mask|(^|_)(kv|past)($|_)", re.IGNORECASE)


class BufferSketch(NamedTuple):
    """Describes the buffers of one name in all layers."""

    shapes: list[list[int]]
    sums: tuple[float, ...]
    """Their norm, followed by their sketch."""


def are_different(first: Sequence[float], second: Sequence[float]) -> bool:
    """Return whether the sums of two sketches differ by more than rounding."""
    return len(first) == len(second) and dist(first, second) > ROUNDING * max(hypot(*first), hypot(*second))


def buffer_sketches(module: nn.Module, frozen: Collection[str]) -> dict[str, BufferSketch]:
    """Return the sketches of such buffers among the frozen tensors; `*` replaces the numbers of layers."""
    groups = defaultdict[str, list[torch.Tensor]](list)
    for path, layer in module.named_modules():
        for name, buffer in layer.named_buffers(recurse=False):
            whole = f"{path}.{name}".lstrip(".")
            # Dynamic rotary embeddings of transformers follow the longest sequence, and keep their original.
            is_cache = _CACHE.search(name) or "cache" in path.lower() or hasattr(layer, f"original_{name}")
            is_plain = type(buffer) is torch.Tensor and buffer.layout == torch.strided
            if name in layer._non_persistent_buffers_set and whole in frozen and is_plain and not is_cache:
                pattern = ".".join("*" if part.isdigit() else part for part in plain_name(whole).split("."))
                groups[pattern].append(buffer)
    return {name: sketch for name, buffers in groups.items() if (sketch := _sketch(buffers))}


def _sketch(buffers: list[torch.Tensor]) -> BufferSketch | None:
    """Return None for masks, and for buffers without values."""
    if any(one.is_quantized or one.is_meta or not one.numel() for one in buffers):
        return None
    real = [torch.view_as_real(one.resolve_conj()) if one.is_complex() else one for one in buffers]
    norm = 0.0
    for tensor in real:
        for (piece,) in in_pieces(tensor.detach().reshape(-1)):
            values = piece.cpu().double()
            norm = hypot(norm, float(values.norm()))
            if not isfinite(norm) or (values.max() <= 0 and values.min() <= MASKED * (1 - ROUNDING)):
                return None
    sums = (norm, *sketch_of(one.cpu() for one in real))
    return BufferSketch([list(one.shape) for one in real], tuple(float(f"{one:.4g}") for one in sums))
