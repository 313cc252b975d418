"""Rounds of DiLoCo with torchft and with Hearsay; `benchmarks.diloco` starts this in the peers' environment.

Each device is a process with one torch thread. It runs all variants in turn, with the same loop, initial
parameters and batch. The inner optimiser is SGD, and the outer one is SGD with Nesterov momentum. Prints, as
JSON, the clocks of each variant, and the distances of its final parameters from torchft's.
"""

import argparse
import json
import multiprocessing
import os
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import mkdtemp
from time import perf_counter, process_time
from typing import Any, NamedTuple

import torch
import torch.distributed as dist
from torch.nn.functional import cross_entropy
from torch.nn.utils import parameters_to_vector

import hearsay
from benchmarks.support.loopback import is_isolated
from node.bench.baseline import CLASSES, SIZES
from node.workloads.models.build import build

INNER_RATE = 1e-3
OUTER_RATE = 0.7
OUTER_MOMENTUM = 0.9
LOOPBACK = "127.0.0.1"
EXPERIMENT = """\
method = "diloco"
graph.kind = "complete"
radio.kind = "ideal"
training = {{loop = "script", local_steps = {local_steps}}}
aggregation = {{outer_rate = {outer_rate}, outer_momentum = {outer_momentum}}}
transport = {{kind = "{transport}", shared_memory = {shared_memory}}}
"""


@dataclass(frozen=True)
class Training:
    """What a variant gets from a device."""

    model: torch.nn.Module
    optimiser: torch.optim.SGD
    local_steps: int


class Result(NamedTuple):
    """A device's wall clock and CPU clock before the first round and after each, and its total update."""

    clocks: list[tuple[float, float]]
    update: torch.Tensor


@contextmanager
def lighthouse(host: str) -> Iterator[str]:
    """Run torchft's coordinator in threads of device 0, and yield its address on all devices."""
    from torchft.coordination import LighthouseServer  # type: ignore[import-not-found]

    if dist.get_rank():
        received = [""]
        dist.broadcast_object_list(received)
        yield received[0]
        return
    server = LighthouseServer(f"{host}:0", min_replicas=dist.get_world_size())
    address = f"http://{host}:{server.address().rpartition(':')[2]}"
    dist.broadcast_object_list([address])
    yield address
    server.shutdown()


@contextmanager
def torchft_manager(model: torch.nn.Module, host: str) -> Iterator[object]:
    """Yield torchft's manager of this device; host: the address at which the others reach it."""
    from torchft import Manager, ProcessGroupGloo  # type: ignore[import-not-found]

    store = dist.TCPStore(host, 0, is_master=True, wait_for_workers=False)  # type: ignore[attr-defined]
    group = ProcessGroupGloo()
    with lighthouse(host) as address:
        manager = Manager(
            group,
            model.load_state_dict,
            model.state_dict,
            min_replica_size=dist.get_world_size(),
            use_async_quorum=False,
            rank=0,
            world_size=1,
            store_addr=host,
            store_port=store.port,
            lighthouse_addr=address,
            replica_id=f"device{dist.get_rank()}",
            hostname=host,
            init_sync=False,
        )
        yield manager
        dist.barrier()
        manager.shutdown()
        group.shutdown()


@contextmanager
def with_torchft(training: Training, *, use_buckets: bool) -> Iterator[Callable[[], object]]:
    """Yield what follows an inner step: nothing, since torchft averages in a hook of the optimiser."""
    from torchft.local_sgd import DiLoCo  # type: ignore[import-not-found]

    model = training.model
    outer = torch.optim.SGD(model.parameters(), OUTER_RATE, momentum=OUTER_MOMENTUM, nesterov=True)
    with (
        torchft_manager(model, LOOPBACK) as manager,
        DiLoCo(
            manager, [model], training.optimiser, outer, training.local_steps, use_bucketization=use_buckets
        ),
    ):
        yield lambda: None


@contextmanager
def with_hearsay(
    training: Training, transport: str, *, shared_memory: bool
) -> Iterator[Callable[[], object]]:
    """Yield what follows an inner step: `Peer.step`. The devices run without a coordinator."""
    file = Path(f"device-{dist.get_rank()}.toml")
    text = EXPERIMENT.format(
        local_steps=training.local_steps,
        outer_rate=OUTER_RATE,
        outer_momentum=OUTER_MOMENTUM,
        transport=transport,
        shared_memory=json.dumps(shared_memory),
    )
    file.write_text(text, encoding="utf-8")
    with hearsay.join(training.model, training.optimiser, file) as peer:
        yield peer.step


REFERENCE = "torchft, an all-reduce per tensor"
VARIANTS = {
    REFERENCE: partial(with_torchft, use_buckets=False),
    "torchft, one bucket": partial(with_torchft, use_buckets=True),
    "Hearsay, gloo": partial(with_hearsay, transport="gloo", shared_memory=False),
    "Hearsay, encrypted TCP": partial(with_hearsay, transport="zmq", shared_memory=False),
    "Hearsay, shared memory": partial(with_hearsay, transport="zmq", shared_memory=True),
}


def main() -> None:
    """Run the devices. Clocks have the shape (devices, repeats, rounds + 1, 2)."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.support.diloco_ranks", description=__doc__)
    parser.add_argument("folder", type=Path, help="for the files of the runs")
    parser.add_argument("--devices", type=int, required=True)
    parser.add_argument("--params", choices=tuple(SIZES), required=True, help="model size")
    parser.add_argument("--local-steps", type=int, required=True, help="inner steps of a round")
    parser.add_argument("--rounds", type=int, required=True, help="rounds, with the warm-up")
    parser.add_argument("--repeats", type=int, required=True)
    args = parser.parse_args()
    if not is_isolated():
        sys.exit("this program runs only in a network namespace with loopback alone; use benchmarks.diloco")
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(
        ["torch._dynamo", "torchft", "node.bench.baseline", "hearsay.standalone.ranks", "node.script.device"]
    )
    folder = Path(mkdtemp(dir=args.folder)).resolve()
    with ProcessPoolExecutor(args.devices, context) as pool:
        devices = list(pool.map(partial(_device, args, folder), range(args.devices)))
    found = {
        name: {field: [device[name][field] for device in devices] for field in ("clocks", "differences")}
        for name in VARIANTS
    }
    print(json.dumps(found))


def _device(args: argparse.Namespace, folder: Path, device: int) -> dict[str, dict[str, list[Any]]]:
    os.chdir(folder)
    os.dup2(sys.stderr.fileno(), sys.stdout.fileno())  # stdout is for the result
    torch.set_num_threads(1)
    dist.init_process_group("gloo", (folder / "store").as_uri(), rank=device, world_size=args.devices)
    found: dict[str, dict[str, list[Any]]] = {name: {"clocks": [], "differences": []} for name in VARIANTS}
    for _ in range(args.repeats):
        results = {name: _train(args, name) for name in VARIANTS}
        reference = results[REFERENCE].update
        for name, result in results.items():
            found[name]["clocks"].append(result.clocks)
            found[name]["differences"].append(float(torch.dist(result.update, reference) / reference.norm()))
    dist.destroy_process_group()
    return found


def _train(args: argparse.Namespace, variant: str) -> Result:
    size = SIZES[args.params]
    model = build(size.model, size.sample_shape, CLASSES, seed=1).module
    first = parameters_to_vector(model.parameters()).detach()
    generator = torch.Generator().manual_seed(dist.get_rank())
    samples = torch.randn(size.batch_size, *size.sample_shape, generator=generator)
    labels = torch.randint(CLASSES, (size.batch_size,), generator=generator)
    optimiser = torch.optim.SGD(model.parameters(), INNER_RATE)
    with VARIANTS[variant](Training(model, optimiser, args.local_steps)) as after_step:
        dist.barrier()
        clocks = [(perf_counter(), process_time())]
        for _ in range(args.rounds):
            for _ in range(args.local_steps):
                optimiser.zero_grad()
                cross_entropy(model(samples), labels).backward()  # type: ignore[no-untyped-call]
                optimiser.step()
                after_step()
            clocks.append((perf_counter(), process_time()))
        return Result(clocks, parameters_to_vector(model.parameters()).detach() - first)


if __name__ == "__main__":
    main()
