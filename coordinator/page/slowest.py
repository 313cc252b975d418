"""Names the device that the others wait for.

Rounds take equally long on all devices, since they wait for each other. So what counts is a device's own
work: its round without waiting, on the host's clock, or its computing on the modelled one.
"""

from dataclasses import dataclass

import numpy as np

from coordinator.results.thinning import Floats

MIN_RATIO = 2.0
"""How many times as long as the median of the others a device must work to stand out on the host."""
MIN_RATIO_MODELLED = 1.1
"""The same in modelled time, which has no noise."""
MIN_SHARE = 0.2
"""Share of a round that its lead on the host must explain."""
MIN_LEAD_WALL_S = 0.1
"""Its lead over all rounds: a host that is busy delays a process by less."""


@dataclass(frozen=True)
class Slowest:
    """The slowest device, None if none stands out, and a sentence about it."""

    device: int | None
    text: str


@dataclass(frozen=True)
class _Lead:
    device: int
    own_s: float
    usual_s: float
    """Median of the others."""

    @property
    def ratio(self) -> float:
        return self.own_s / self.usual_s if self.usual_s else np.inf

    def told(self, what: str) -> str:
        return f"{what} {_duration(self.own_s)} a round, and the others {_duration(self.usual_s)} (median)"


def find_slowest(round_wall_s: Floats, wait_wall_s: Floats, compute_air_s: Floats, rounds: int) -> Slowest:
    """Return the slowest device; arrays: means of a round by device, NaN if unknown; rounds: their number."""
    host, modelled = _lead(round_wall_s - wait_wall_s), _lead(compute_air_s)
    if host is None:
        return Slowest(None, "No device stands out: fewer than two have done a round.")
    found: list[tuple[_Lead, str]] = []
    needed_s = max(MIN_SHARE * float(np.nanmedian(round_wall_s)), MIN_LEAD_WALL_S / max(rounds, 1))
    if host.ratio >= MIN_RATIO and host.own_s - host.usual_s >= needed_s:
        waiting = np.nansum(np.delete(wait_wall_s, host.device))
        share = waiting / max(np.nansum(np.delete(round_wall_s, host.device)), waiting, 1e-9)
        found.append((host, f"on the host: {host.told('it works')}, which wait {share:.0%} of their time."))
    if modelled and modelled.own_s and modelled.ratio >= MIN_RATIO_MODELLED:
        found.append((modelled, f"in modelled time: {modelled.told('it computes')}."))
    if not found:
        return Slowest(None, f"No device stands out: {host.told('the slowest one works')}.")
    found.sort(key=lambda one: -one[0].ratio)
    sentences = [f"Device {lead.device} is the slowest {why}" for lead, why in found]
    return Slowest(found[0][0].device, " ".join(sentences))


def _lead(seconds: Floats) -> _Lead | None:
    if np.isfinite(seconds).sum() < 2:
        return None
    device = int(np.nanargmax(seconds))
    return _Lead(device, float(seconds[device]), float(np.nanmedian(np.delete(seconds, device))))


def _duration(seconds: float) -> str:
    return f"{seconds * 1e3:.3g} ms" if seconds < 0.9995 else f"{seconds:.4g} s"
