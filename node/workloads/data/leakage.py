"""Warns if the model of an earlier run may have trained on the test rows of an evaluation."""

from collections import Counter
from math import sqrt

import torch

from node.learning.source import InMemory, SampleSource, Share
from node.workloads.data.datasets import DeviceData
from protocol.data.stored import StoredData
from protocol.experiment.evaluation import reads_only_test_file
from protocol.host.notes import warn

LEAK = "test rows may have been training rows, so the scores may be too good"


def warn_of_leakage(data: DeviceData, share: Share, before: StoredData) -> None:
    """Check the test set of one device; before: the result of `evaluated_data`."""
    if reads_only_test_file(data.experiment, data.device):
        return
    if data.found.test is None and before.fingerprint(data.device) != data.summary.fingerprint:
        warn(
            f"{LEAK}: data, seed or split may differ from those of model.start_from; restore them, or put "
            "new rows in data.test_file"
        )
    elif data.experiment.data.test_file and (train := Counter(_row_hashes(share.train))):
        test = _row_hashes(share.test)
        # Discrete rows repeat by chance, about as often as within the training set.
        expected = len(test) * sum(count for count in train.values() if count > 1) / train.total()
        if sum(row in train for row in test) > expected + 3 * sqrt(expected):
            warn(f"{LEAK}: data.test_file repeats rows of data.file; remove them from it")


def _row_hashes(source: SampleSource) -> list[int]:
    """Return a hash of each sample; none for samples that are read on demand, which could take hours."""
    if not (isinstance(source, InMemory) and isinstance(source.x, torch.Tensor)):
        return []
    return [hash(row.tobytes()) for row in source.x.numpy()]
