"""Counts the floating-point operations of matrix products, convolutions, attention and recurrent layers."""

import sys
from collections.abc import Callable
from functools import partial
from inspect import unwrap
from math import prod
from typing import Any

import torch
from torch.utils.flop_counter import FlopCounterMode, _FlopCounterMode

from protocol.experiment.cycles import FLOPS_PER_PARAMETER


def estimate_flops(module: torch.nn.Module) -> float:
    """Return the operations per sample of a training step that is not counted."""
    return float(FLOPS_PER_PARAMETER * sum(one.numel() for one in module.parameters() if one.requires_grad))


def count_flops(work: Callable[[], object]) -> int:
    """Return the operations of a call, by torch's counter."""
    counter = create_counter()
    # The counter itself would also track modules, which fails if a step calls `torch.autograd.grad`.
    mode: Any = _FlopCounterMode if "torch._dynamo" in sys.modules else _WithoutCompiler
    with mode(counter):
        work()
    return int(counter.get_total_flops())


class _WithoutCompiler(_FlopCounterMode):  # type: ignore[no-untyped-call]
    """torch's counter without its guard against compiled models, whose import takes a second."""

    __torch_dispatch__ = unwrap(_FlopCounterMode.__torch_dispatch__)

    @classmethod
    def _should_skip_dynamo(cls) -> bool:
        return False


def create_counter() -> FlopCounterMode:
    """Return torch's counter with the formulas that it lacks."""
    aten = torch.ops.aten
    formulas = {  # the counter leaves these kernels out, and ignores groups in the gradient of a convolution
        aten._scaled_dot_product_flash_attention_for_cpu: _attention,
        aten._scaled_dot_product_flash_attention_for_cpu_backward: _attention_backward,
        aten.mkldnn_rnn_layer: partial(_recurrent, 1),
        aten.mkldnn_rnn_layer_backward: partial(_recurrent, 2),
        aten._cudnn_rnn: partial(_recurrent_layers, 1),
        aten._cudnn_rnn_backward: partial(_recurrent_layers, 2),
        aten.convolution_backward: _convolution_backward,
    }
    return FlopCounterMode(display=False, custom_mapping=formulas)


def _attention(query: torch.Size, key: torch.Size, value: torch.Size, *_: object, **__: object) -> int:
    return 2 * prod(query[:-1]) * key[-2] * (query[-1] + value[-1])


def _attention_backward(_: torch.Size, *shapes: torch.Size, **__: object) -> int:
    return 2 * _attention(*shapes)


def _recurrent(passes: int, x: torch.Size, w_x: torch.Size, w_h: torch.Size, *_: object, **__: object) -> int:
    return passes * 2 * prod(x[:-1]) * (prod(w_x) + prod(w_h))


def _recurrent_layers(passes: int, x: torch.Size, weights: list[torch.Size], *_: object, **__: object) -> int:
    return passes * 2 * prod(x[:-1]) * sum(prod(w) for w in weights if len(w) == 2)


def _convolution_backward(y: torch.Size, x: torch.Size, w: torch.Size, *rest: Any, **_: object) -> int:  # noqa: ANN401
    """Count the forward pass once for the gradient of the input, and once for that of the weights."""
    *_rest, is_transposed, _padding, _groups, wanted = rest
    return 2 * prod(x if is_transposed else y) * prod(w[1:]) * int(sum(wanted[:2]))
