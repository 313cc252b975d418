"""The ranks of `benchmarks.large_models`: `python -P large_ranks.py MILLIONS CASE...` prints their figures.

It must also run with the packages of other checkouts, so it uses only the public API and the mock GPU.
"""

import json
import multiprocessing
import os
import resource
import socket
import sys
import weakref
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from importlib import import_module
from multiprocessing.connection import wait
from multiprocessing.synchronize import Barrier
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from time import perf_counter, process_time
from typing import Any, NamedTuple

import torch
import torch.distributed as dist
from torch.overrides import TorchFunctionMode

from hearsay import Experiment, join

NUM_LAYERS, SMALL_WIDTH = 16, 64
NUM_ROUNDS, WARM_UP_ROUNDS = 7, 2
WALL_S = 600
NUM_GPUS = torch.cuda.device_count()
USES_MOCK = NUM_GPUS < 2


class Case(NamedTuple):
    """An experiment; transport: empty for a baseline without Hearsay."""

    method: str
    transport: str = "zmq"
    devices: int = 2
    graph: str = "complete"
    dtype: torch.dtype = torch.float32
    num_layers: int = NUM_LAYERS
    has_gradients: bool = True
    has_exact_average: bool = False


GPU_RING = (4, "ring") if USES_MOCK or NUM_GPUS >= 4 else (2, "complete")
CASES = {
    "dpsgd": Case("dpsgd"),
    "complete": Case("dpsgd", devices=4),
    "bfloat16": Case("dpsgd", dtype=torch.bfloat16),
    "no_gradients": Case("dpsgd", num_layers=256, has_gradients=False),
    "nccl": Case("dpsgd", "nccl", *GPU_RING),
    "two_bits": Case("two_bits"),
    "gloo": Case("dpsgd", "gloo"),
    "diloco": Case("diloco", "gloo"),
    "diloco_nccl": Case("diloco", "nccl", *GPU_RING),
    "exact_nccl": Case("dpsgd", "nccl", has_gradients=False, has_exact_average=True),
    "plain_gossip": Case("dpsgd", ""),
    "plain_diloco": Case("diloco", ""),
}


class GpuMeter(TorchFunctionMode):
    """Counts the bytes of a thread's tensors on the GPU, and of its copies between host and GPU."""

    def __init__(self) -> None:
        self.copied_bytes: Counter[str] = Counter()
        self.peak_bytes = 0
        self._storages: weakref.WeakSet[torch.UntypedStorage] = weakref.WeakSet()

    def __torch_function__(
        self,
        function: Callable[..., Any],
        types: object,
        args: tuple[Any, ...] = (),
        kwargs: dict[str, Any] | None = None,
    ) -> object:
        """Call a function of torch, and count its result."""
        result, name = function(*args, **kwargs or {}), getattr(function, "__name__", "")
        if name == "numpy" and args[0].is_cuda:
            self.copied_bytes["to_host"] += result.nbytes
        if not isinstance(result, torch.Tensor):
            return result
        if name in ("to", "cpu", "cuda", "copy_", "tensor", "as_tensor"):
            source = args[1 if name == "copy_" else 0]
            if getattr(source, "is_cuda", False) != result.is_cuda:
                self.copied_bytes["to_gpu" if result.is_cuda else "to_host"] += result.nbytes
        if result.is_cuda:
            self._storages.add(result.untyped_storage())
            total = end = 0
            for start, size in sorted((one.data_ptr(), one.nbytes()) for one in self._storages):
                total += max(0, start + size - max(start, end))  # storages of a flattened model overlap
                end = max(end, start + size)
            self.peak_bytes = max(self.peak_bytes, total)
        return result


@contextmanager
def plain_exchange(method: str, model: torch.nn.Module) -> Iterator[Callable[[], object]]:
    """Yield the exchange of two ranks in plain torch.distributed, on a flat vector."""
    dist.init_process_group("gloo")
    x = torch.nn.utils.parameters_to_vector(model.parameters()).detach()
    torch.nn.utils.vector_to_parameters(x, model.parameters())
    other, velocity, peer = x.clone(), torch.zeros_like(x), 1 - dist.get_rank()

    def gossip() -> None:
        for work in filter(None, (dist.irecv(other, peer), dist.isend(x, peer))):
            work.wait()
        x.lerp_(other, 0.5)

    def diloco() -> None:
        dist.all_reduce(x)
        velocity.mul_(0.9).add_(x.div_(2).sub_(other))
        x.copy_(other.add_(x.add_(velocity, alpha=0.9), alpha=0.7))

    yield diloco if method == "diloco" else gossip
    dist.destroy_process_group()


@contextmanager
def exchange_of(
    case: Case, model: torch.nn.Module, optimiser: torch.optim.SGD, file: Path
) -> Iterator[Callable[[], object]]:
    """Write the experiment of a case, join it, and yield `Peer.step`."""
    file.write_text(
        f'method = "{case.method}"\nradio.kind = "ideal"\ngraph.kind = "{case.graph}"\n'
        f'training = {{loop = "script", local_steps = 1}}\nruntime.liveness_wall_s = {WALL_S}\n'
        f'name = "large"\ntransport.kind = "{case.transport}"\n'
        + ("transport.shared_memory = false\n" if case.transport == "gloo" else "")
        + ("runtime.flatten_gpu_model = true\n" if hasattr(Experiment().runtime, "flatten_gpu_model") else "")
    )
    with join(model, optimiser, file) as peer:

        def step_and_average() -> None:
            peer.step()
            peer.average(exact=True)

        yield step_and_average if case.has_exact_average else peer.step


def run_rank(case: Case, rank: int, width: int, folder: Path, barrier: Barrier) -> None:
    """Train and exchange, and write this rank's bytes and nanoseconds into the folder."""
    os.chdir(folder)
    os.dup2(os.open("log", os.O_WRONLY | os.O_CREAT | os.O_APPEND), sys.stderr.fileno())
    os.environ.update(RANK=str(rank), LOCAL_RANK=str(rank), XDG_STATE_HOME=str(folder))
    has_gpu, meter, times = case.transport == "nccl", GpuMeter(), []
    if has_gpu:
        if USES_MOCK:
            import_module("tests.support.gpu").install(import_module("pytest").MonkeyPatch())
        torch.cuda.set_device(0 if USES_MOCK else rank)
    torch.manual_seed(rank)
    place: dict[str, Any] = {"device": "cuda" if has_gpu else "cpu", "dtype": case.dtype}
    with meter if has_gpu else nullcontext():
        model = torch.nn.ModuleList(
            torch.nn.Linear(width, width, bias=False, **place) for _ in range(case.num_layers)
        )
        optimiser, file = torch.optim.SGD(model.parameters(), lr=0.01), Path(f"{rank}.toml")
        with (
            exchange_of(case, model, optimiser, file)
            if case.transport
            else plain_exchange(case.method, model) as exchange
        ):
            for _ in range(NUM_ROUNDS):
                for k, p in enumerate(model.parameters()):
                    if case.has_gradients:  # in place: the holes that new gradients leave in the heap vary
                        p.grad = torch.outer(*torch.randn(2, width, **place) / width**0.5, out=p.grad)
                    else:
                        p.detach().fill_(k + rank)
                optimiser.step()
                meter.copied_bytes.clear()
                cpu_s = process_time()  # other threads may receive before this one has left the barrier
                barrier.wait(WALL_S)
                wall_s = perf_counter()
                exchange()
                barrier.wait(WALL_S)
                times.append((process_time() - cpu_s, perf_counter() - wall_s))
            if not case.has_gradients:
                assert all((p == k + 0.5).all() for k, p in enumerate(model.parameters())), "a wrong mean"
            cpu_s, wall_s = map(median, zip(*times[WARM_UP_ROUNDS:], strict=True))
            figures = {
                "memory": 1024 * resource.getrusage(resource.RUSAGE_SELF).ru_maxrss,
                "gpu_memory": meter.peak_bytes,
                "to_host": meter.copied_bytes["to_host"],
                "to_gpu": meter.copied_bytes["to_gpu"],
                "cpu_ns": 1e9 * cpu_s,
                "wall_ns": 1e9 * wall_s,
            }
    Path(f"{rank}.json").write_text(json.dumps(figures))


def run_ranks(case: Case, width: int) -> dict[str, float]:
    """Return the largest figures of all ranks; none if a rank fails."""
    os.environ.update(WORLD_SIZE=str(case.devices), LOCAL_WORLD_SIZE=str(case.devices))
    os.environ.update(GLOO_SOCKET_IFNAME="lo", NCCL_SOCKET_IFNAME="lo")
    context = multiprocessing.get_context("fork")
    with TemporaryDirectory() as folder, socket.socket() as reserved:
        # Rank 0 can still listen at this port, but no other program gets it while the models are built.
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        os.environ.update(MASTER_ADDR="127.0.0.1", MASTER_PORT=str(reserved.getsockname()[1]))
        common = width, Path(folder), context.Barrier(case.devices)
        ranks = [context.Process(target=run_rank, args=(case, k, *common)) for k in range(case.devices)]
        for rank in ranks:
            rank.start()
        try:
            while (living := [one.sentinel for one in ranks if one.is_alive()]) and not any(
                one.exitcode for one in ranks
            ):
                wait(living)
        finally:
            for rank in ranks:
                rank.kill()
                rank.join()
        if any(rank.exitcode for rank in ranks):
            print(f"{case} failed:", Path(folder, "log").read_text(), sep="\n", file=sys.stderr)
            return {}
        found = [json.loads(file.read_text()) for file in Path(folder).glob("*.json")]
    return {name: max(one[name] for one in found) for name in found[0]}


def measure(case: Case, millions: float) -> dict[str, float]:
    """Return bytes in float32 models, and times per parameter. The memory of torch is that of a small run."""
    width = round((1e6 * millions / case.num_layers) ** 0.5)
    if not ((small := run_ranks(case, SMALL_WIDTH)) and (large := run_ranks(case, width))):
        return {}
    process = {"process_gb": large["memory"] / 1e9}
    large["memory"] = (large["memory"] - small["memory"]) / (1 - (SMALL_WIDTH / width) ** 2)
    size = case.num_layers * width**2
    return process | {
        name: value / (size if name.endswith("_ns") else 4 * size) for name, value in large.items()
    }


if __name__ == "__main__":
    print(f"{NUM_GPUS} GPUs: nccl is {'a mock' if USES_MOCK else 'real'}", file=sys.stderr)
    for module in ("torch._dynamo", "hearsay.standalone.ranks", "node.script.device"):
        import_module(module)  # or each rank would
    print(json.dumps({name: measure(CASES[name], float(sys.argv[1])) for name in sys.argv[2:]}))
