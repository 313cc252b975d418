"""Observes the floating-point operations of a process, without changing how torch computes them."""
# See docs/decisions/0080-a-script-runs-the-same-round.md

from collections.abc import Callable
from functools import partial
from threading import local
from typing import Any
from weakref import WeakSet, ref

import torch

from node.learning.model.flops import create_counter
from protocol.host.notes import note

_KEY = torch._C.DispatchKey.BackendSelect
"""Every call passes this key after autograd and autocast, and only factory functions have a kernel there."""
_thread = local()
_observers = WeakSet["FlopObserver"]()


class FlopObserver:
    """Kernels that pass each counted operator on to its backend. They last as long as this object."""

    def __init__(self) -> None:
        self.listener: Callable[[int], None] | None = None
        self._library = torch.library.Library("aten", "IMPL")  # type: ignore[no-untyped-call]
        disable: Callable[[Any], Any] = torch.compiler.disable
        for packet, formula in create_counter().flop_registry.items():
            if str(packet).startswith("aten."):
                for name in {"default", "out"} & {*packet.overloads()}:
                    operator = getattr(packet, name)
                    kernel = disable(partial(_observe, ref(self), operator, formula))
                    self._library.impl(operator, kernel, _KEY.name, with_keyset=True)  # type: ignore[no-untyped-call]

    @classmethod
    def shared(cls) -> "FlopObserver":
        """Return the observer of this process, since an operator takes only one such kernel."""
        _observers.add(observer := next(iter(_observers), None) or cls())
        return observer


def _observe(
    observer: ref[FlopObserver],
    operator: Any,  # noqa: ANN401
    formula: Callable[..., int],
    keys: torch.DispatchKeySet,
    *args: object,
    **kwargs: object,
) -> object:
    alive, is_nested = observer(), getattr(_thread, "is_in_kernel", False)
    _thread.is_in_kernel = True  # a convolution calls further counted operators
    try:
        result = operator.redispatch(keys.remove(_KEY), *args, **kwargs)
    finally:
        _thread.is_in_kernel = is_nested
    is_trial = keys.has(torch._C.DispatchKey.Meta) or torch._guards.TracingContext.try_get()
    if alive and (listener := alive.listener) and not (is_nested or is_trial):
        kwargs.pop("out", None)
        try:
            listener(_evaluate(formula, args, kwargs, result))
        except Exception:  # noqa: BLE001  # must not end the script's training
            note(f"device.cycles_per_sample: torch cannot count {operator} with these arguments")
    return result


def _evaluate(
    formula: Callable[..., int], args: tuple[Any, ...], kwargs: dict[str, Any], result: object
) -> int:
    # Formulas assume dense shapes, which overstate sparse tensors, and which nested ones lack.
    if any(a.is_nested or a.layout != torch.strided for a in args if isinstance(a, torch.Tensor)):
        return 0
    if isinstance(result, torch.Tensor) and (of_shapes := getattr(formula, "__wrapped__", None)):
        # torch's wrapper takes longer to find the shapes than a small product takes.
        return int(of_shapes(*[getattr(a, "shape", a) for a in args], **kwargs, out_shape=result.shape))
    return formula(*args, **kwargs, out_val=result)
