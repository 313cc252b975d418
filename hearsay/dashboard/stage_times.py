"""Host seconds that each device spends in the stages of a round: means and quantiles over all rounds."""

from typing import TypeAlias

import numpy as np

from protocol.arrays import Floats, Int64s
from protocol.wire.messages.from_device import Stages

STAGES = ("train", "send", "wait", "channel", "mix", "checkpoint")
TIMES = (*STAGES, "round")
QUANTILES = {"p50": 0.5, "p95": 0.95, "p99": 0.99}
SHORTEST_WALL_S = 1e-6
"""Shorter times count as 0."""
BINS_PER_OCTAVE = 16
"""The middle of a bin is within 2.2 % of all its times."""
NUM_BINS = 37 * BINS_PER_OCTAVE
"""The last one begins at 1.5 days."""

Figures: TypeAlias = dict[str, dict[str, Floats]]
"""Host seconds of a round: one of TIMES -> "mean" or one of QUANTILES -> by device."""


def grouped(stages: Stages, *, has_radio: bool) -> tuple[float, ...]:
    """Return the host seconds of a round in the order of STAGES."""
    send, wait, mix = stages.encode + stages.send, stages.wait + stages.pace, stages.decode + stages.mix
    if not has_radio:  # without a channel, that stage only unpacks frames
        return stages.train, send, wait, 0.0, mix + stages.air, stages.checkpoint
    return stages.train, send, wait, stages.air, mix, stages.checkpoint


class StageTimes:
    """A histogram with logarithmic bins for each device and each of TIMES."""

    def __init__(self, num_devices: int) -> None:
        self._counts = np.zeros((num_devices, len(TIMES), NUM_BINS), dtype=np.uint32)
        self._sums = np.zeros((num_devices, len(TIMES)))
        self._used = slice(0, 1)
        """Bins up to the last one that has a time."""
        self.num_rounds: Int64s = np.zeros(num_devices, dtype=np.int64)

    def add(self, devices: Int64s, stages_wall_s: Floats) -> None:
        """Add rounds; shapes (k,) and (k, len(STAGES))."""
        times = np.nan_to_num(np.column_stack([stages_wall_s, stages_wall_s.sum(axis=1)]), posinf=0, neginf=0)
        octaves = np.log2(np.maximum(times / SHORTEST_WALL_S, 1))
        bins = np.minimum(np.ceil(octaves * BINS_PER_OCTAVE), NUM_BINS - 1).astype(np.int64)
        self._used = slice(0, max(self._used.stop, bins.max(initial=0) + 1))
        places = (devices[:, None] * len(TIMES) + np.arange(len(TIMES))) * NUM_BINS + bins
        np.add.at(self._counts.reshape(-1), places.reshape(-1), np.uint32(1))
        np.add.at(self._sums, devices, times)
        np.add.at(self.num_rounds, devices, 1)

    def figures(self) -> Figures:
        """Return all figures; NaN for a device without a round.

        A quantile is the shortest time that such a share of the rounds did not exceed.
        """
        below = self._counts[:, :, self._used].cumsum(axis=2, dtype=np.uint32)
        found = {"mean": self._sums / np.maximum(self.num_rounds, 1)[:, None]}
        for name, share in QUANTILES.items():
            rank = np.ceil(share * self.num_rounds).astype(np.uint32)
            bins = (below >= rank[:, None, None]).argmax(axis=2)
            found[name] = np.where(bins, SHORTEST_WALL_S * 2 ** ((bins - 0.5) / BINS_PER_OCTAVE), 0)
        return {
            time: {name: np.where(self.num_rounds, wall_s[:, k], np.nan) for name, wall_s in found.items()}
            for k, time in enumerate(TIMES)
        }
