"""P1: local steps from the convergence bound, with fitted or worst-case coefficients, against fixed ones."""

from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from statistics import fmean

import hearsay
from hearsay.papers.comparison import (
    PILOT_SEEDS,
    Arm,
    Comparison,
    Measured,
    Run,
    Shown,
    Table,
    written,
)
from hearsay.papers.comparisons.p1.adaptive import (
    FIXED,
    UNLIMITED,
    accuracy_pilot,
    better_end,
    both_arms,
    mean_local_steps,
    no_violation,
    num_rounds,
)
from hearsay.papers.comparisons.p1.budgets import Candidates, scaled_budget
from hearsay.papers.curves import dots, dress, panels
from hearsay.papers.verdicts import Case, judge
from hearsay.settings import Settings
from protocol.radio.hardware import fleet

FITTED, WORST_CASE = "fitted", "worst-case constants"
ARMS = (FITTED, WORST_CASE, FIXED)
TOLERANCE = 0.01
"""Accuracy that a rule without a sweep may lose against the best fixed number."""


def closed_form(
    file: Path,
    constants: Mapping[str, float],
    tried: Candidates,
    *,
    budgets: Sequence[str],
    seeds: Sequence[int],
    pilot_seeds: Sequence[int] = PILOT_SEEDS,
) -> Comparison:
    """Compare both rules that follow from the bound with fixed local steps, under some kinds of budget.

    constants: of `[theory]`. tried: the rounds of the worst-case arm, and the steps of the fixed one.
    """
    base = hearsay.load_experiment(file)
    theory = {f"theory.{name}": value for name, value in constants.items()}
    arms = []
    for kind in budgets:
        budget: Settings = {**scaled_budget(base, kind, 1.0), "transport.kind": "memory"}
        spread, fixed = both_arms(budget, **tried._asdict(), suffix=f", {kind}")
        rule: Settings = {"training.step_rule": "fitted", "training.averaging": "normalised"}
        fitted: Settings = {**rule, **spread.settings, "rounds": UNLIMITED}
        worst_case = Arm(f"{WORST_CASE}, {kind}", {**spread.settings, **theory}, spread.candidates)
        arms += [Arm(f"{FITTED}, {kind}", fitted), worst_case, fixed]
    return Comparison(
        name=f"closed-form-{base.name.removeprefix('p1-')}",
        title=f"Local steps from the convergence bound against fixed ones ({base.name})",
        text=f"{base.devices} heterogeneous devices with non-IID data average by {base.aggregation.kind}. "
        f"The arm `{FITTED}` measures the drift in its first rounds, pays for that from its budgets, and "
        f"chooses rounds and steps; nothing is tuned. The arm `{WORST_CASE}` limits its steps by the bound "
        "with the constants of `hearsay plan --calibrate 3`, which it gets for free, and has its rounds "
        f"tuned. The arm `{FIXED}` has its local steps tuned.",
        file=file,
        arms=tuple(arms),
        seeds=tuple(seeds),
        show=partial(_show, tuple(budgets)),
        pilot=accuracy_pilot(pilot_seeds),
    )


def _show(budgets: Sequence[str], measured: Measured) -> Shown:
    figure, [left, right] = panels(2)
    dress(left, "test accuracy", "mean and 95 % interval", "")
    dress(right, "share of the tighter budget that is spent", "mean over devices", "")
    cases: dict[str, list[Case]] = {arm: [] for arm in ARMS}
    accuracies: dict[str, list[hearsay.Estimate | None]] = {arm: [] for arm in ARMS}
    rows = []
    for kind in budgets:
        _, at_end = better_end(measured, f"{FIXED}, {kind}")
        for arm in ARMS:
            name = f"{arm}, {kind}"
            gains = measured.differences(name, f"{FIXED}, {kind}", at_end)
            cases[arm].append(Case(f"accuracy gained, budget of {kind}", gains, low=-TOLERANCE))
            accuracies[arm].append(measured.estimate(name, at_end))
            gain = written(None if arm == FIXED else hearsay.estimate(gains))
            rows.append((name, gain, *measured.cells(name, at_end, num_rounds, mean_local_steps, _spent)))
    dots(left, budgets, accuracies)
    dots(right, budgets, {arm: measured.estimates((f"{arm}, {k}" for k in budgets), _spent) for arm in ARMS})
    right.set_xlim(0, 1.05)
    claim = (
        f"coefficients, the bound's choice is at most {TOLERANCE:g} less accurate than the best fixed number"
    )
    return Shown(
        figure=figure,
        caption="Fixed local steps have the accuracy of the better of their two ends: when the first device "
        "has to leave, or the last. Their rounds and spending are those of the last.",
        table=Table(("arm", "accuracy gained", "accuracy", "rounds", "local steps", "spent", "seeds"), rows),
        verdicts=(
            judge(f"With fitted {claim}", cases[FITTED]),
            judge(f"With worst-case {claim}", cases[WORST_CASE]),
            no_violation(measured),
        ),
    )


def _spent(run: Run) -> float:
    """Return the share of its tighter budget that a device has spent, mean over devices."""
    spent = zip(run.devices["joules"], run.devices["air_s"], fleet(run.experiment), strict=True)
    return fmean(own.budget.share_spent(joules, air_s) for joules, air_s, own in spent)
