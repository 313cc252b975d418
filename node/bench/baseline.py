"""The baseline: a minimal program that does the work of a round, to compare real runs with.

`python -P -m node.bench.baseline` forks the devices from a server that has torch loaded. In every round each
device takes one SGD step, sends its raw float32 vector to both ring neighbours over ZeroMQ without copying
it, and mixes theirs in place. There is no header, log, channel, deadline or fault handling. The parts of a
round (step, transfer, mix) are also timed alone in the same processes, in turn with the whole round. `--raw`
also times the same bytes over gloo, and a copy of them in memory.
"""

import argparse
import json
import multiprocessing
import sys
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from math import prod
from multiprocessing.connection import Connection
from pathlib import Path
from statistics import median
from time import perf_counter

import numpy as np
import torch
import zmq
from torch.nn.functional import cross_entropy

from node.bench import images
from node.bench.raw_transport import RawTransport
from node.workloads.models.build import build
from protocol.experiment.sections.learning import Model

CLASSES = 10
PARTS = ("step", "transfer", "mix", "round")
RAW = ("gloo", "copy")
WAIT_WALL_S = 600.0


@dataclass(frozen=True)
class Size:
    """A model, the shape of its samples, and the batch size of a step."""

    model: Model
    sample_shape: tuple[int, ...]
    batch_size: int


SIZES = {
    "100k": Size(Model(kind="mlp", hidden=(126,), norm="none"), (784,), 32),
    "1.6M": Size(Model(kind="mlp", hidden=(1000, 800), norm="none"), (784,), 32),
    "quickstart": Size(Model(kind="cnn"), (1, 8, 8), 8),
    **{kind: Size(Model(kind=kind), images.SHAPE, 32) for kind in ("cnn", "mlp", "resnet20", "vit")},
}


@dataclass(frozen=True)
class Work:
    """What to measure: devices on a ring, model size, rounds and repeats; store: gloo's file, if timed."""

    devices: int
    params: str
    rounds: int
    repeats: int
    store: Path | None = None
    hidden: tuple[int, ...] = ()
    """The hidden layers of a perceptron that replaces the model of `params`."""

    @property
    def size(self) -> Size:
        """The model, its samples and its batch size."""
        if self.hidden:
            return Size(Model(kind="mlp", hidden=self.hidden, norm="none"), (784,), 32)
        return SIZES[self.params]

    @property
    def parts(self) -> tuple[str, ...]:
        """The parts to time, in order."""
        return PARTS if self.store is None else PARTS + RAW


def main() -> None:
    """Measure the baseline and print it."""
    parser = argparse.ArgumentParser(
        prog="python -P -m node.bench.baseline", description=__doc__.split("\n")[0]
    )
    parser.add_argument("--devices", type=int, default=8, help="devices on the ring, 3 or more (default: 8)")
    parser.add_argument("--params", choices=tuple(SIZES), default="100k", help="model size in parameters")
    parser.add_argument(
        "--hidden", type=int, nargs="+", default=(), help="widths of a perceptron, instead of --params"
    )
    parser.add_argument("--rounds", type=int, default=50, help="rounds per part and repeat (default: 50)")
    parser.add_argument("--repeats", type=int, default=3, help="interleaved repeats (default: 3)")
    parser.add_argument(
        "--raw", action="store_true", help="also time the same bytes over gloo and copied in memory"
    )
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    args = parser.parse_args()
    if args.devices < 3 or args.rounds < 1 or args.repeats < 1:
        parser.error("--devices must be 3 or more, --rounds and --repeats 1 or more")
    if not all(1 <= width <= 100_000 for width in args.hidden):
        parser.error("each width of --hidden must be from 1 to 100,000")
    with tempfile.TemporaryDirectory() as folder:
        store = Path(folder) / "store" if args.raw else None
        result = measure(
            Work(args.devices, args.params, args.rounds, args.repeats, store, tuple(args.hidden))
        )
    if args.json:
        sys.stdout.write(json.dumps(result) + "\n")
    else:
        for name, value in result.items():
            sys.stdout.write(f"{name:>24}  {value:.6g}\n")


def measure(work: Work) -> dict[str, float]:
    """Run the devices; return the wall seconds of a round and of its parts, and their ratio."""
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(
        ["torch", "torch._dynamo", "node.learning.model.flat_model", "node.bench.raw_transport"]
    )
    launched_s = perf_counter()
    ends, processes = [], []
    for device in range(work.devices):
        ours, theirs = context.Pipe()
        process = context.Process(target=_device, args=(work, device, theirs), daemon=True)
        process.start()
        theirs.close()
        ends.append(ours)
        processes.append(process)
    addresses = [str(_receive(end)) for end in ends]
    for end in ends:
        end.send(addresses)
    for end in ends:
        _receive(end)
    startup_s = perf_counter() - launched_s
    spent: dict[str, list[float]] = {part: [] for part in work.parts}
    rounds: list[float] = []
    for _ in range(work.repeats):
        for part in work.parts:
            for end in ends:
                end.send(part)
            clocks = np.array([_receive(end) for end in ends])  # (devices, rounds + 1), from one clock
            spent[part].append(float(clocks.max() - clocks.min()) / work.rounds)
            if part == "round":
                rounds += np.diff(clocks).reshape(-1).tolist()
    for end in ends:
        end.send("bye")
    for process in processes:
        process.join(WAIT_WALL_S)
    parts_s = {part: median(spent[part]) for part in work.parts}
    parts_sum_s = parts_s["step"] + parts_s["transfer"] + parts_s["mix"]
    return {
        "startup_wall_s": startup_s,
        "round_wall_s_p50": median(rounds),
        "round_wall_s_mean": parts_s["round"],
        "step_wall_s_mean": parts_s["step"],
        "transfer_wall_s_mean": parts_s["transfer"],
        "mix_wall_s_mean": parts_s["mix"],
        "round_over_parts": parts_s["round"] / parts_sum_s,
        **{f"{part}_wall_s_mean": parts_s[part] for part in work.parts[len(PARTS) :]},
    }


def _receive(end: "Connection[object, object]") -> object:
    if not end.poll(WAIT_WALL_S):
        raise SystemExit(f"node.bench.baseline: a device did not respond within {WAIT_WALL_S:g} s")
    return end.recv()


def _device(work: Work, device: int, parent: "Connection[object, object]") -> None:
    torch.set_num_threads(1)
    ring = ((device - 1) % work.devices, (device + 1) % work.devices)
    size = work.size
    model = build(size.model, size.sample_shape, CLASSES, seed=1)
    optimiser = torch.optim.SGD(model.module.parameters(), lr=1e-3)
    generator = torch.Generator().manual_seed(device)
    samples = torch.randn(size.batch_size, *size.sample_shape, generator=generator)
    labels = torch.randint(CLASSES, (size.batch_size,), generator=generator)
    x = model.x
    buffers = [np.empty(prod(x.shape), dtype=np.float32) for _ in range(2)]
    with zmq.Context() as context, context.socket(zmq.ROUTER) as router:
        router.setsockopt(zmq.RCVTIMEO, round(WAIT_WALL_S * 1000))
        port = router.bind_to_random_port("tcp://127.0.0.1")
        parent.send(f"tcp://127.0.0.1:{port}")
        addresses = parent.recv()
        assert isinstance(addresses, list)
        dealers = []
        for neighbour in ring:
            dealer = context.socket(zmq.DEALER)
            dealer.setsockopt(zmq.ROUTING_ID, str(device).encode())
            dealer.connect(addresses[neighbour])
            dealers.append(dealer)
        parent.send("ready")
        inbox: dict[tuple[bytes, int], np.ndarray] = {}
        expected = [str(neighbour).encode() for neighbour in ring]
        number = 0

        def step() -> None:
            optimiser.zero_grad()
            cross_entropy(model.module(samples), labels).backward()  # type: ignore[no-untyped-call]
            optimiser.step()

        def transfer() -> list[np.ndarray]:
            nonlocal number
            # Two buffers suffice: a neighbour that sends its frame of this round has mixed our last one.
            buffer = buffers[number % 2]
            np.copyto(buffer, x.numpy())
            for dealer in dealers:
                dealer.send_multipart([number.to_bytes(4, "little"), buffer.data], copy=False)
            while not all((neighbour, number) in inbox for neighbour in expected):
                sender, round_, payload = router.recv_multipart(copy=False)
                key = sender.bytes, int.from_bytes(round_.bytes, "little")
                inbox[key] = np.frombuffer(payload.buffer, dtype=np.float32)
            heard = [inbox.pop((neighbour, number)) for neighbour in expected]
            number += 1
            return heard

        def mix(heard: list[np.ndarray]) -> None:
            x.mul_(1 / 3)
            for other in heard:
                x.add_(torch.from_numpy(other), alpha=1 / 3)

        def whole() -> None:
            step()
            mix(transfer())

        last = transfer()
        parts: dict[str, Callable[[], object]] = {
            "step": step,
            "transfer": transfer,
            "mix": lambda: mix(last),
            "round": whole,
        }
        if work.store is not None:
            raw = RawTransport.connect(device, work.devices, work.store, x)
            parts |= {"gloo": raw.gloo, "copy": raw.copy}
        while (part := parent.recv()) != "bye":
            clock = [perf_counter()]
            for _ in range(work.rounds):
                parts[str(part)]()
                clock.append(perf_counter())
            parent.send(clock)
        for dealer in dealers:
            dealer.close(linger=0)


if __name__ == "__main__":
    main()
