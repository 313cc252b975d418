"""The interface between the round loop and what a device optimises.

A task of one's own derives from `Task`: `task.kind = "my_file:MyTask"`.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Mapping
from math import prod
from typing import Any, NamedTuple

import torch
from torch import nn

from node.learning.inputs import Inputs
from protocol.data.labels import LabelKind
from protocol.errors import BadInput

EVALUATION_BATCH = 64
"""Small enough for activations to stay in a processor's cache; larger batches only take longer."""
MANY_SAMPLES = 10_000
"""Size of a test set of short vectors above which calls would take longer than computing."""
EVALUATION_VALUES = 2**15
"""Values in a batch of such a test set."""


class Samples(NamedTuple):
    """Samples with their labels: a batch, or a whole data set."""

    x: Inputs
    """The inputs, of shape (num_samples, *sample_shape); a dict or tuple of tensors for several inputs."""
    y: torch.Tensor
    """The labels, of shape (num_samples, ...)."""

    def rows(self, indices: torch.Tensor | slice) -> "Samples":
        """Return a subset of the samples.

        Args:
            indices: The positions of the samples.
        """
        x, y = self.x, self.y[indices]
        if isinstance(x, Mapping):
            return Samples({name: one[indices] for name, one in x.items()}, y)
        return Samples(tuple(one[indices] for one in x) if isinstance(x, tuple) else x[indices], y)


class Task(ABC):
    """Base class of custom tasks, for `task.kind`: the loss that devices minimise, and the metrics.

    Only `loss` and `evaluate` are required.
    """

    score: str = "loss"
    """The metric that tables and curves show. A metric named `loss` is shown as `test_loss`."""
    higher_is_better: bool = False
    """Whether a higher score is better."""
    label_kind: LabelKind = "auto"
    """What labels mean: `classes`, `multilabel` or `numbers`. With `auto`, their values decide."""
    forward_samples: int = 0
    """The number of samples that `batches` passed through the model in a round, which cost simulated time and
    energy. A sample costs a third as much as in a local step."""

    @abstractmethod
    def loss(self, model: nn.Module, batch: Samples) -> torch.Tensor:
        """Return the mean loss of a batch, as a scalar with gradients.

        Args:
            model: The model of the device.
            batch: The training samples of one local step.
        """

    @abstractmethod
    def evaluate(self, model: nn.Module, data: Samples) -> Mapping[str, float]:
        """Return the metrics by name, including the score. It is called without gradients.

        A metric `recall` with several values is recorded as `recall/0`, `recall/1` and so on.

        Args:
            model: The model of the device.
            data: The test set.
        """

    def evaluate_batches(self, model: nn.Module, batches: Iterable[Samples]) -> Mapping[str, float] | None:
        """Return the metrics of a test set that need not fit into memory, or `None` to use `evaluate`.

        Args:
            model: The model of the device.
            batches: The batches of the test set.
        """
        return None

    def prepare(self, data: Samples, generator: torch.Generator) -> Samples:
        """Return the samples to train on. It is called once, before the first round.

        With `data.clients`, it is also called for the client of each round, always with that client's seed.

        Args:
            data: The training samples of the device.
            generator: A seeded generator on the CPU.
        """
        return data

    def batches(
        self, model: nn.Module, data: Samples, generator: torch.Generator
    ) -> Iterator[Samples] | None:
        """Return the batches of a round, or `None` to draw them from the device's samples.

        It is called once in each round, for tasks that generate their batches with the model.

        Args:
            model: The model of the device.
            data: The training samples of the device.
            generator: A seeded generator on the CPU.
        """
        return None

    def sample(self, model: nn.Module, data: Samples, generator: torch.Generator) -> str:
        """Return a text that illustrates the trained model, or an empty one.

        Device 0 calls it once at the end of a run, without gradients. The text is saved in `sample.txt`.

        Args:
            model: The trained model.
            data: Test samples.
            generator: A seeded generator on the CPU.
        """
        return ""

    def state_dict(self) -> dict[str, Any]:
        """Return the task's state for a checkpoint.

        If a subclass does not override this method, checkpoints store its changed attributes automatically.
        """
        return {}

    def load_state_dict(self, state: dict[str, Any]) -> None:  # noqa: B027  # optional
        """Continue from a checkpoint.

        Args:
            state: The result of `state_dict`.
        """

    def after_step(self, model: nn.Module) -> None:  # noqa: B027  # optional
        """Change the model after a local step, as for a constraint. It is called without gradients.

        Args:
            model: The model of the device.
        """


def metric_name(name: str) -> str:
    """Return the name of a task's metric in results, where `loss` is the training loss."""
    return "test_loss" if name == "loss" else name


def as_numbers(metrics: Mapping[str, Any], score: str) -> dict[str, float]:
    """Return metrics as results have them: one with several values becomes `recall/0`, `recall/1`, ...

    Raises BadInput for a value that is no number, and for a score with several.
    """
    numbers = dict(
        pair for name, value in metrics.items() for pair in numbers_in(metric_name(name), value, "task.kind")
    )
    if score in metrics and metric_name(score) not in numbers:
        raise BadInput(f"task.kind: the score {score!r} has several values; name a metric that is one number")
    return numbers


def numbers_in(name: str, value: Any, where: str) -> Iterator[tuple[str, float]]:  # noqa: ANN401  # of a user
    """Yield the numbers of a user's metric with their names; raises BadInput that begins with `where`."""
    if hasattr(value, "tolist"):  # a tensor or an array
        value = value.item() if prod(value.shape) == 1 else value.tolist()
    if isinstance(value, Mapping | list | tuple):
        for key, one in value.items() if isinstance(value, Mapping) else enumerate(value):
            yield from numbers_in(f"{name}/{key}", one, where)
        return
    try:
        yield name, float(value)
    except (TypeError, ValueError) as error:
        raise BadInput(f"{where}: the metric {name!r} is a {type(value).__name__}; use numbers") from error


def overrides(task: Task, method: str) -> bool:
    """Say whether a task has its own version of an optional method."""
    return getattr(type(task), method) is not getattr(Task, method)


def evaluation_batch(num_samples: int, num_features: int) -> int:
    """Return the size of the batches in which a test set of vectors is evaluated."""
    return max(EVALUATION_BATCH, EVALUATION_VALUES // num_features * (num_samples > MANY_SAMPLES))


def in_batches(data: Samples, size: int = 0) -> Iterator[Samples]:
    """Yield all samples in order, in batches of a size that by default suits the evaluation on a CPU."""
    are_vectors = isinstance(data.x, torch.Tensor) and data.x.ndim == 2 and data.x.is_floating_point()
    size = size or (evaluation_batch(*data.x.shape) if are_vectors else EVALUATION_BATCH)
    for start in range(0, len(data.y), size):
        yield data.rows(slice(start, start + size))
