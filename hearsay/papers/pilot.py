"""Pilot runs: they tune the arms of a comparison, on seeds that its verdicts do not use."""

from dataclasses import replace
from math import inf, isfinite
from statistics import fmean

from hearsay.papers.comparison import Arm, Comparison, Measured, Pilot, Table, written
from hearsay.settings import Settings, overrides


def pilot_of(comparison: Comparison) -> Comparison:
    """Return the pilot runs of a comparison, with one arm for each candidate; it may have none.

    It also has the earlier arms that these need. If one of them is tuned, its middle candidate stands for it.
    """
    middle = {
        arm.name: _with(arm, arm.candidates[len(arm.candidates) // 2]).name
        for arm in comparison.arms
        if arm.candidates
    }
    arms: list[Arm] = []
    for arm in reversed(comparison.arms):
        is_needed = any(arm.name in later.earlier.values() for later in arms)
        linked = replace(arm, earlier={key: middle.get(one, one) for key, one in arm.earlier.items()})
        arms[:0] = [_with(linked, candidate) for candidate in arm.candidates] or [linked] * is_needed
    return replace(
        comparison,
        name=f"{comparison.name}-pilot",
        arms=tuple(arms),
        seeds=comparison.pilot.seeds if comparison.pilot else (),
        pilot=None,
    )


def tuned(comparison: Comparison, measured: Measured) -> Comparison:
    """Return the comparison with the best candidate of each arm, given the finished runs of its pilot."""
    if (pilot := comparison.pilot) is None:
        return comparison
    arms = (replace(_with(arm, _best(arm, pilot, measured)), name=arm.name) for arm in comparison.arms)
    return replace(comparison, arms=tuple(arms))


def pilot_table(comparison: Comparison, measured: Measured) -> Table | None:
    """Return the result of each candidate; None without a pilot."""
    if (pilot := comparison.pilot) is None or not measured.runs:
        return None
    return Table(
        head=("arm", "candidate", pilot.measure, "chosen"),
        rows=[
            (
                arm.name,
                _text(candidate),
                written(measured.estimate(_with(arm, candidate).name, pilot.quantity)),
                _chosen(arm, candidate) if candidate is _best(arm, pilot, measured) else "",
            )
            for arm in comparison.arms
            for candidate in arm.candidates
        ],
    )


def _chosen(arm: Arm, candidate: Settings) -> str:
    is_inside = 0 < arm.candidates.index(candidate) < len(arm.candidates) - 1
    return "yes" if is_inside else "yes, at an end of the range"


def _best(arm: Arm, pilot: Pilot, measured: Measured) -> Settings:
    def quality(candidate: Settings) -> float:
        values = measured.values(_with(arm, candidate).name, pilot.quantity)
        if len(values) < len(pilot.seeds) or not all(map(isfinite, values)):
            return -inf  # a candidate that fails or diverges with one seed must not win with the others
        return fmean(values) if pilot.higher_is_better else -fmean(values)

    return max(arm.candidates, key=quality, default={})


def _with(arm: Arm, candidate: Settings) -> Arm:
    return Arm(f"{arm.name}, {_text(candidate)}", {**arm.settings, **candidate}, earlier=arm.earlier)


def _text(candidate: Settings) -> str:
    return ", ".join(one.removeprefix("training.") for one in overrides(candidate))
