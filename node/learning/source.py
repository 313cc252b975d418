"""Sources, from which a trainer draws batches: tensors in memory, or samples that are read on demand."""
# See docs/decisions/data.md#batches

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property, partial
from typing import Protocol

import torch

from node.learning.inputs import map_tensors, moved
from node.learning.task import EVALUATION_BATCH, Samples, in_batches
from protocol.partition import Indices

CPU = torch.device("cpu")


def send(tensor: torch.Tensor, processor: torch.device) -> torch.Tensor:
    """Return a tensor on a processor. A GPU gets it through page-locked memory, so the host does not wait."""
    if processor.type == "cuda" and tensor.is_cpu and tensor.layout == torch.strided:
        return torch.empty_like(tensor, pin_memory=True).copy_(tensor).to(processor, non_blocking=True)
    return tensor.to(processor)


class SampleSource(Protocol):
    """Some samples with their labels, as model and task take them."""

    def __len__(self) -> int: ...

    def batch(self, indices: torch.Tensor, seed: int = 0) -> Samples:
        """Return some samples; seed: of their random augmentation."""

    def isolated(self, indices: torch.Tensor, seed: int = 0) -> list[Samples]:
        """Return some samples in order, as batches in which none is padded to or mixed with another."""

    def in_batches(self) -> Iterator[Samples]:
        """Yield all samples in order, in batches for evaluation."""

    def whole(self) -> Samples:
        """Return all samples as one batch."""

    def on(self, processor: torch.device) -> "SampleSource":
        """Return the source with its batches on a processor."""


@dataclass(frozen=True)
class InMemory:
    """A source of two tensors."""

    x: torch.Tensor
    y: torch.Tensor

    def __len__(self) -> int:
        return len(self.y)

    def batch(self, indices: torch.Tensor, seed: int = 0) -> Samples:
        """Return some samples."""
        x, y = self.x, self.y
        if y.is_cuda:  # indexing would copy them with a call that waits
            indices = send(indices, y.device)
        if isinstance(x, torch.Tensor) and x.is_contiguous() and x.device == indices.device:
            return Samples(x.index_select(0, indices), y.index_select(0, indices))  # faster than x[indices]
        return self.whole().rows(indices)

    def isolated(self, indices: torch.Tensor, seed: int = 0) -> list[Samples]:
        """Return some samples as one batch."""
        return [self.batch(indices)]

    def in_batches(self) -> Iterator[Samples]:
        """Yield views of all samples."""
        return in_batches(self.whole())

    def whole(self) -> Samples:
        """Return all samples, without a copy."""
        return Samples(self.x, self.y)

    def on(self, processor: torch.device) -> "InMemory":
        """Move all samples to a processor."""
        return InMemory(moved(self.x, processor), self.y.to(processor))


@dataclass(frozen=True)
class OnDemand:
    """A source that keeps only the row of each sample in its data set."""

    read: Callable[[Indices, int], Samples]
    """Reads rows with a seed."""
    read_isolated: Callable[[Indices, int], list[Samples]]
    rows: Indices
    evaluation_batch: int = EVALUATION_BATCH
    processor: torch.device = CPU

    def __len__(self) -> int:
        return len(self.rows)

    def batch(self, indices: torch.Tensor, seed: int = 0) -> Samples:
        """Read some samples."""
        return self.sent(self.read(self.rows[indices.numpy()], seed))

    def isolated(self, indices: torch.Tensor, seed: int = 0) -> list[Samples]:
        """Read some samples, each as if it were alone."""
        return list(map(self.sent, self.read_isolated(self.rows[indices.numpy()], seed)))

    def sent(self, batch: Samples) -> Samples:
        """Return a batch that was read on the source's processor."""
        tensors = map_tensors(partial(send, processor=self.processor), tuple(batch))
        return Samples(*moved(tensors, self.processor))  # other objects may have a method `to`

    def in_batches(self) -> Iterator[Samples]:
        """Read all samples, with the same augmentation each time: scores of rounds can be compared."""
        for start in range(0, len(self), self.evaluation_batch):
            yield self.batch(torch.arange(start, min(len(self), start + self.evaluation_batch)), start)

    def whole(self) -> Samples:
        """Read all samples."""
        return Samples(*moved(tuple(self.read(self.rows, 0)), self.processor))  # too large to page-lock

    def on(self, processor: torch.device) -> "OnDemand":
        """Return the source that moves each batch to a processor."""
        return replace(self, processor=processor)


def subset(source: SampleSource, indices: Indices) -> SampleSource:
    """Return some samples of a source; lazy ones stay lazy."""
    if isinstance(source, OnDemand):
        return replace(source, rows=source.rows[indices])
    return InMemory(*source.batch(torch.from_numpy(indices)))


def in_batches_of(source: SampleSource, size: int) -> Iterator[Samples]:
    """Return all samples of a source in order, in batches of a given size."""
    if isinstance(source, OnDemand):
        return replace(source, evaluation_batch=size).in_batches()
    return in_batches(source.whole(), size)


@dataclass(frozen=True)
class ClientSamples:
    """The training samples of all of `data.clients`; those of a client are read when it is drawn."""

    parts: Sequence[Indices]
    """The indices of each client's samples."""
    read: Callable[[Indices], SampleSource]

    @cached_property
    def mean_size(self) -> float:
        """The mean number of samples of a client."""
        return sum(map(len, self.parts)) / len(self.parts)


@dataclass(frozen=True)
class Owners:
    """The clients of a common test set, in the order of the partition; any base stations come first."""

    names: Sequence[str]
    num_train: Sequence[int]
    rows: Sequence[Indices]
    """The indices of each client's test samples."""


@dataclass(frozen=True)
class Share:
    """One device's training and test samples."""

    train: SampleSource
    test: SampleSource
    weight: float = 1.0
    """Weight of this device's updates; 1 on average over devices."""
    class_weights: tuple[float, ...] = ()
    """Weight of each class in the loss; empty if they are not weighted."""
    decision_offsets: tuple[float, ...] = ()
    """What is added to the logit of each class before one is predicted; empty for nothing."""
    label_deviations: tuple[float, ...] = ()
    """The unit of each output's error in the loss of a regression; empty if labels are not scaled."""
    label_range: tuple[tuple[float, float], ...] = ()
    """For each regression output, the mean label and the distance from it beyond which one is an outlier.

    Empty unless sites clamp their statistics.
    """
    validation: SampleSource | None = None
    """None if the device holds out no validation samples."""
    validation_groups: Indices | None = None
    """The group of each validation sample, counted from 0; None unless the data have several groups."""
    test_groups: Indices | None = None
    """The same for the test samples; with `owners`, for those of this device."""
    all_rows: SampleSource | None = None
    """For final rounds: the training samples together with those that were held out."""
    clients: ClientSamples | None = None
    """With `data.clients`, these replace `train` and `weight` in each round."""
    owners: Owners | None = None
    """None unless the samples of a common test set belong to clients."""
    test_part: Indices | None = None
    """The test samples that the device scores before its last round; None for all."""
    warnings: tuple[str, ...] = ()
    """Which draws of the seed were repeated; all devices with the same data have the same."""

    @property
    def num_samples(self) -> int:
        """The number of training samples with which rounds are planned."""
        return round(self.clients.mean_size) if self.clients else len(self.train)

    def on(self, processor: torch.device) -> "Share":
        """Return the share with its batches on a processor."""
        validation = self.validation.on(processor) if self.validation else None
        return replace(
            self,
            train=self.train.on(processor),
            test=self.test.on(processor),
            validation=validation,
            all_rows=self.all_rows.on(processor) if self.all_rows else None,
        )
