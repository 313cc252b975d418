"""The studies of `benchmarks.studies` as a researcher would write them: in one process, and without Hearsay.

Networks, local steps and evaluations are those of the sweeps. The channel only loses packets, and there is no
correction of drift, no energy, no log and no checkpoint. The mean accuracy is printed as JSON.
"""

import argparse
import gzip
import json
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import torch
from torch import Tensor, nn
from torch.func import functional_call, grad, vmap
from torch.nn.functional import cross_entropy
from torch.nn.utils import parameters_to_vector, vector_to_parameters

LOCAL_STEPS = 5
BATCH_SIZE = 32
LEARNING_RATE = 0.1
VALUES_PER_PACKET = 128
EVALUATION_BATCH = {"tutorial": 1000, "mlp": 1000, "cnn": 64}
"""The faster of the two sizes for each network."""


@dataclass(frozen=True)
class Data:
    """Training and test samples, and the training rows of each device."""

    x: Tensor
    y: Tensor
    test_x: Tensor
    test_y: Tensor
    shares: list[Tensor]


def main() -> None:
    """Run all points of a study."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mode", choices=["loop", "vmap"], help="train the devices in turn, or all at once")
    parser.add_argument("data", type=Path, help="the tutorial's file, or the folder of Fashion-MNIST")
    parser.add_argument("--model", choices=list(EVALUATION_BATCH), default="tutorial")
    parser.add_argument("--devices", type=int, default=8)
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--test-samples", type=int, default=10_000)
    parser.add_argument("--server", action="store_true", help="average at a server, and not on a ring")
    parser.add_argument("--participation", type=float, default=1, help="of the clients of a server")
    parser.add_argument("--evaluate-every", type=int, default=1)
    parser.add_argument("--seeds", type=int, default=2, help="runs on Fashion-MNIST")
    parser.add_argument("--iid", action="store_true", help="split Fashion-MNIST evenly and at random")
    parser.add_argument("--threads", type=int, default=1)
    args = parser.parse_args()
    torch.set_num_threads(args.threads)
    torch.manual_seed(1)
    if args.model == "tutorial":
        scores = sweep_packet_loss(args)
    else:
        data = fashion_mnist(args.data, args.devices, args.test_samples, is_iid=args.iid)
        scores = [run(args, data, None) for _ in range(args.seeds)]
    print(json.dumps({"score_mean": float(np.mean(scores))}))


def sweep_packet_loss(args: argparse.Namespace) -> list[float]:
    """Run and draw the tutorial's sweep; return the mean accuracy at each packet loss."""
    from matplotlib.figure import Figure

    arrays = np.load(args.data)
    x = torch.tensor(arrays["x"], dtype=torch.float32)
    y = torch.tensor(arrays["y"])
    person = torch.tensor(arrays["person"])
    is_test = person >= args.devices
    data = Data(x, y, x[is_test], y[is_test], [torch.where(person == one)[0] for one in range(args.devices)])
    losses = np.linspace(0, 0.8, 5)
    # Both ends of a link drop a packet that either has lost.
    scores = np.array([[run(args, data, 1 - (1 - loss) ** 2) for _ in range(3)] for loss in losses])
    figure = Figure()
    figure.subplots().errorbar(losses, scores.mean(1), scores.std(1))
    figure.savefig(args.data.with_suffix(".png"))
    return list(scores.mean(1))


def fashion_mnist(folder: Path, num_devices: int, num_test: int, *, is_iid: bool) -> Data:
    """Return standardised images, and shares that are IID or have a Dirichlet mix of classes."""

    def read(name: str, header_bytes: int) -> Tensor:
        return torch.tensor(np.frombuffer(gzip.decompress((folder / name).read_bytes()), "u1")[header_bytes:])

    def images(part: str) -> Tensor:
        pixels = read(f"{part}-images-idx3-ubyte.gz", 16).view(-1, 1, 28, 28)
        return pixels.float().div_(255).sub_(0.286).div_(0.353)

    y = read("train-labels-idx1-ubyte.gz", 8).long()
    test_y = read("t10k-labels-idx1-ubyte.gz", 8).long()
    if is_iid:
        owners = torch.randperm(len(y)) % num_devices
    else:
        chances = torch.distributions.Dirichlet(torch.full((num_devices,), 0.5)).sample((10,))
        owners = torch.empty_like(y)
        for label, of_devices in enumerate(chances):
            owners[y == label] = torch.multinomial(of_devices, int((y == label).sum()), replacement=True)
    shares = [torch.where(owners == device)[0] for device in range(num_devices)]
    return Data(images("train"), y, images("t10k")[:num_test], test_y[:num_test], shares)


def network(name: str) -> nn.Module:
    """Return the tutorial's network, or one like Hearsay's default `mlp` or `cnn`."""
    if name == "tutorial":
        block = [nn.Conv1d(3, 32, 32, stride=4), nn.GroupNorm(4, 32), nn.ReLU()]
        return nn.Sequential(*block, nn.AdaptiveAvgPool1d(1), nn.Flatten(), nn.Linear(32, 4))
    if name == "mlp":
        block = [nn.Linear(784, 64), nn.GroupNorm(4, 64), nn.ReLU()]
        return nn.Sequential(nn.Flatten(), *block, nn.Linear(64, 10))
    block = [nn.Conv2d(1, 16, 3, padding=1), nn.GroupNorm(4, 16), nn.ReLU()]
    block += [nn.Conv2d(16, 32, 3, padding=1), nn.GroupNorm(4, 32), nn.ReLU()]
    return nn.Sequential(*block, nn.MaxPool2d(2), nn.Flatten(), nn.Linear(32 * 14 * 14, 10))


def run(args: argparse.Namespace, data: Data, packet_loss: float | None) -> float:
    """Train, exchange and evaluate; return the last mean accuracy."""
    net = network(args.model)
    num_active = round(args.participation * args.devices)
    models = parameters_to_vector(net.parameters()).detach().repeat(num_active, 1)
    train_ = train_in_turn_ if args.mode == "loop" else train_at_once_
    scores = []
    shares = data.shares
    for number in range(1, args.rounds + 1):
        if num_active < args.devices:
            shares = [data.shares[client] for client in torch.randperm(args.devices)[:num_active]]
        rows = [share[torch.randint(len(share), (LOCAL_STEPS, BATCH_SIZE))] for share in shares]
        train_(net, models, data, torch.stack(rows))
        models = exchange(models, packet_loss, has_server=args.server)
        if number % args.evaluate_every == 0 or number == args.rounds:
            evaluated = models[:1] if args.server else models
            scores = [evaluate(net, model, data, EVALUATION_BATCH[args.model]) for model in evaluated]
    return float(np.mean([accuracy for accuracy, _ in scores]))


def train_in_turn_(net: nn.Module, models: Tensor, data: Data, rows: Tensor) -> None:
    """Take the local steps device by device; rows has the shape (devices, steps, batch size)."""
    optimiser = torch.optim.SGD(net.parameters(), LEARNING_RATE)
    for model, batches in zip(models, rows, strict=True):
        vector_to_parameters(model, net.parameters())  # as views, so the steps change `models`
        for batch in batches:
            optimiser.zero_grad()
            cross_entropy(net(data.x[batch]), data.y[batch]).backward()  # type: ignore[no-untyped-call]
            optimiser.step()


def train_at_once_(net: nn.Module, models: Tensor, data: Data, rows: Tensor) -> None:
    """Take each local step on all devices at once."""

    def loss(parameters: dict[str, Tensor], x: Tensor, y: Tensor) -> Tensor:
        return cross_entropy(functional_call(net, parameters, x), y)

    parts = models.split_with_sizes([p.numel() for p in net.parameters()], dim=1)
    named = zip(net.named_parameters(), parts, strict=True)
    stacked = {name: part.view(-1, *p.shape) for (name, p), part in named}
    for batch in rows.unbind(1):
        for name, gradient in vmap(grad(loss))(stacked, data.x[batch], data.y[batch]).items():
            stacked[name].sub_(gradient, alpha=LEARNING_RATE)


def exchange(models: Tensor, packet_loss: float | None, *, has_server: bool) -> Tensor:
    """Mix models of shape (devices, parameters); without a packet loss, each link draws one by its fading."""
    num_devices, num_values = models.shape
    faded = torch.exp(-100 * torch.empty(num_devices, 1).exponential_())
    draws = torch.rand(num_devices, -(-num_values // VALUES_PER_PACKET))
    arrived = draws >= (faded if packet_loss is None else packet_loss)
    arrived = arrived.repeat_interleave(VALUES_PER_PACKET, 1)[:, :num_values]
    if has_server:
        return ((models * arrived).sum(0) / arrived.sum(0).clamp(min=1)).repeat(num_devices, 1)
    from_left = (models.roll(1, 0) - models) * arrived / 3
    return models + from_left - from_left.roll(-1, 0)


@torch.no_grad()
def evaluate(net: nn.Module, model: Tensor, data: Data, batch_size: int) -> tuple[float, float]:
    """Return the accuracy and the loss of one device's parameters on the test set."""
    vector_to_parameters(model, net.parameters())
    logits = torch.cat([net(x) for x in torch.split(data.test_x, batch_size)])
    return float((logits.argmax(1) == data.test_y).float().mean()), float(cross_entropy(logits, data.test_y))


if __name__ == "__main__":
    main()
