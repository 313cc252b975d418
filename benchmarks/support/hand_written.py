"""Decentralized SGD on a ring as a plain PyTorch script, the baseline of `benchmarks.workers`.

All models are rows of one matrix. `loop` trains them one after the other with an ordinary module and
optimiser, `vmap` all at once. The script imports nothing of Hearsay.
"""

import argparse
import gzip
import json
from collections.abc import Callable
from pathlib import Path

import numpy as np
import torch
from torch import Tensor, nn
from torch.func import functional_call, grad, vmap
from torch.nn.functional import cross_entropy

LOCAL_STEPS, BATCH_SIZE, LEARNING_RATE = 5, 32, 0.05
EVALUATE_EVERY, EVALUATION_BATCH = 10, 250
PIXEL_MEAN, PIXEL_STD = 0.286, 0.353


def mlp() -> nn.Module:
    """Return a perceptron with 50,890 parameters."""
    return nn.Sequential(nn.Flatten(), nn.Linear(28 * 28, 64), nn.ReLU(), nn.Linear(64, 10))


def cnn() -> nn.Module:
    """Return a convolutional network with 21,840 parameters."""
    blocks = [[nn.Conv2d(*channels, 5), nn.MaxPool2d(2), nn.ReLU()] for channels in ((1, 10), (10, 20))]
    head = nn.Flatten(), nn.Linear(320, 50), nn.ReLU(), nn.Linear(50, 10)
    return nn.Sequential(*blocks[0], *blocks[1], *head)


class Fleet:
    """The parameters of all devices, shape (devices, parameters), and one module to compute with."""

    def __init__(self, module: nn.Module, devices: int) -> None:
        self.module = module
        self.rows = nn.utils.parameters_to_vector(module.parameters()).detach().repeat(devices, 1)
        self._shapes = {name: p.shape for name, p in module.named_parameters()}
        self._optimiser = torch.optim.SGD(module.parameters(), LEARNING_RATE)

    def named(self, rows: Tensor) -> dict[str, Tensor]:
        """Return views of one row, or of all, in the shapes of the parameters."""
        parts = torch.split(rows, [shape.numel() for shape in self._shapes.values()], -1)
        pairs = zip(self._shapes.items(), parts, strict=True)
        return {name: part.view(*rows.shape[:-1], *shape) for (name, shape), part in pairs}

    def train_in_loop(self, x: Tensor, y: Tensor, batches: Tensor) -> None:
        """Take local steps on the samples with the indices `batches`, shape (devices, steps, batch)."""
        for row, of_device in zip(self.rows, batches, strict=True):
            nn.utils.vector_to_parameters(row, self.module.parameters())  # they become views of the row
            for batch in of_device:
                self._optimiser.zero_grad()
                cross_entropy(self.module(x[batch]), y[batch]).backward()  # type: ignore[no-untyped-call]
                self._optimiser.step()

    def train_at_once(self, x: Tensor, y: Tensor, batches: Tensor) -> None:
        """Do the same as `train_in_loop` with `vmap`."""

        def loss(parameters: dict[str, Tensor], inputs: Tensor, labels: Tensor) -> Tensor:
            return cross_entropy(functional_call(self.module, parameters, inputs), labels)

        parameters = self.named(self.rows)
        for batch in batches.unbind(1):
            for name, gradient in vmap(grad(loss))(parameters, x[batch], y[batch]).items():
                parameters[name].sub_(gradient, alpha=LEARNING_RATE)

    def mix(self) -> None:
        """Replace each model by the mean of itself and its two neighbours."""
        rows, self.rows = self.rows, self.rows.clone()
        self.rows[1:] += rows[:-1]
        self.rows[:-1] += rows[1:]
        self.rows[0] += rows[-1]
        self.rows[-1] += rows[0]
        self.rows /= 3

    def accuracy(self, row: Tensor, x: Tensor, y: Tensor) -> float:
        """Return the accuracy of one model."""
        parameters = self.named(row)
        outputs = [
            functional_call(self.module, parameters, some) for some in torch.split(x, EVALUATION_BATCH)
        ]
        return float((torch.cat(outputs).argmax(1) == y).float().mean())


def read(folder: Path, part: str) -> tuple[Tensor, Tensor]:
    """Return the standardised images and the labels of a part of Fashion-MNIST."""

    def content(kind: str, header_bytes: int) -> Tensor:
        with gzip.open(folder / f"{part}-{kind}-ubyte.gz") as file:
            return torch.tensor(np.frombuffer(file.read(), np.uint8, offset=header_bytes))

    images = content("images-idx3", 16).view(-1, 1, 28, 28).float()
    return images.sub_(255 * PIXEL_MEAN).div_(255 * PIXEL_STD), content("labels-idx1", 8).long()


def main() -> None:
    """Train, and print the last accuracy of the mean model and the mean accuracy of the devices as JSON."""
    models: dict[str, Callable[[], nn.Module]] = {"mlp": mlp, "cnn": cnn}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("data", type=Path, help="folder with the four files of Fashion-MNIST")
    parser.add_argument("model", choices=list(models))
    parser.add_argument("mode", choices=["loop", "vmap"])
    parser.add_argument("devices", type=int)
    parser.add_argument("rounds", type=int)
    args = parser.parse_args()
    torch.set_num_threads(1)
    torch.manual_seed(0)
    (x, y), test = read(args.data, "train"), read(args.data, "t10k")
    shares = torch.randperm(len(y))[: len(y) - len(y) % args.devices].view(args.devices, -1)
    fleet, of_mean = Fleet(models[args.model](), args.devices), None
    train = fleet.train_in_loop if args.mode == "loop" else fleet.train_at_once
    for done in range(1, args.rounds + 1):
        drawn = [share[torch.randperm(len(share))[: LOCAL_STEPS * BATCH_SIZE]] for share in shares]
        train(x, y, torch.stack(drawn).view(args.devices, LOCAL_STEPS, BATCH_SIZE))
        fleet.mix()
        if done % EVALUATE_EVERY == 0:
            of_mean = fleet.accuracy(fleet.rows.mean(0), *test)
    of_devices = sum(fleet.accuracy(row, *test) for row in fleet.rows) / args.devices
    print(json.dumps({"mean_model_score": of_mean, "score_mean": of_devices}))


if __name__ == "__main__":
    main()
