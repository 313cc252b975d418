"""Section `budget` of an experiment: limits of simulated joules and seconds."""

from math import inf, isfinite
from typing import Annotated

from pydantic import Field

from protocol.experiment.base.per_device import Each, PerDevice, least
from protocol.experiment.base.section import Section


class Budget(Section):
    """Budgets of simulated energy and time, where `inf` means no limit; see `hearsay docs budgets`."""

    joules: Annotated[PerDevice, Each(gt=0)] = inf
    """One device's energy budget for the whole run, for computing, transmitting, receiving and idling."""
    seconds: Annotated[PerDevice, Each(gt=0)] = inf
    """Simulated time by which one device must have finished."""
    run_joules: Annotated[float, Field(gt=0)] = inf
    """Energy budget of all devices together. Each gets an equal share, at most its own `joules`."""
    run_seconds: Annotated[float, Field(gt=0)] = inf
    """Simulated time by which every device must have finished, even if its own `seconds` allows more."""

    @property
    def limited(self) -> list[str]:
        """Keys that set a limit."""
        limits: dict[str, PerDevice] = {
            "joules": self.joules,
            "seconds": self.seconds,
            "run_joules": self.run_joules,
            "run_seconds": self.run_seconds,
        }
        return [key for key, limit in limits.items() if isfinite(least(limit))]
