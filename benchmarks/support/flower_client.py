"""The clients' step, and the ClientApp of `benchmarks.support.flower_superlink`.

A SuperNode starts a new process for each message, so this module imports as little as it can: nothing of
Hearsay, and not `torch.optim`, whose first optimiser loads `torch._dynamo`.
"""

from time import process_time

import numpy as np
import torch
from flwr.app import (  # type: ignore[import-not-found]
    ArrayRecord,
    Context,
    Message,
    MetricRecord,
    RecordDict,
)
from flwr.clientapp import ClientApp  # type: ignore[import-not-found]
from torch.nn.functional import cross_entropy, linear

BATCH_SIZE = 32
LEARNING_RATE = 1e-3
app = ClientApp()


class Learner:
    """The batch of a client, and its SGD step on a multilayer perceptron."""

    def __init__(self, device: int, like: list[np.ndarray]) -> None:
        generator = torch.Generator().manual_seed(device)
        self._samples = torch.randn(BATCH_SIZE, like[0].shape[1], generator=generator)
        self._labels = torch.randint(len(like[-1]), (BATCH_SIZE,), generator=generator)

    def step(self, arrays: list[np.ndarray]) -> None:
        """Update weights and biases in place, without `torch.optim`, as Hearsay's built-in trainer does."""
        parameters = [torch.from_numpy(array).requires_grad_() for array in arrays]
        x = linear(self._samples, parameters[0], parameters[1])
        for weight, bias in zip(parameters[2::2], parameters[3::2], strict=True):
            x = linear(x.relu(), weight, bias)
        gradients = torch.autograd.grad(cross_entropy(x, self._labels), parameters)
        with torch.no_grad():
            torch._foreach_add_(parameters, gradients, alpha=-LEARNING_RATE)


@app.train()  # type: ignore[untyped-decorator]
def train(message: Message, context: Context) -> Message:
    """Take one step from the server's parameters, and report the CPU time that the process took before it."""
    start_cpu_s = process_time()
    arrays = message.content["arrays"].to_numpy_ndarrays()
    Learner(context.node_config["device"], arrays).step(arrays)
    metrics = MetricRecord({"num-examples": BATCH_SIZE, "start_cpu_s": start_cpu_s})
    return Message(RecordDict({"arrays": ArrayRecord(arrays), "metrics": metrics}), reply_to=message)
