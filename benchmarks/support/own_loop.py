"""The script of `benchmarks.scripts`: `own_loop.py HIDDEN ROUNDS FILE STEP MOMENTUM`.

Device 0 writes its start to FILE. STEP is `usual` for `x[batch]` and `torch.optim.SGD.step`, or `same` for
the operations with which the built-in trainer computes the same values without momentum.
"""

import json
import sys
from itertools import islice, pairwise
from pathlib import Path
from time import perf_counter

import torch
from torch import nn

BATCH_SIZE, NUM_SAMPLES, LEARNING_RATE = 32, 512, 1e-5
"""At a usual rate the model would memorise the samples, and vanishing gradients change the time of a step."""


def main() -> None:
    """Train the multilayer perceptron of `benchmarks.support.runs` on random samples, one step per round."""
    widths, rounds = [784, *json.loads(sys.argv[1]), 10], int(sys.argv[2])
    layers = [layer for shape in pairwise(widths) for layer in (nn.Linear(*shape), nn.ReLU())]
    model = nn.Sequential(*layers[:-1])
    parameters: list[torch.Tensor] = list(model.parameters())
    optimiser = torch.optim.SGD(parameters, LEARNING_RATE, momentum=float(sys.argv[5]))
    x, y = torch.randn(NUM_SAMPLES, 784), torch.randint(10, (NUM_SAMPLES,))
    batches = (batch for _ in range(rounds) for batch in torch.randperm(NUM_SAMPLES).view(-1, BATCH_SIZE))

    def usual_step(batch: torch.Tensor) -> torch.Tensor:
        loss = nn.functional.cross_entropy(model(x[batch]), y[batch])
        optimiser.zero_grad()
        loss.backward()  # type: ignore[no-untyped-call]
        optimiser.step()
        return loss

    def same_step(batch: torch.Tensor) -> torch.Tensor:
        loss = nn.functional.cross_entropy(model(x.index_select(0, batch)), y.index_select(0, batch))
        for p in parameters:
            p.grad = None
        loss.backward()  # type: ignore[no-untyped-call]
        with torch.set_grad_enabled(False):
            gradients = [p.grad for p in parameters if p.grad is not None]
            torch._foreach_add_(parameters, gradients, alpha=-LEARNING_RATE)
        return loss

    step = {"usual": usual_step, "same": same_step}[sys.argv[4]]
    began_s = perf_counter()
    import hearsay

    with hearsay.join(model, optimiser) as peer:
        if peer.device == 0:
            loaded = [name for name in ("pandas", "matplotlib") if name in sys.modules]
            Path(sys.argv[3]).write_text(json.dumps([perf_counter() - began_s, loaded]))
        for batch in islice(batches, rounds):
            peer.step(step(batch))


if __name__ == "__main__":
    main()
