"""The training samples of a device that attacks by `label_flip`."""

from collections.abc import Iterator
from dataclasses import dataclass, replace

import torch

from node.learning.source import SampleSource, Share
from node.learning.task import Samples
from protocol.data.labels import LabelCode
from protocol.errors import BadInput
from protocol.experiment.checks.attacks import attackers
from protocol.experiment.experiment import Experiment


@dataclass(frozen=True)
class Flipped:
    """A source with class `num_classes - 1 - y` in place of each y."""

    source: SampleSource
    num_classes: int

    def __len__(self) -> int:
        return len(self.source)

    def batch(self, indices: torch.Tensor, seed: int = 0) -> Samples:
        """Return some samples."""
        return self._flip(self.source.batch(indices, seed))

    def isolated(self, indices: torch.Tensor, seed: int = 0) -> list[Samples]:
        """Return some samples, each as if it were alone."""
        return list(map(self._flip, self.source.isolated(indices, seed)))

    def in_batches(self) -> Iterator[Samples]:
        """Yield all samples in order."""
        return map(self._flip, self.source.in_batches())

    def whole(self) -> Samples:
        """Return all samples as one batch."""
        return self._flip(self.source.whole())

    def on(self, processor: torch.device) -> "Flipped":
        """Return the source with its batches on a processor."""
        return replace(self, source=self.source.on(processor))

    def _flip(self, samples: Samples) -> Samples:
        return Samples(samples.x, self.num_classes - 1 - samples.y)


def as_attacked(share: Share, experiment: Experiment, labels: LabelCode, device: int) -> Share:
    """Return a device's samples, flipped for training if that is its attack; raises BadInput."""
    flipping = {one for one, attack in attackers(experiment).items() if attack.kind == "label_flip"}
    if flipping and labels.kind != "classes":
        raise BadInput(
            f"attack.kind = label_flip: needs one class for each sample, and the labels are "
            f"{labels.meaning}; use sign_flip"
        )
    if device not in flipping:
        return share
    all_rows = Flipped(share.all_rows, labels.num_outputs) if share.all_rows else None
    return replace(share, train=Flipped(share.train, labels.num_outputs), all_rows=all_rows)
