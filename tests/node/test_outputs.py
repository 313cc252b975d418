"""The consensus sample of a report."""

import torch

from node.records.outputs import _reader


def test_sample_follows_parameters_whose_storage_moves():
    x = torch.zeros(8)
    read = _reader(x, torch.tensor([1, 6]))
    x.share_memory_().copy_(torch.arange(8))
    assert read().tolist() == [1, 6]
