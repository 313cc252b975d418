"""The operators that need more than a fallback: rules of their own, a route to the host, or a kernel."""

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import torch
from torch import Tensor
from torch._ops import OpOverload

from tests.tools.host_cuda import RULES
from tests.tools.host_cuda.library import BUILD, native

BACKEND_SPECIFIC = ("copy_", "convolution", "convolution_backward", "native_group_norm", "native_layer_norm")
"""Their generic kernels take precedence over a fallback, and would look for code of a real GPU."""
STDERR = 2

_kernels = torch.library.Library("aten", "IMPL")
"""Its kernels stay registered for as long as it lives."""


def install() -> None:
    """Register the rules, routes and kernels."""
    rules = json.loads((BUILD / RULES).read_text())
    for name in rules["cpu_only"]:
        native.mark_cpu_only(name.encode())
    for name in rules["strict"]:
        native.mark_strict(name.encode())
    with _without_stderr():  # torch's C++ code warns of the kernels that are replaced
        for name in (*(f"aten::{name}" for name in BACKEND_SPECIFIC), *_with_cuda_kernel()):
            namespace, operator = name.split("::")
            native.route_to_host(namespace.encode(), operator.encode())
    # The CPU has no kernel for the gradient of this operator, so autograd must see its parts.
    _kernels.impl("_fused_rms_norm", torch.ops.aten._fused_rms_norm.default.decompose, "AutogradCUDA")
    _kernels.impl("native_dropout", _dropout, "CUDA")
    _kernels.impl("record_stream", lambda tensor, stream: None, "CUDA")
    for name in ("_softmax", "_log_softmax"):
        forward = getattr(torch.ops.aten, name).out
        backward = getattr(torch.ops.aten, f"{name}_backward_data").out
        _kernels.impl(name, partial(_softmax, forward), "CUDA")
        _kernels.impl(f"{name}_backward_data", partial(_softmax_backward, backward), "CUDA")


def _with_cuda_kernel() -> list[str]:
    """Return the operators whose own kernels need a real GPU, among them those of `torch.distributed`."""
    names = [name for name in torch._C._dispatch_get_all_op_names() if name.startswith(("aten::", "c10d::"))]
    return [name for name in names if torch._C._dispatch_has_kernel_for_dispatch_key(name, "CUDA")]


@contextmanager
def _without_stderr() -> Iterator[None]:
    saved = os.dup(STDERR)
    with Path(os.devnull).open("w") as null:
        os.dup2(null.fileno(), STDERR)
    try:
        yield
    finally:
        os.dup2(saved, STDERR)
        os.close(saved)


def _dropout(x: Tensor, probability: float, train: bool | None) -> tuple[Tensor, Tensor]:
    """Return the output and the mask of dropout, drawn from the generator of the GPU."""
    if train is False:
        return x.clone(), torch.ones_like(x, dtype=torch.bool)
    mask = torch.empty_like(x).bernoulli_(1 - probability)
    return x * (mask / (1 - probability)), mask.bool()


def _softmax(kernel: OpOverload, x: Tensor, dim: int, half_to_float: bool) -> Tensor:
    """Compute a softmax. Only CUDA's kernel can return float32 for float16, which autocast asks for."""
    x = (x.float() if half_to_float else x).contiguous()
    return kernel(x, dim, False, out=torch.empty_like(x))


def _softmax_backward(
    kernel: OpOverload, gradient: Tensor, y: Tensor, dim: int, dtype: torch.dtype
) -> Tensor:
    """Return the gradient of such a softmax in the type of its input."""
    output = {kernel._schema.arguments[-1].name: y.new_empty(y.shape)}
    return kernel(gradient, y, dim, y.dtype, **output).to(dtype)
