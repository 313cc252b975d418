"""P1: the fitted rule with plain and with normalised updates, and without its fit, against fixed steps."""

from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

import hearsay
from hearsay.papers.comparison import Arm, Comparison, Measured, Shown, Table, written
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
from hearsay.papers.comparisons.p1.closed_form import TOLERANCE
from hearsay.papers.curves import INK, dots, dress, panels
from hearsay.papers.verdicts import LEAST_GAIN, Case, judge
from hearsay.settings import Settings

PLAIN = "fitted, plain"
NO_FIT = "no fit, plain"
NORMALISED = "fitted, normalised"
RULES = (PLAIN, NO_FIT, NORMALISED)
PILOT_SEEDS = (11, 12, 13)


class Scenario(NamedTuple):
    """Devices and data on which the rules are compared."""

    settings: Settings
    planned_rounds: int
    """The rounds with which the fitted rule begins, from `hearsay plan`. The arm without a fit keeps them."""
    has_unequal_budgets: bool = False
    """Whether one budget differs so much that the rule should be ahead of any fixed number."""


def fitted_against_fixed(
    file: Path, scenarios: Mapping[str, Scenario], *, local_steps: Sequence[int], seeds: Sequence[int]
) -> Comparison:
    """Compare three untuned rules with the best of some fixed numbers of local steps, in each scenario."""
    base = hearsay.load_experiment(file)
    plain: Settings = {"training.averaging": "plain"}
    arms = []
    for name, (settings, rounds, _) in scenarios.items():
        spread, fixed = both_arms(settings, rounds=(rounds,), local_steps=local_steps, suffix=f", {name}")
        fitted: Settings = {**spread.settings, "training.step_rule": "fitted", "rounds": UNLIMITED}
        arms.append(Arm(f"{PLAIN}, {name}", {**fitted, **plain}))
        arms.append(Arm(f"{NO_FIT}, {name}", {**spread.settings, **plain}))
        arms.append(Arm(f"{NORMALISED}, {name}", {**fitted, "training.averaging": "normalised"}))
        arms.append(fixed)
    return Comparison(
        name=f"fitted-{base.name.removeprefix('p1-')}",
        title=f"The fitted rule against fixed local steps ({base.name})",
        text=f"{base.devices} devices average by {base.aggregation.kind}. The fitted arms measure the drift, "
        f"and choose their rounds; they differ in `training.averaging`. The arm `{NO_FIT}` spreads its "
        f"budgets over the rounds with which `{PLAIN}` begins. Only the arm `{FIXED}` is tuned.",
        file=file,
        arms=tuple(arms),
        seeds=tuple(seeds),
        show=partial(_show, scenarios),
        pilot=accuracy_pilot(PILOT_SEEDS),
    )


def _show(scenarios: Mapping[str, Scenario], measured: Measured) -> Shown:
    gains: dict[str, list[hearsay.Estimate | None]] = {arm: [] for arm in (*RULES, FIXED)}
    rows = []
    verdicts = []
    for name, scenario in scenarios.items():
        fixed = f"{FIXED}, {name}"
        _, at_end = better_end(measured, fixed)
        for arm, found in gains.items():
            own = f"{arm}, {name}"
            found.append(None if arm == FIXED else hearsay.estimate(measured.differences(own, fixed, at_end)))
            rows.append((own, written(found[-1]), *measured.cells(own, at_end, num_rounds, mean_local_steps)))
        claims = [
            (fixed, -TOLERANCE, f"is at most {TOLERANCE:g} less accurate than the best fixed number"),
            (f"{NO_FIT}, {name}", LEAST_GAIN, "is more accurate with its fit than without"),
        ]
        if scenario.has_unequal_budgets:
            claims.append((fixed, LEAST_GAIN, "is more accurate than the best fixed number"))
        for other, low, claim in claims:
            case = Case("accuracy gained", measured.differences(f"{PLAIN}, {name}", other, at_end), low=low)
            verdicts.append(judge(f"The plain rule {claim} ({name})", [case], num_claims=len(scenarios)))
    figure, [axes] = panels(1, height=4.2)
    dress(axes, "accuracy gained over the best fixed number", "mean and 95 % interval, paired by seed", "")
    dots(axes, list(scenarios), {rule: gains[rule] for rule in RULES})
    axes.axvline(0, color=INK, linewidth=1)
    return Shown(
        figure=figure,
        caption="Accuracy is the mean over all devices, so one that has left counts with its last model. "
        "Fixed steps have the better of their two ends. Verdicts are corrected for the number of scenarios.",
        table=Table(("arm", "accuracy gained", "accuracy", "rounds", "local steps", "seeds"), rows),
        verdicts=(*verdicts, no_violation(measured)),
    )
