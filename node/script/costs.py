"""The operations of a script's steps: for `device.cycles_per_sample = "auto"`, or to check the default."""

# See docs/decisions/0080-a-script-runs-the-same-round.md

# See docs/decisions/0080-a-script-runs-the-same-round.md
from collections import deque
from collections.abc import Callable, Mapping
from functools import partial
from threading import local
from typing import Any
from weakref import WeakSet, ref

import torch

from node.learning.model.flops import create_counter
from protocol.experiment.cycles import cycles_warnings, needs_flops
from protocol.experiment.experiment import Experiment
from protocol.host.notes import note, warn
from protocol.radio.simulated_costs import shows_simulated_costs

COMPARED_STEPS = 3
"""Successive steps of which at least one is assumed to follow no evaluation."""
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


class StepCosts:
    """Counts the operations between two calls of `peer.step`, without those of evaluations.

    An evaluation has no backward pass. So the forward operations of a step are its backward operations times
    the lowest ratio of the two in recent steps, which also holds if the size of batches varies.
    """

    def __init__(
        self, experiment: Experiment, module: torch.nn.Module, num_ranks: int = 1, *, is_site: bool = False
    ) -> None:
        """num_ranks: the processes that take each step together, and for which this one reports."""
        self._num_ranks = num_ranks
        self._experiment, self._is_auto = experiment, experiment.device.cycles_per_sample == "auto"
        # A container of several modules does not follow their `eval()`, and frozen parts may always be in it.
        trained = [m for m in module.modules() if any(p.requires_grad for p in m.parameters(recurse=False))]
        self._layer = trained[-1] if trained else module
        counts = needs_flops(experiment) and shows_simulated_costs(experiment, at_sites=is_site)
        self._observer = FlopObserver.shared() if counts else None
        self._forward = self._without_gradient = self._backward = 0
        self._steps: list[tuple[int, int, int]] = []
        """Those three counts for each step of this round."""
        self._earlier = deque[tuple[int, int, int]](maxlen=COMPARED_STEPS - 1)
        self._has_warned = False

    def listen(self) -> None:
        """Count the operations from now on."""
        if self._observer:
            self._observer.listener = self._add

    def pause(self) -> None:
        """Count no operations until the next `listen`."""
        if self._observer:
            self._observer.listener = None

    def step(self, num_samples: int) -> None:
        """End a step."""
        if not self._observer:
            return
        self._steps.append((self._forward, self._without_gradient, self._backward))
        self._forward = self._without_gradient = self._backward = 0
        recent = [*self._earlier, *self._steps[-COMPARED_STEPS:]][-COMPARED_STEPS:]
        if len(recent) < COMPARED_STEPS:
            return
        if not self._is_auto:
            self.stop()
            flops = self._flops()[-1]
            # Rounding lets the summary merge the warnings of devices with similar batches.
            for line in cycles_warnings(
                self._experiment, num_samples and float(f"{flops / num_samples:.2g}")
            ):
                warn(line)
        elif num_samples and not (self._has_warned or any(map(any, recent))):
            self._has_warned = True
            warn(
                "device.cycles_per_sample = auto: several steps have no matrix products or convolutions "
                "that torch can count, so computing costs nothing; set a number"
            )

    def end_round(self) -> float | None:
        """Pause counting, and return the cycles of the round's steps; None unless the setting is `auto`."""
        if not self._observer:
            return None
        self.pause()
        flops = sum(self._flops())
        self._earlier.extend(self._steps)
        self._steps.clear()
        return flops / self._experiment.device.flops_per_cycle if self._is_auto else None

    def stop(self) -> None:
        """Stop counting, which gives torch its full speed again."""
        if self._observer and self._observer.listener == self._add:
            self._observer.listener = None
        self._observer = None

    def state_dict(self) -> dict[str, Any]:
        """Return the counts on which the cost of this round depends."""
        counts = {"steps": [*map(list, self._steps)], "earlier": [*map(list, self._earlier)]}
        return counts if self._is_auto else {}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Continue from such a state."""
        self._steps = [*map(tuple, state.get("steps", ()))]
        self._earlier.extend(map(tuple, state.get("earlier", ())))

    def _add(self, flops: int) -> None:
        flops *= self._num_ranks
        if torch._C._current_graph_task_id() != -1:
            self._backward += flops
        # Compiled and checkpointed code runs in an autograd.Function, which turns off both kinds of gradient.
        elif torch.is_grad_enabled() or not (
            torch._C._is_fwd_grad_enabled() or torch.is_inference_mode_enabled()
        ):
            self._forward += flops
        elif self._layer.training:  # a teacher, a frozen backbone, or an evaluation without `eval()`
            self._without_gradient += flops

    def _flops(self) -> list[int]:
        """Return the operations of each step of this round."""
        known = [*self._earlier, *self._steps]
        if len(known) == 1:  # nothing tells yet whether the work without gradients recurs
            known = [(forward, 0 if backward else other, backward) for forward, other, backward in known]
        ratio = min(
            ((forward + other) / backward for forward, other, backward in known if backward), default=0
        )
        least = min((forward + other for forward, other, _ in known), default=0)
        return [round(backward * (1 + ratio)) if backward else least for _, _, backward in self._steps]
