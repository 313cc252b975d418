"""P1: adaptive against fixed local steps, over energy budgets, time budgets and both."""

from collections.abc import Mapping, Sequence
from functools import partial
from itertools import product
from pathlib import Path
from typing import NamedTuple

import hearsay
from hearsay.papers.comparison import PILOT_SEEDS, Comparison, Measured, Shown, Table, written
from hearsay.papers.comparisons.p1.adaptive import (
    ADAPTIVE,
    FIXED,
    accuracy_pilot,
    better_end,
    both_arms,
    no_violation,
)
from hearsay.papers.curves import Curve, draw_curves, dress, panels, ticks_at
from hearsay.papers.verdicts import Case, judge
from hearsay.settings import Settings
from protocol.radio.hardware import fleet

FULL_AIR_S = 30.0
"""Time budget of scale 1. Within the energy budgets alone, the slowest device would need about 80 s."""
KINDS: Mapping[str, tuple[bool, bool]] = {
    "energy": (True, False),
    "time": (False, True),
    "energy and time": (True, True),
}
"""Whether energy and whether time are limited."""


class Candidates(NamedTuple):
    """The rounds of the adaptive arm and the local steps of the fixed arm that the pilot tries."""

    rounds: Sequence[int]
    local_steps: Sequence[int]


def scaled_budget(base: hearsay.Experiment, kind: str, scale: float) -> Settings:
    """Return the settings of one of the KINDS of budget, at a multiple of that of an experiment."""
    has_energy, has_time = KINDS[kind]
    joules = [round(scale * own.budget_j, 6) for own in fleet(base)]
    return {
        "budget.joules": joules if has_energy else float("inf"),
        "budget.seconds": scale * FULL_AIR_S if has_time else float("inf"),
    }


def over_budgets(file: Path, scales: Mapping[float, Candidates], *, seeds: Sequence[int]) -> Comparison:
    """Compare adaptive and fixed local steps under each kind of budget, at several multiples of it."""
    base = hearsay.load_experiment(file)
    return Comparison(
        name="budgets",
        title="Adaptive local steps against fixed ones, over energy and time budgets",
        text=f"{base.devices} devices learn non-IID digits; their local steps differ by factors of 9 in time "
        f"and 6 in energy. At scale 1, each has its own energy budget from {file.name}, or all have "
        f"{FULL_AIR_S:g} s of simulated time, or both. The rounds of the adaptive arm and the local steps of "
        "the fixed arm are set for each budget separately.",
        file=file,
        arms=tuple(
            arm
            for kind, (scale, tried) in product(KINDS, scales.items())
            for arm in both_arms(
                scaled_budget(base, kind, scale),
                rounds=tried.rounds,
                local_steps=tried.local_steps,
                suffix=_suffix(kind, scale),
            )
        ),
        seeds=tuple(seeds),
        show=partial(_show, tuple(scales)),
        pilot=accuracy_pilot(PILOT_SEEDS),
    )


def _show(scales: Sequence[float], measured: Measured) -> Shown:
    figure, axes = panels(len(KINDS))
    figure.set_size_inches(11.2, 3.6)
    rows, verdicts = [], []
    for kind, panel in zip(KINDS, axes, strict=True):
        curves: dict[str, list[hearsay.Estimate | None]] = {ADAPTIVE: [], FIXED: []}
        cases = []
        for scale in scales:
            suffix = _suffix(kind, scale)
            _, at_end = better_end(measured, FIXED + suffix)
            for arm, curve in curves.items():
                curve.append(measured.estimate(arm + suffix, at_end))
            gains = measured.differences(ADAPTIVE + suffix, FIXED + suffix, at_end)
            cases.append(Case(f"accuracy gained at scale {scale:g}", gains, low=0.0))
            found = (*(curve[-1] for curve in curves.values()), hearsay.estimate(gains))
            rows.append((kind, f"{scale:g}", *map(written, found), f"{len(gains)}"))
        claim = f"Under budgets of {kind}, adaptive local steps are at least as accurate as fixed ones"
        verdicts.append(judge(claim, cases))
        dress(panel, f"budget of {kind}", "scale of the budget", "test accuracy")
        draw_curves(panel, [Curve(arm, scales, curve) for arm, curve in curves.items()])
        ticks_at(panel, scales, log=True)
        panel.set_ylim(0, 1)
        panel.legend(loc="lower right")
    return Shown(
        figure=figure,
        caption="Mean and 95 % interval. Fixed local steps are shown at the better of their two ends: when "
        "the first device has to leave, or the last.",
        table=Table(("budget", "scale", ADAPTIVE, FIXED, "accuracy gained", "seeds"), rows),
        verdicts=(*verdicts, no_violation(measured)),
    )


def _suffix(kind: str, scale: float) -> str:
    return f", {kind} x {scale:g}"
