"""CPU time of a private step beside that of Opacus's default: `python -m benchmarks.private_step`.

Both train the same model on one thread, with Poisson batches of images in memory. Hearsay draws its noise
from the operating system, and Opacus from torch's generator. Neither accounts for privacy in these steps.
"""

import argparse
from collections.abc import Callable
from copy import deepcopy
from statistics import median
from time import process_time

import torch
from torch import nn
from torch.nn.functional import cross_entropy

from benchmarks.support.goals import Goal, judge
from node.learning.privacy.library import opacus
from node.learning.privacy.steps import PrivateSteps
from node.learning.source import InMemory, Share
from node.learning.training import Trainer
from node.workloads.models.build import build
from protocol.experiment.sections.learning import Model, Training
from protocol.experiment.sections.privacy import Privacy
from protocol.host.system import keep_free_memory

SHAPE = (1, 28, 28)
NUM_CLASSES = 10
NUM_SAMPLES = 2000
NUM_STEPS = 20
LEARNING_RATE = 0.05


def opacus_steps(module: nn.Module, samples: InMemory, batch_size: int) -> Callable[[], None]:
    """Return a function that takes steps with the hooks and the optimiser of `make_private`."""
    wrapped = opacus("grad_sample").GradSampleModule(module)
    sgd = torch.optim.SGD(module.parameters(), LEARNING_RATE)
    optimiser = opacus("optimizers").DPOptimizer(
        sgd, noise_multiplier=1.0, max_grad_norm=1.0, expected_batch_size=batch_size
    )

    def take_steps() -> None:
        for _ in range(NUM_STEPS):
            rows = (torch.rand(NUM_SAMPLES) < batch_size / NUM_SAMPLES).nonzero()[:, 0]
            optimiser.zero_grad(set_to_none=True)
            cross_entropy(wrapped(samples.x[rows]), samples.y[rows]).backward()  # type: ignore[no-untyped-call]
            optimiser.step()

    return take_steps


def step_ms(take_steps: Callable[[], object]) -> float:
    """Return the CPU time of one of the steps that a function takes [ms]."""
    began_s = process_time()
    take_steps()
    return 1000 * (process_time() - began_s) / NUM_STEPS


def ratio(kind: str, batch_size: int, repeats: int) -> float:
    """Print the times of both for a built-in model, and return the median of their ratios."""
    samples = InMemory(torch.rand(NUM_SAMPLES, *SHAPE), torch.arange(NUM_SAMPLES) % NUM_CLASSES)
    model = build(Model.model_validate({"kind": kind}), SHAPE, NUM_CLASSES, seed=1)
    theirs = opacus_steps(deepcopy(model.module), samples, batch_size)
    privacy = Privacy(noise_multiplier=1.0, clip_norm=1.0, secret=True)
    private = PrivateSteps(model.module, privacy, batch_size / NUM_SAMPLES, NUM_SAMPLES, seed=1, device=0)
    training = Training(batch_size=batch_size, learning_rate=LEARNING_RATE)
    trainer = Trainer(model, Share(samples, samples), training, seed=1, device=0, private=private)
    _warm_up, *pairs = (
        (step_ms(lambda: trainer.local_sgd(NUM_STEPS)), step_ms(theirs)) for _ in range(1 + repeats)
    )
    own_ms, other_ms = map(median, zip(*pairs, strict=True))
    print(f"{kind}, {len(model.x):,} parameters: Hearsay {own_ms:.1f} ms, Opacus {other_ms:.1f} ms")
    return median(own / other for own, other in pairs)


def main() -> None:
    """Print the times, and judge the goal."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.private_step", description=__doc__)
    parser.add_argument("--batch-size", type=int, default=32, help="mean size of a batch")
    parser.add_argument("--repeats", type=int, default=5, help=f"turns of {NUM_STEPS} steps")
    arguments = parser.parse_args()
    torch.set_num_threads(1)
    keep_free_memory()  # as in a device; page faults would otherwise slow Opacus down
    perceptron = ratio("mlp", arguments.batch_size, arguments.repeats)
    ratio("cnn", arguments.batch_size, arguments.repeats)
    judge([Goal("a private step of a perceptron, CPU time over Opacus's", perceptron, 1.0)])


if __name__ == "__main__":
    main()
