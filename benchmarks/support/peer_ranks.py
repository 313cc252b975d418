"""Rounds of Decent-DP or hivemind; `benchmarks.peers` starts this program in their environment.

Each device is a process with one torch thread that takes the SGD step of the baseline and averages once per
round. Prints, as JSON, the wall clock and the CPU clock of each device before the first round and after each.
"""

import argparse
import json
import multiprocessing
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from time import perf_counter, process_time

import torch
import torch.distributed as dist
from torch.nn.functional import cross_entropy

from benchmarks.support.loopback import is_isolated
from node.bench.baseline import CLASSES, SIZES
from node.learning.model.flat_model import FlatModel
from node.workloads.models.build import build

LEARNING_RATE = 1e-3
ROUND_WALL_S = 120.0
Backward = Callable[[torch.nn.Module], None]
"""Computes the gradients of the device's batch."""


@contextmanager
def decent_dp(model: FlatModel, backward: Backward) -> Iterator[Callable[[], None]]:
    """Yield a round of Decent-DP with one peer; its hooks step and average during the backward pass."""
    from decent_dp.ddp import DecentralizedDataParallel  # type: ignore[import-not-found]

    def optimiser(named: list[tuple[str, torch.Tensor]]) -> torch.optim.SGD:
        return torch.optim.SGD([p for _, p in named], lr=LEARNING_RATE)

    wrapped = DecentralizedDataParallel(model.module, optimiser, topology="one-peer-exp")
    yield partial(backward, wrapped)
    wrapped.global_avg()  # waits for the last exchange


@contextmanager
def hivemind(model: FlatModel, backward: Backward) -> Iterator[Callable[[], None]]:
    """Yield a round of hivemind: matchmaking, and the exact mean of all devices without compression."""
    multiprocessing.set_start_method("fork", force=True)  # its classes are processes that expect this
    from hivemind import DHT, DecentralizedAverager  # type: ignore[import-not-found]

    devices, is_first = dist.get_world_size(), dist.get_rank() == 0
    start = partial(DHT, start=True, nat_port_map=False, auto_nat=False, use_relay=False)
    dht = start() if is_first else None
    known = [[str(address) for address in dht.get_visible_maddrs()] if dht else []]
    dist.broadcast_object_list(known)
    dht = dht or start(known[0])
    averager = DecentralizedAverager(
        [model.x.clone()], dht, start=True, prefix="bench", target_group_size=devices, min_group_size=devices
    )
    optimiser = torch.optim.SGD(model.module.parameters(), lr=LEARNING_RATE)

    def one_round() -> None:
        optimiser.zero_grad()
        backward(model.module)
        optimiser.step()
        with averager.get_tensors() as (shared,):
            shared.copy_(model.x)
        averager.step(timeout=ROUND_WALL_S)
        with averager.get_tensors() as (shared,):
            model.x.copy_(shared)

    yield one_round
    dist.barrier()
    averager.shutdown()
    dht.shutdown()


LIBRARIES = {"Decent-DP": decent_dp, "hivemind": hivemind}


def main() -> None:
    """Run the devices and print their clocks, shape (devices, rounds + 1, 2)."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.support.peer_ranks", description=__doc__)
    parser.add_argument("library", choices=tuple(LIBRARIES))
    parser.add_argument("--devices", type=int, required=True, help="a power of two")
    parser.add_argument("--params", choices=tuple(SIZES), required=True, help="model size")
    parser.add_argument("--rounds", type=int, required=True, help="rounds, with the warm-up")
    args = parser.parse_args()
    if not is_isolated():
        sys.exit("this program runs only in a network namespace with loopback alone; use benchmarks.peers")
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(["torch._dynamo", "node.bench.baseline"])
    with TemporaryDirectory() as folder, ProcessPoolExecutor(args.devices, context) as pool:
        device = partial(_device, args, Path(folder, "store"))
        print(json.dumps(list(pool.map(device, range(args.devices)))))


def _device(args: argparse.Namespace, store: Path, device: int) -> list[tuple[float, float]]:
    torch.set_num_threads(1)
    dist.init_process_group("gloo", store.as_uri(), rank=device, world_size=args.devices)
    size, generator = SIZES[args.params], torch.Generator().manual_seed(device)
    model = build(size.model, size.sample_shape, CLASSES, seed=1)
    samples = torch.randn(size.batch_size, *size.sample_shape, generator=generator)
    labels = torch.randint(CLASSES, (size.batch_size,), generator=generator)

    def backward(module: torch.nn.Module) -> None:
        cross_entropy(module(samples), labels).backward()  # type: ignore[no-untyped-call]

    with LIBRARIES[args.library](model, backward) as one_round:
        dist.barrier()
        clocks = [(perf_counter(), process_time())]
        for _ in range(args.rounds):
            one_round()
            clocks.append((perf_counter(), process_time()))
    dist.destroy_process_group()
    return clocks


if __name__ == "__main__":
    main()
