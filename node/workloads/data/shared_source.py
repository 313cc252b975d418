"""Samples that the devices of a worker hold once, such as a common test set."""

from collections.abc import Callable, Iterator
from functools import partial

import torch

from node.learning.inputs import leaves
from node.learning.source import SampleSource
from node.learning.task import Samples


class SharedSamples:
    """One copy of some samples on each processor, for as long as no device changes it in place."""

    def __init__(self, load: Callable[[], SampleSource], length: int) -> None:
        self.length, self._load = length, load
        self._source: SampleSource | None = None
        self._versions: list[int] = []
        self._reader: SharedSource | None = None
        self._moved: dict[torch.device, SharedSamples] = {}

    def lend(self, reader: "SharedSource") -> SampleSource:
        """Return the samples; a device that has changed them keeps its copy, as in a process of its own."""
        if self._source and self._reader and _versions(self._source) != self._versions:
            self._reader.own, self._source = self._source, None
        if reader.own is not None:
            return reader.own
        if self._source is None:
            self._source = self._load()
            self._versions = _versions(self._source)
        self._reader = reader
        return self._source

    def on(self, processor: torch.device) -> "SharedSamples":
        """Return the copy for a processor."""
        if processor not in self._moved:
            self._moved[processor] = SharedSamples(partial(self._load_on, processor), self.length)
        return self._moved[processor]

    def _load_on(self, processor: torch.device) -> SampleSource:
        return self._load().on(processor)


class SharedSource:
    """One device's access to shared samples."""

    def __init__(self, shared: SharedSamples) -> None:
        self._shared = shared
        self.own: SampleSource | None = None

    def __len__(self) -> int:
        return self._shared.length

    def batch(self, indices: torch.Tensor, seed: int = 0) -> Samples:
        """Return some samples."""
        return self._shared.lend(self).batch(indices, seed)

    def isolated(self, indices: torch.Tensor, seed: int = 0) -> list[Samples]:
        """Return some samples, each as if it were alone."""
        return self._shared.lend(self).isolated(indices, seed)

    def in_batches(self) -> Iterator[Samples]:
        """Yield views of all samples."""
        return self._shared.lend(self).in_batches()

    def whole(self) -> Samples:
        """Return all samples, without a copy."""
        return self._shared.lend(self).whole()

    def on(self, processor: torch.device) -> "SharedSource":
        """Return the source on a processor; the samples are loaded now, so that faults show at the start."""
        source = SharedSource(self._shared.on(processor))
        source.whole()
        return source


def _versions(source: SampleSource) -> list[int]:
    """Return torch's counters of in-place operations on the tensors of a source."""
    x, y = source.whole()
    return [one._version for one in (*leaves(x), y) if isinstance(one, torch.Tensor)]
