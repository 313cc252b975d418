"""Pilot runs: the candidates of a comparison's arms, among which `hearsay.Tuning` chooses."""

from dataclasses import replace

import hearsay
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
    chosen = (_with(arm, _best(_tuning(arm, pilot, measured))) for arm in comparison.arms)
    arms = (replace(one, name=arm.name) for one, arm in zip(chosen, comparison.arms, strict=True))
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
                _chosen(_tuning(arm, pilot, measured), candidate),
            )
            for arm in comparison.arms
            for candidate in arm.candidates
        ],
    )


def _tuning(arm: Arm, pilot: Pilot, measured: Measured) -> hearsay.Tuning:
    runs = (measured.of(_with(arm, candidate).name) for candidate in arm.candidates)
    scores = [[pilot.quantity(own[seed]) if seed in own else None for seed in pilot.seeds] for own in runs]
    return hearsay.Tuning(arm.candidates, scores, pilot.higher_is_better)


def _best(tuning: hearsay.Tuning) -> Settings:
    """Return the best candidate, or the first if all have lost, so that the page still has the arm."""
    return tuning.best or next(iter(tuning.candidates), {})


def _chosen(tuning: hearsay.Tuning, candidate: Settings) -> str:
    if candidate is not _best(tuning):
        return ""
    if tuning.best is None:
        return "yes, although all have lost"
    return "yes, at an end of the range" if tuning.keys_at_end else "yes"


def _with(arm: Arm, candidate: Settings) -> Arm:
    return Arm(f"{arm.name}, {_text(candidate)}", {**arm.settings, **candidate}, earlier=arm.earlier)


def _text(candidate: Settings) -> str:
    return ", ".join(one.removeprefix("training.") for one in overrides(candidate))
