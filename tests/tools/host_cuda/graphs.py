"""CUDA graphs on host CUDA: a capture records operators, and a replay runs them on the same memory.

As on a real GPU, a replay runs no Python of the model, and keeps the numbers and addresses of the capture.
There is only one stream, so races between streams stay hidden.
"""

import warnings

import torch
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves, tree_map_only


def _waits(operator, args, result) -> bool:
    """Return whether an operator makes the host wait for the GPU."""
    if operator is torch.ops.aten._to_copy.default:
        return result.device != args[0].device
    reads = {torch.Tag.data_dependent_output, torch.Tag.dynamic_output_shape}.intersection(operator.tags)
    if operator is torch.ops.aten.index.Tensor:
        reads = any(one is not None and one.dtype == torch.bool for one in args[1])
    return bool(reads) and args[0].is_cuda


def _aliases(values):
    """Return values whose tensors keep their memory, whatever is assigned to `data` later."""
    return tree_map_only(torch.Tensor, torch.Tensor.detach, values)


class RecordedGraph(TorchDispatchMode):
    """Replaces `torch.cuda.CUDAGraph`."""

    def __init__(self) -> None:
        super().__init__()
        self._calls = []
        self._before = []

    def capture_begin(self, pool=None, capture_error_mode="global") -> None:
        self._generator = torch.cuda.get_rng_state()
        self.__enter__()

    def capture_end(self) -> None:
        """End the capture, and undo its effects, since a real one runs no kernel."""
        self.__exit__(None, None, None)
        while self._before:
            tensor, values = self._before.pop()
            tensor.copy_(values)
        torch.cuda.set_rng_state(self._generator)

    def __torch_dispatch__(self, operator, types, args=(), kwargs=None):
        inputs = _aliases((args, kwargs or {}))
        # BatchNorm writes its running statistics, although its schema does not say so.
        if operator._schema.is_mutable or "batch_norm" in operator.name():
            tensors = (one for one in tree_leaves(inputs) if isinstance(one, torch.Tensor))
            self._before += [(one, one.clone()) for one in tensors if 0 not in one.stride()]
        result = operator(*args, **(kwargs or {}))
        if _waits(operator, args, result):
            raise RuntimeError("CUDA error: operation not permitted when stream is capturing")
        if not operator.is_view and torch.Tag.inplace_view not in operator.tags:
            self._calls.append((operator, inputs, _aliases(result)))
        return result

    @torch.no_grad()
    def replay(self) -> None:
        for operator, (args, kwargs), kept in self._calls:
            result = operator(*args, **kwargs)
            for fixed, new in zip(tree_leaves(kept), tree_leaves(result), strict=True):
                if isinstance(fixed, torch.Tensor) and fixed.data_ptr() != new.data_ptr():
                    fixed.copy_(new)


class WaitReports(TorchDispatchMode):
    """Replaces `torch.cuda.set_sync_debug_mode`, with the modes 0 and "warn"."""

    _mode = 0

    def get_mode(self):
        return self._mode

    def set_mode(self, mode) -> None:
        if mode and not self._mode:
            self.__enter__()
        elif self._mode and not mode:
            self.__exit__(None, None, None)
        self._mode = mode

    def __torch_dispatch__(self, operator, types, args=(), kwargs=None):
        result = operator(*args, **(kwargs or {}))
        if _waits(operator, args, result):
            warnings.warn("called a synchronizing CUDA operation", stacklevel=1)
        return result


class GraphSafeGenerator:
    """A GPU's default generator. A replay draws from it like any call, so its state is never exchanged."""

    def __init__(self, generator: torch.Generator) -> None:
        self._generator = generator

    def __getattr__(self, name: str):
        return getattr(self._generator, name)

    def clone_state(self) -> "GraphSafeGenerator":
        return self

    def graphsafe_get_state(self) -> "GraphSafeGenerator":
        return self

    def graphsafe_set_state(self, state: "GraphSafeGenerator") -> None:
        pass
