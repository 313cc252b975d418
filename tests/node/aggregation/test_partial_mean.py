"""Partial means: which received statistics a device accepts."""

from math import nan

import numpy as np
import pytest
import torch

from node.aggregation.allreduce.partial_mean import PartialMean
from node.radio.buckets import Inbound, cut_frame
from node.radio.phy import FrameFormat
from protocol.wire.codecs.codec import Layout
from protocol.wire.device_stats import DeviceStats

LAYOUT = Layout("float32", 10, 512, checked=True)


def empty_mean():
    [bucket] = cut_frame(FrameFormat(0, LAYOUT))
    return PartialMean(None, None, bucket, 3, torch.empty(0), adaptive=True)


def received(stats):
    """Return a complete frame that was received in time, with a mean over 2 devices."""
    partial = empty_mean()
    partial.stats = stats
    partial.counts.fill(2)
    bucket = partial.bucket
    frame = np.zeros(bucket.num_bytes, dtype=np.uint8)
    partial._write_side(frame)
    inbound = Inbound(bucket, 1, torch.zeros(10), 0.5, bucket.all_packets, frame)
    inbound.pieces.append((torch.ones(10), None, inbound.intact))
    return inbound


@pytest.mark.parametrize(
    ("said", "taken"),
    [
        (DeviceStats(2.0, 0.25, 1.5), DeviceStats(2.0, 0.25, 1.5)),
        (DeviceStats(2.0, nan, 1.5), DeviceStats()),
        (DeviceStats(nan, 0.25, 1.5), DeviceStats()),
    ],
)
def test_statistics_with_nan_are_ignored(said, taken):
    partial = empty_mean()
    partial.take_(received(said))
    assert partial.stats == taken
    assert partial.counts.tolist() == [2] * LAYOUT.num_packets
