"""Section `privacy` of an experiment: DP-SGD on each device."""

from collections.abc import Iterator
from math import inf
from typing import Annotated, Literal

from pydantic import Field

from protocol.experiment.base.condition import When
from protocol.experiment.base.section import Section

LEAST_NOISE = 0.1
"""With less, a single step has an epsilon of dozens."""


class Privacy(Section):
    """Differential privacy of each device's training samples, by DP-SGD; see `hearsay docs privacy`."""

    epsilon: Annotated[float, Field(ge=0, le=1000)] = 0.0
    """Epsilon of the whole run, per row and not per person. Each device derives its noise from it, and
    never exceeds it. 0 leaves the noise to `noise_multiplier`."""
    noise_for: Annotated[Literal["own_rounds", "all_rounds"], When("epsilon != 0")] = "own_rounds"
    """The rounds over which a device spreads `epsilon`. `own_rounds`: those in which the seed samples it and
    keeps it awake. `all_rounds`: the whole run, so a device that rests has more noise than it needs."""
    noise_multiplier: Annotated[float, Field(ge=0, le=10_000)] = 0.0
    """Standard deviation of the noise on a batch's sum of gradients, divided by `clip_norm`. It is at least
    0.1. If both this and `epsilon` are 0, there is no privacy."""
    clip_norm: Annotated[float, Field(gt=0, allow_inf_nan=False)] = 1.0
    """L2 norm C to which the gradient of each sample is clipped."""
    delta: Annotated[float, Field(gt=0, lt=1)] = 1e-5
    """The delta for which epsilon is reported. Keep it well below 1 / (samples of a device)."""
    max_epsilon: Annotated[float, Field(gt=0)] = inf
    """Privacy budget of each device. Once a local step would exceed it, the device only mixes."""
    secret: bool = True
    """Whether the noise is secret, as the guarantee requires. Batches, noise and dropout then use the
    operating system's randomness instead of the seed, so runs are not reproducible. Training losses stay on
    the device. `false` declares a repeatable simulation, and is chosen for built-in data sets."""
    statistics: Annotated[Literal["coordinator", "local"], When("secret = true")] = "local"
    """Who gets the statistics and a plain hash of the user's data. `coordinator` voids the guarantee, and
    sites refuse it; runs that began before release 0.11 have it."""
    test_scores: Literal["coordinator", "local"] = "local"
    """Who gets the scores on a site's test rows, which have no noise. With `local`, an invited site keeps
    them; simulated devices report them in any case."""

    @property
    def is_on(self) -> bool:
        """Whether local steps are private."""
        return self.noise_multiplier > 0 or self.epsilon > 0

    @property
    def budget(self) -> float:
        """The epsilon that no device exceeds in the run."""
        return min(self.epsilon or inf, self.max_epsilon)

    @property
    def budget_setting(self) -> str:
        """The setting that gives the budget, with its value."""
        return f"privacy.{'epsilon' if self.budget == self.epsilon else 'max_epsilon'} = {self.budget:g}"

    def _conflicts(self) -> Iterator[str]:
        if self.epsilon and self.noise_multiplier:
            yield (
                f"privacy.epsilon = {self.epsilon:g}: determines the noise, and so does "
                f"privacy.noise_multiplier = {self.noise_multiplier:g}; set one of them to 0"
            )
        if 0 < self.noise_multiplier < LEAST_NOISE:
            yield (
                f"privacy.noise_multiplier = {self.noise_multiplier:g}: is too small to protect the samples; "
                f"set at least {LEAST_NOISE}, or 0 for no privacy"
            )
