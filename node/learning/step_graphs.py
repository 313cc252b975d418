"""Replays the forward and backward pass of local steps as CUDA graphs, with devices side by side on streams.

A step of a small model takes longer to launch than to compute, and fills only a part of a GPU. A graph
launches all its kernels at once, and the streams let the devices of a worker share the GPU. The optimiser
stays outside the graph, so learning rates, corrections and the optimiser's state may change freely.
"""
# See docs/decisions/processes.md#cuda-graphs

import gc
import warnings
from collections.abc import Callable, Hashable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass
from itertools import chain

import torch
from torch import nn

from node.learning.inputs import leaves, map_tensors
from node.learning.model.activations import saved_activations
from node.learning.task import Samples
from protocol.experiment.sections.resources import MAX_GRAPH_BYTES, STREAMS_PER_WORKER
from protocol.host.notes import warn

type Passes = Callable[[Samples], torch.Tensor]
"""Runs the forward and backward pass of a batch, which sets the gradients, and returns the loss."""

MAX_GRAPHS = 8
"""The most graphs of one device. Each shape of a batch needs one, and further shapes take ordinary steps."""


class _Lane:
    """A CUDA stream with the memory pool and random generator that its CUDA graphs share."""

    def __init__(self, gpu: torch.device) -> None:
        self.stream = torch.cuda.Stream(gpu)  # type: ignore[no-untyped-call]
        self.memory_pool = torch.cuda.graph_pool_handle()
        self.graphs: list[torch.cuda.CUDAGraph] = []
        """All graphs stay alive, since destroying one can free the cuBLAS workspace of the others."""
        self._default_generator = torch.cuda.default_generators[gpu.index]
        # Graphs that share a generator may also share the tensors with its seed and offset.
        self._generator = self._default_generator.clone_state()

    @contextmanager
    def selected(self) -> Iterator[None]:
        """Make this stream current in this context, ordered after the work on the previous stream.

        Random numbers continue the sequence of the GPU's default generator.
        """
        default = self._default_generator
        usual = default.graphsafe_get_state()
        self._generator.set_state(default.get_state())
        default.graphsafe_set_state(self._generator)
        self.stream.wait_stream(torch.cuda.current_stream())
        try:
            with torch.cuda.stream(self.stream):
                yield
        finally:
            default.graphsafe_set_state(usual)
            default.set_state(self._generator.get_state())


_lanes_of_devices: dict[torch.device, list[_Lane]] = {}
"""For each GPU, the lane of each device of this process. They last as long as the process."""


def _next_lane(gpu: torch.device) -> _Lane:
    """Assign one of a GPU's CUDA streams to the next simulated device, in round-robin order."""
    taken = _lanes_of_devices.setdefault(gpu, [])
    taken.append(_Lane(gpu) if len(taken) < STREAMS_PER_WORKER else taken[-STREAMS_PER_WORKER])
    return taken[-1]


@dataclass(frozen=True)
class _Graph:
    """A CUDA graph of the forward and backward pass for one batch shape, with its inputs and outputs."""

    cuda_graph: torch.cuda.CUDAGraph
    inputs: list[torch.Tensor]
    loss: torch.Tensor
    gradients: list[torch.Tensor | None]


class StepGraphs:
    """Runs the forward and backward passes of one simulated device as CUDA graphs.

    The first batch of each shape runs eagerly as a trial. The second is captured, and later ones replay it.

    Args:
        module: The device's model, on a GPU.
        is_requested: Whether the user has asked for graphs. If so, steps of any memory size use them.
        on_queued: Is called when all steps of a round are queued, and before anything waits for them.
    """

    def __init__(self, module: nn.Module, *, is_requested: bool, on_queued: Callable[[], None]) -> None:
        self._module = module
        self._parameters = list(module.parameters())
        self._is_requested = is_requested
        self._on_queued = on_queued
        self._lane = _next_lane(self._parameters[0].device)
        self._graphs: dict[Hashable, _Graph] = {}
        self._tried: set[Hashable] = set()
        self._gradients: dict[nn.Parameter, torch.Tensor] = {}
        """All graphs write these, so that they keep nothing else in the memory pool between two steps."""
        self._addresses: tuple[int, ...] = ()
        """Those of the model's tensors while steps are queued, and otherwise empty."""
        self._has_given_up = False

    @contextmanager
    def queueing(self) -> Iterator[None]:
        """Queue the local training steps in this context on the device's CUDA stream.

        On exit, the caller's stream waits for those steps, so their results are safe to use.
        """
        if self._has_given_up:
            yield
            return
        self._addresses = tuple(one.data_ptr() for one in chain(self._parameters, self._module.buffers()))
        try:
            with self._lane.selected():
                yield
        except BaseException:
            torch.cuda.current_stream().wait_stream(self._lane.stream)
            raise
        finally:
            self._addresses = ()
        end = self._lane.stream.record_event()  # the steps of later devices may follow, and are not awaited
        if self._has_given_up:
            torch.cuda.empty_cache()  # or the stream would keep the memory of its activations
        else:
            self._on_queued()
        torch.cuda.current_stream().wait_event(end)

    def run(self, passes: Passes, batch: Samples) -> torch.Tensor:
        """Compute the gradients and return the loss of `passes(batch)`, using a CUDA graph if possible."""
        inputs = leaves(tuple(batch))
        if self._has_given_up or not self._addresses or not all(type(one) is torch.Tensor for one in inputs):
            return passes(batch)
        key = (self._addresses, *((one.shape, one.stride(), one.dtype) for one in inputs))
        if (graph := self._graphs.get(key)) is None:
            if len(self._graphs) == MAX_GRAPHS:
                return passes(batch)
            if key not in self._tried:  # libraries choose their kernels and allocate workspaces meanwhile
                self._tried.add(key)
                return self._try(passes, batch)
            try:
                graph = self._graphs[key] = self._capture(passes, batch)
            except torch.OutOfMemoryError:  # unlike an ordinary step, a capture cannot free cached memory
                self._has_given_up = True
        if graph is None:
            return passes(batch)
        for fixed, one in zip(graph.inputs, inputs, strict=True):
            fixed.copy_(one)
        graph.cuda_graph.replay()
        for p, gradient in zip(self._parameters, graph.gradients, strict=True):
            p.grad = gradient
        return graph.loss.clone()

    def _try(self, passes: Passes, batch: Samples) -> torch.Tensor:
        """Run a step eagerly, and disable CUDA graphs if it cannot be captured or is too large to benefit."""
        measuring: AbstractContextManager[dict[int, int]] = nullcontext({})
        if not self._is_requested:  # a user's code may use torch.func, which refuses the hooks that measure
            measuring = saved_activations(self._module)
        with _waits_for_gpu() as waits, measuring as activations:
            loss = passes(batch)
        obstacle = ""
        if waits:
            obstacle = "waits for the GPU, for example to read a number"
        elif any(p.grad is not None and p.grad.layout != torch.strided for p in self._parameters):
            obstacle = "has sparse gradients"
        if obstacle and self._is_requested:
            warn(f"resources.cuda_graphs has no effect, since a local step {obstacle}")
        num_bytes = sum(activations.values()) + sum(p.nbytes for p in self._parameters if p.requires_grad)
        is_too_large = num_bytes > MAX_GRAPH_BYTES and not self._is_requested
        self._has_given_up = bool(obstacle) or is_too_large
        return loss

    def _capture(self, passes: Passes, batch: Samples) -> _Graph:
        """Capture the forward and backward pass as a CUDA graph, without executing it."""
        if not self._gradients:
            self._gradients = {p: torch.empty_like(p) for p in self._parameters if p.requires_grad}
        fixed = Samples(*map_tensors(torch.clone, tuple(batch)))
        cuda_graph = torch.cuda.CUDAGraph()
        with _capturing(cuda_graph, self._lane):
            loss = passes(fixed)
            found = {p: p.grad for p in self._parameters if p.grad is not None}
            torch._foreach_copy_([self._gradients[p] for p in found], list(found.values()))
        gradients = [self._gradients[p] if p in found else None for p in self._parameters]
        return _Graph(cuda_graph, leaves(tuple(fixed)), loss, gradients)


@contextmanager
def _capturing(graph: torch.cuda.CUDAGraph, lane: _Lane) -> Iterator[None]:
    """Capture a graph. Unlike `torch.cuda.graph`, this waits for no other stream, and empties no cache."""
    lane.graphs.append(graph)
    collects_garbage = gc.isenabled()
    gc.disable()  # the finalisers of CUDA's objects would invalidate the capture
    try:
        # Other threads, such as that of nccl, may use CUDA meanwhile.
        graph.capture_begin(lane.memory_pool, capture_error_mode="thread_local")
        try:
            yield
        finally:
            graph.capture_end()
    except RuntimeError as error:
        error.add_note("if its CUDA graph is the cause, set resources.cuda_graphs = never")
        raise
    finally:
        if collects_garbage:
            gc.enable()


@contextmanager
def _waits_for_gpu() -> Iterator[list[warnings.WarningMessage]]:
    """Yield a list that, on exit, holds a warning for each synchronising CUDA call in this context."""
    waits: list[warnings.WarningMessage] = []
    mode = torch.cuda.get_sync_debug_mode()
    with warnings.catch_warnings(record=True) as caught:
        warnings.filterwarnings("ignore", "Synchronization debug mode is a prototype")
        warnings.filterwarnings("always", "called a synchronizing CUDA operation")
        torch.cuda.set_sync_debug_mode("warn")
        try:
            yield waits
        finally:
            torch.cuda.set_sync_debug_mode(mode)
    for one in caught:
        if "synchronizing CUDA operation" in str(one.message):
            waits.append(one)
        else:
            warnings.showwarning(one.message, one.category, one.filename, one.lineno)
