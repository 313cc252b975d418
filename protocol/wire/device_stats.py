"""Scalar statistics that frames carry as side information, beside the parameters.

A frame carries the means over the devices that are in it (its sender alone, or all devices below it in a
tree). Joining two frames joins their means; of `ready_air_s` it takes the later one. Side information is
assumed to be error-free, and its airtime is charged.
"""

from math import isfinite
from typing import NamedTuple, Self

import numpy as np

from protocol.arrays import Bytes


class DeviceStats(NamedTuple):
    """Means over a number of devices; float32 on the wire."""

    devices: float = 0.0
    """Weight of the means: number of devices that train in the next round, in gossip weighted by the mixing
    matrix."""
    inverse_local_steps: float = 0.0
    """1 / tau of the NEXT round; it is sent one round ahead, so that all devices know the mean in time.
    With a fitted rule and plain averaging, it is tau itself."""
    loss: float = 0.0
    """Training loss of this round; with a fitted rule, the number of `RoundFit.to_send` instead."""
    ready_air_s: float = 0.0
    """Time at which the last device in the frame was ready to exchange; devices that only relay count,
    too."""

    def joined(self, other: "DeviceStats", weight: float = 1.0) -> "DeviceStats":
        """Return the means over both, the other's devices weighted by `weight`.

        Statistics with a value that is not finite are ignored.
        """
        if not all(map(isfinite, other)):
            return self
        ready_air_s = max(self.ready_air_s, other.ready_air_s)
        share = weight * other.devices
        if not share > 0:
            return self._replace(ready_air_s=ready_air_s)
        devices = self.devices + share

        def mean(mine: float, theirs: float) -> float:
            return (self.devices * mine + share * theirs) / devices

        return DeviceStats(
            devices,
            inverse_local_steps=mean(self.inverse_local_steps, other.inverse_local_steps),
            loss=mean(self.loss, other.loss),
            ready_air_s=ready_air_s,
        )

    def write(self, side: Bytes) -> None:
        """Write the statistics to the start of a frame's side information."""
        side[:STATS_BYTES].view("<f4")[:] = self

    @classmethod
    def read(cls, side: Bytes) -> Self:
        """Read the statistics from the start of a frame's side information."""
        return cls(*side[:STATS_BYTES].view("<f4").astype(np.float64).tolist())


STATS_BYTES = 4 * len(DeviceStats._fields)
STATS_BITS = 8 * STATS_BYTES
