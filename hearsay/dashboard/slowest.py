"""Finds the straggler: the device that the others wait for.

Rounds take equally long on all devices, since they wait for each other. So what counts is a device's own
work: its round without waiting, on the host's clock, or its computing on the simulated one. A busy host
delays all devices by chance, so there a device must be far slower than the others, or slower in nearly every
round.
"""

from collections.abc import Iterator
from dataclasses import dataclass

import numpy as np

from hearsay.dashboard.stage_times import Figures
from protocol.arrays import Floats
from protocol.wording import duration

FAR_RATIO = 2.0
"""How many times the usual work a device must have to stand out by its mean."""
STEADY_RATIO = 1.25
"""The same for its median, if nine in ten of its rounds are above the usual one, too."""
STEADY_ROUNDS = 10
SIMULATED_RATIO = 1.1
MIN_SHARE = 0.1
"""Share of a round that its lead on the host must explain."""
MIN_LEAD_WALL_S = 0.1
"""Least lead over all rounds together."""


@dataclass(frozen=True)
class Slowest:
    """The slowest device, None if none stands out, and a sentence about it."""

    device: int | None
    text: str


@dataclass(frozen=True)
class _Lead:
    """The device with the most seconds."""

    device: int
    own_s: float
    usual_s: float
    """Median of the others."""

    @classmethod
    def of(cls, seconds: Floats) -> "_Lead":
        device = int(np.nanargmax(seconds))
        return cls(device, float(seconds[device]), float(np.nanmedian(np.delete(seconds, device))))

    @property
    def ratio(self) -> float:
        return self.own_s / max(self.usual_s, 1e-12)

    def told(self, what: str) -> str:
        return f"{what} {duration(self.own_s)} per round, the others {duration(self.usual_s)}"


def find_slowest(wall_s: Figures, compute_air_s: Floats, rounds: int) -> Slowest:
    """Return the slowest device after so many rounds.

    compute_air_s: mean of the rounds in which it trained, by device; NaN without any.
    """
    if np.isfinite(wall_s["work"]["mean"]).sum() < 2:
        return Slowest(None, "Fewer than two devices have completed a round.")
    found: list[tuple[_Lead, str]] = []
    if host := next(_leads_on_host(wall_s, rounds), None):
        waiting_s, all_s = (
            np.nansum(np.delete(wall_s[name]["mean"], host.device)) for name in ("wait", "round")
        )
        share = waiting_s / max(all_s, 1e-12)
        found.append((host, f"wall-clock time: {host.told('it works')}. They wait {share:.0%} of the time."))
    if (
        np.isfinite(compute_air_s).sum() > 1
        and (simulated := _Lead.of(compute_air_s)).ratio >= SIMULATED_RATIO
    ):
        found.append((simulated, f"simulated time: {simulated.told('it computes')}."))
    if not found:
        told = _Lead.of(wall_s["work"]["mean"]).told("The slowest device works")
        return Slowest(None, f"{told}.")
    found.sort(key=lambda one: -one[0].ratio)
    sentences = [f"Device {lead.device} is the slowest in {why}" for lead, why in found]
    return Slowest(found[0][0].device, " ".join(sentences))


def _leads_on_host(wall_s: Figures, rounds: int) -> Iterator[_Lead]:
    work = wall_s["work"]
    mean, median = _Lead.of(work["mean"]), _Lead.of(work["p50"])
    is_steady = rounds >= STEADY_ROUNDS and work["p10"][median.device] >= median.usual_s
    for lead, figure, stands_out in (
        (mean, "mean", mean.ratio >= FAR_RATIO),
        (median, "p50", median.ratio >= STEADY_RATIO and is_steady),
    ):
        needed_s = max(MIN_SHARE * np.nanmedian(wall_s["round"][figure]), MIN_LEAD_WALL_S / rounds)
        if stands_out and lead.own_s - lead.usual_s >= needed_s:
            yield lead
