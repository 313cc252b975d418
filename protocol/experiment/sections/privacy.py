"""Section `privacy` of an experiment: DP-SGD on each device."""

from collections.abc import Iterator
from math import inf
from typing import Annotated

from pydantic import Field

from protocol.experiment.base.section import Section

LEAST_NOISE = 0.1
"""With less, a single step has an epsilon of dozens."""


class Privacy(Section):
    """Differential privacy of each device's training samples, by DP-SGD; see `hearsay docs privacy`."""

    noise_multiplier: Annotated[float, Field(ge=0, le=10_000)] = 0.0
    """Standard deviation of the noise on a batch's sum of gradients, divided by `clip_norm`. It is at least
    0.1, or 0 to disable privacy."""
    clip_norm: Annotated[float, Field(gt=0, allow_inf_nan=False)] = 1.0
    """L2 norm C to which the gradient of each sample is clipped."""
    delta: Annotated[float, Field(gt=0, lt=1)] = 1e-5
    """The delta for which epsilon is reported. Keep it well below 1 / (samples of a device)."""
    max_epsilon: Annotated[float, Field(gt=0)] = inf
    """Privacy budget of each device. Once a local step would exceed it, the device only mixes."""
    secret: bool = False
    """Whether batches, noise and dropout use the operating system's randomness instead of the seed, and
    training losses stay on the device. The guarantee requires this; runs are then not reproducible."""

    @property
    def is_on(self) -> bool:
        """Whether local steps are private."""
        return self.noise_multiplier > 0

    def _conflicts(self) -> Iterator[str]:
        if 0 < self.noise_multiplier < LEAST_NOISE:
            yield (
                f"privacy.noise_multiplier = {self.noise_multiplier:g}: is too small to protect the samples; "
                f"set at least {LEAST_NOISE}, or 0 for no privacy"
            )
