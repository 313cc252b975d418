"""DINOv2 on label shards of CIFAR-10 against a plain loop on pooled data: `python -m benchmarks.fine_tuning`.

Both see the same images, as many in each step, with the same learning rates. The plain loop prepares them
with the image processor of transformers.
"""

import argparse
from pathlib import Path
from tempfile import TemporaryDirectory

import torch
from torch.nn.functional import cross_entropy

import hearsay
from benchmarks.support.runs import environment
from node.workloads.data.datasets import open_data
from node.workloads.images.catalogue import IMAGE_SETS
from node.workloads.images.store import open_images
from node.workloads.pretrained.library import library
from protocol.experiment.experiment import Experiment

FILE = Path(__file__).parent.parent / "experiments" / "cifar10-dinov2.toml"


def main() -> None:
    """Train in both ways, and print the accuracies."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.fine_tuning", description=__doc__)
    parser.add_argument("--seed", type=int, default=1)
    seed = parser.parse_args().seed
    torch.set_num_threads(1)
    print(environment())
    with TemporaryDirectory() as folder:
        run = hearsay.run(FILE, {"seed": seed}, out=Path(folder, "run"), progress=False)
        experiment, summary = run.experiment, run.summary
    assert summary.score_mean is not None
    print(f"devices: mean {summary.score_mean:.3f}, worst {summary.score_worst:.3f}; ", end="")
    print(f"{summary.packets_lost / summary.packets_sent:.1%} of packets lost", flush=True)
    accuracy = pooled(experiment)
    print(f"pooled: {accuracy:.3f}, {accuracy - summary.score_mean:.3f} above the mean (at most 0.05)")


def pooled(experiment: Experiment) -> float:
    """Return the accuracy of one head that learns from the samples of all devices."""
    side, training = experiment.model.image_size, experiment.training
    cifar = IMAGE_SETS["cifar10"]
    images, rows = open_images(cifar), open_data(experiment, "classes").rows
    plain = images.test_x[rows.test].transpose(0, 2, 3, 1) * cifar.std + cifar.mean  # stored normalised
    test_pixels = (255 * plain).round().astype("uint8")
    torch.manual_seed(experiment.seed)
    with library(experiment.model) as (transformers, folder):
        model = transformers.AutoModelForImageClassification.from_pretrained(folder, num_labels=10)
        processor = transformers.BitImageProcessorPil.from_pretrained(
            folder, size={"shortest_edge": side}, do_center_crop=False
        )
    head, model.classifier = model.classifier, torch.nn.Identity()
    with torch.no_grad():  # the backbone is frozen, so each image passes it once
        x, test_x = (
            torch.cat(
                [
                    model(**processor(list(some[k : k + 50]), return_tensors="pt")).logits
                    for k in range(0, len(some), 50)
                ]
            )
            for some in (images.train_x[rows.train], test_pixels)
        )
    y, test_y = torch.tensor(images.train_y[rows.train]).long(), torch.tensor(images.test_y[rows.test])
    steps, rate = experiment.rounds * training.nominal_local_steps, training.learning_rate
    optimiser = torch.optim.SGD(head.parameters(), lr=rate)
    schedule = torch.optim.lr_scheduler.CosineAnnealingLR(optimiser, steps, eta_min=rate / 10)
    order = torch.cat([torch.randperm(len(y)) for _ in range(steps)])
    for batch in order.split(experiment.devices * training.batch_size)[:steps]:  # type: ignore[no-untyped-call]
        optimiser.zero_grad()
        cross_entropy(head(x[batch]), y[batch]).backward()  # type: ignore[no-untyped-call]
        optimiser.step()
        schedule.step()
    return float((head(test_x).argmax(1) == test_y).float().mean())


if __name__ == "__main__":
    main()
