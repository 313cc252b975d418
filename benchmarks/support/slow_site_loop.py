"""The training script of `benchmarks.slow_sites`. Its steps sleep, as a host does while its GPU works."""

import gzip
import json
import sys
from copy import deepcopy
from pathlib import Path
from time import monotonic, sleep
from typing import Any

import numpy as np
import torch
from torch import nn
from torch.nn.functional import cross_entropy

import hearsay

BATCH_SIZE = 32
NUM_SITES = 3
SLOW_SITE = 2
OWN_SHARE = 0.9
"""With skewed data, the share of a class that is at its main site."""


def read_split(folder: Path, name: str) -> tuple[torch.Tensor, torch.Tensor]:
    """Return the images and labels of `train` or `t10k`."""
    pixels = gzip.decompress((folder / f"{name}-images-idx3-ubyte.gz").read_bytes())
    labels = gzip.decompress((folder / f"{name}-labels-idx1-ubyte.gz").read_bytes())
    images = torch.tensor(np.frombuffer(pixels, np.uint8, offset=16)).view(-1, 784)
    return images, torch.tensor(np.frombuffer(labels, np.uint8, offset=8)).long()


def assign_sites(labels: torch.Tensor, *, is_skewed: bool) -> torch.Tensor:
    """Return the site of each sample. With skew, most samples of class c are at site c modulo 3."""
    generator = torch.Generator().manual_seed(0)
    if not is_skewed:
        return torch.randint(NUM_SITES, labels.shape, generator=generator)
    shifts = torch.randint(1, NUM_SITES, labels.shape, generator=generator)
    stays = torch.rand(labels.shape, generator=generator) < OWN_SHARE
    return (labels + shifts * ~stays) % NUM_SITES


@torch.no_grad()
def score(
    model: nn.Module, images: torch.Tensor, labels: torch.Tensor, *, is_skewed: bool
) -> dict[str, float]:
    """Return the test loss, the accuracy, and the accuracy on samples like those of the slow site."""
    logits = model(images / 255)
    is_right = (logits.argmax(1) == labels).float()
    is_own = assign_sites(labels, is_skewed=is_skewed) == SLOW_SITE
    return {
        "loss": cross_entropy(logits, labels).item(),
        "accuracy": is_right.mean().item(),
        "own_accuracy": is_right[is_own].mean().item(),
    }


def train(options: dict[str, Any]) -> None:
    """Train one site, and write its times; the first site then scores its model of every round."""
    torch.set_num_threads(1)
    torch.manual_seed(hearsay.device_seed())
    folder = Path(options["data"])
    images, labels = read_split(folder, "train")
    sites = assign_sites(labels, is_skewed=options["is_skewed"])
    model = nn.Sequential(nn.Linear(784, 64), nn.ReLU(), nn.Linear(64, 10))
    optimiser = torch.optim.AdamW(model.parameters(), options["learning_rate"])
    rounds: list[dict[str, float]] = []
    models = []
    with hearsay.join(model, optimiser) as peer:
        rows = (sites == peer.device).nonzero().flatten()
        step_wall_s = options["step_wall_s"][peer.device]
        peer.mean(0)  # all clocks start together
        began_s = monotonic()
        idle_wall_s = 0.0
        num_steps = 0
        while peer.round < options["rounds"]:
            end_s = monotonic() + step_wall_s
            batch = rows[torch.randint(len(rows), (BATCH_SIZE,))]
            loss = cross_entropy(model(images[batch] / 255), labels[batch])
            optimiser.zero_grad()
            loss.backward()  # type: ignore[no-untyped-call]
            optimiser.step()
            sleep(max(0.0, end_s - monotonic()))
            num_steps += 1
            called_s = monotonic()
            has_ended = peer.step(loss)
            idle_wall_s += monotonic() - called_s
            if has_ended:
                rounds.append(
                    {"wall_s": monotonic() - began_s, "idle_wall_s": idle_wall_s, "steps": num_steps}
                )
                models.append(deepcopy(model))
    if peer.device == 0:
        test = read_split(folder, "t10k")
        for record, earlier in zip(rounds, models, strict=True):
            record |= score(earlier, *test, is_skewed=options["is_skewed"])
    Path(options["out"], f"{peer.device}.json").write_text(json.dumps(rounds))


if __name__ == "__main__":
    train(json.loads(sys.argv[1]))
