"""Section `budget` of an experiment: limits of simulated joules and seconds."""

from collections.abc import Iterator
from math import inf, isfinite
from typing import Annotated, Literal

from pydantic import Field

from protocol.experiment.base.condition import When
from protocol.experiment.base.custom_component import Options, OrCustom
from protocol.experiment.base.per_device import Each, PerDevice, least
from protocol.experiment.base.section import Section


class Budget(Section):
    """Budgets of simulated energy and time, where `inf` means no limit; see `hearsay docs budgets`."""

    joules: Annotated[PerDevice, Each(ge=0)] = inf
    """One device's energy budget for the whole run, for computing, transmitting, receiving and idling.
    With `harvest_joules`, it is the initial charge of its battery, which may be 0, and `inf` is mains
    power."""
    seconds: Annotated[PerDevice, Each(gt=0)] = inf
    """Simulated time by which one device must have finished."""
    run_joules: Annotated[float, Field(gt=0)] = inf
    """Energy budget of all devices together. Each gets an equal share, at most its own `joules`."""
    run_seconds: Annotated[float, Field(gt=0)] = inf
    """Simulated time by which every device must have finished, even if its own `seconds` allows more."""
    harvest_joules: OrCustom[Annotated[PerDevice | Literal["none"], Each(ge=0, le=1e12, word="none")]] = (
        "none"
    )
    """Energy that charges a device's battery at the end of each round. A device whose battery cannot pay for
    a round then rests, instead of leaving the run. A custom function returns this energy for a `device` and a
    `round`, and can draw from `rng`."""
    capacity_joules: Annotated[PerDevice, Each(gt=0), When("harvest_joules != none")] = inf
    """The most energy that a battery holds, also at the start."""
    options: Options = ()
    """Options of a custom harvest; a file has them beside its name."""

    @property
    def recharges(self) -> bool:
        """Whether `joules` is the charge of a battery, and no limit for the run."""
        return self.harvest_joules != "none"

    @property
    def limited(self) -> list[str]:
        """Keys that set a limit for the whole run."""
        limits: dict[str, PerDevice] = {
            "joules": inf if self.recharges else self.joules,
            "seconds": self.seconds,
            "run_joules": self.run_joules,
            "run_seconds": self.run_seconds,
        }
        return [key for key, limit in limits.items() if isfinite(least(limit))]

    def _conflicts(self) -> Iterator[str]:
        if self.recharges and not isfinite(least(self.joules)):
            yield "budget.harvest_joules: needs a battery; set budget.joules to its initial charge"
        if not self.recharges and not least(self.joules):
            yield "budget.joules: must be greater than 0, unless budget.harvest_joules recharges a battery"
