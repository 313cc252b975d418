"""P1: adaptive local steps within each device's budgets against fixed numbers, at equal energy."""

from collections.abc import Mapping, Sequence
from functools import partial
from math import fsum, isnan
from pathlib import Path

import hearsay
from hearsay.papers.comparison import (
    PILOT_SEEDS,
    Arm,
    Comparison,
    Measured,
    Pilot,
    Quantity,
    Run,
    Shown,
    Table,
    accuracy,
    worst_score,
    written,
)
from hearsay.papers.curves import bars, dots, dress, panels
from hearsay.papers.verdicts import Case, Verdict, judge, judge_count
from hearsay.settings import Settings
from protocol.radio.hardware import fleet

ADAPTIVE, FIXED = "adaptive", "fixed"
UNLIMITED = 100_000
"""More rounds than any budget allows."""
ROUNDING = 1e-9
"""Share of a budget by which sums of energy may differ due to rounding."""


def adaptive_against_fixed(
    file: Path,
    settings: Settings | None = None,
    *,
    rounds: Sequence[int],
    local_steps: Sequence[int],
    seeds: Sequence[int],
    pilot_seeds: Sequence[int] = PILOT_SEEDS,
) -> Comparison:
    """Compare adaptive local steps with the best fixed number of them, under the same budgets.

    rounds, local_steps: the candidates of the adaptive and of the fixed arm.
    """
    base = hearsay.load_experiment(file, settings)
    data = base.data
    skew = f" {data.dirichlet_alpha:g}" if data.partition == "dirichlet" else ""
    return Comparison(
        name=f"adaptive-{base.name.removeprefix('p1-')}",
        title=f"Adaptive local steps against fixed ones, at equal energy ({base.name})",
        text=f"{base.devices} heterogeneous devices with non-IID data ({data.partition}{skew}), each "
        f"with its own energy budget, average by {base.aggregation.kind}. With `adaptive`, every device "
        "spreads its remaining energy over the remaining rounds. With a fixed number of local steps there "
        "are two ways to end. Either each device continues until its budget pays for no further exchange, "
        "and leaves the others; or all devices stop when the first one has to leave. In the second case all "
        "devices have the same model, which is better if the remaining ones would learn only from each "
        "other. Each arm has one setting to tune, the rounds or the local steps, and both have the same "
        "budgets and learning rate. **Only the budgets limit the local steps, not the convergence bound**: "
        "nothing reduces them if they drift towards a device's own few labels.",
        file=file,
        arms=both_arms(settings or {}, rounds=rounds, local_steps=local_steps),
        seeds=tuple(seeds),
        show=_show_fixed,
        pilot=accuracy_pilot(pilot_seeds),
    )


def both_arms(
    settings: Settings, *, rounds: Sequence[int], local_steps: Sequence[int], suffix: str = ""
) -> tuple[Arm, Arm]:
    """Return the adaptive and the fixed arm with their candidates; suffix: of their names."""
    # After a device has left, as many do with fixed steps, the others would gossip until the next schedule.
    common = {**settings, "aggregation.epoch_rounds": 1}
    adaptive: list[Settings] = [{"rounds": one} for one in rounds]
    fixed: list[Settings] = [{"training.local_steps": one} for one in local_steps]
    return (
        Arm.tuned(ADAPTIVE + suffix, {**common, "training.local_steps": "adaptive"}, adaptive),
        Arm.tuned(FIXED + suffix, {**common, "rounds": UNLIMITED}, fixed),
    )


def accuracy_pilot(seeds: Sequence[int]) -> Pilot:
    """Return the pilot that chooses by accuracy: for fixed local steps, that at the better end of a run."""

    def at_better_end(run: Run) -> float | None:
        if run.experiment.training.is_adaptive:
            return accuracy(run)
        return max((found for end in ENDS.values() if (found := end(run)) is not None), default=None)

    return Pilot(tuple(seeds), "accuracy", at_better_end)


def better_end(measured: Measured, fixed: str) -> tuple[str, Quantity]:
    """Return the name of the end at which a fixed arm is more accurate, and the accuracy of both arms."""

    def mean(end: str) -> float:
        found = measured.estimate(fixed, ENDS[end])
        return 0.0 if found is None else found.mean

    end = max(ENDS, key=mean)
    return end, lambda run: ENDS[end](run) if run.arm == fixed else accuracy(run)


def adaptive_over_schemes(file: Path, schemes: Mapping[str, Settings], *, seeds: Sequence[int]) -> Comparison:
    """Compare kinds of aggregation under the same budgets: energy saved on exchanges buys local steps."""
    base = hearsay.load_experiment(file)
    return Comparison(
        name=f"schemes-{base.name.removeprefix('p1-')}",
        title=f"Adaptive local steps by kind of aggregation, at equal energy ({base.name})",
        text=f"{base.devices} heterogeneous devices, with the same budgets in every arm, choose their local "
        f"steps in each of {base.rounds} rounds. A cheaper exchange leaves more energy for local steps.",
        file=file,
        arms=tuple(
            Arm(name, {"training.local_steps": "adaptive", **changes}) for name, changes in schemes.items()
        ),
        seeds=tuple(seeds),
        show=partial(_show_schemes, tuple(schemes)),
    )


def _show_fixed(measured: Measured) -> Shown:
    end, at_end = better_end(measured, FIXED)
    verdicts = [
        judge(
            f"Adaptive local steps are at least as accurate as the best fixed number ({end})",
            [Case("accuracy gained", measured.differences(ADAPTIVE, FIXED, at_end), low=0.0)],
        ),
        judge(
            "The worst device is at least as accurate as with that number, where each one continues until "
            "its own budget is spent",
            [Case("accuracy gained", measured.differences(ADAPTIVE, FIXED, worst_score), low=0.0)],
        ),
        no_violation(measured),
    ]
    return _shown(
        (ADAPTIVE, FIXED),
        measured,
        ENDS,
        verdicts,
        "The better end of the fixed number is selected afterwards, by test accuracy, which favours it.",
    )


def _show_schemes(schemes: Sequence[str], measured: Measured) -> Shown:
    cheapest, worst_case = schemes[0], schemes[-1]
    return _shown(
        schemes,
        measured,
        {"accuracy": accuracy},
        [
            judge(
                f"With {cheapest} devices afford more local steps than with {worst_case}",
                [Case("ratio", measured.ratios(cheapest, worst_case, mean_local_steps), low=1.0)],
            ),
            judge(
                f"With {cheapest} they are at least as accurate as with {worst_case}",
                [Case("accuracy gained", measured.differences(cheapest, worst_case, accuracy), low=0.0)],
            ),
            no_violation(measured),
        ],
        "Local steps per device and round, over the rounds in which a device took part.",
    )


def _shown(
    arms: Sequence[str],
    measured: Measured,
    ends: Mapping[str, Quantity],
    verdicts: Sequence[Verdict],
    caption: str,
) -> Shown:
    figure, [left, right] = panels(2)
    dress(left, "test accuracy with equal budgets", "accuracy, mean over devices", "")
    dress(
        right,
        "local steps within the budgets",
        "local steps per device and round",
        "",
        aside="mean and 95 % interval",
    )
    dots(left, arms, {end: measured.estimates(arms, quantity) for end, quantity in ends.items()})
    bars(right, arms, measured.estimates(arms, mean_local_steps))
    columns: dict[str, Quantity] = {
        **ends,
        "worst device": worst_score,
        "local steps": mean_local_steps,
        "rounds": num_rounds,
        "left early": lambda run: float(len(run.summary.devices_left)),
        "budget used": _budget_used,
    }
    return Shown(
        figure=figure,
        caption=caption,
        table=Table(
            head=("arm", *columns, "most used", "seeds"),
            rows=[
                (
                    arm,
                    *(written(measured.estimate(arm, quantity)) for quantity in columns.values()),
                    f"{max(measured.values(arm, _most_used), default=0.0):.4f}",
                    f"{len(measured.of(arm))}",
                )
                for arm in arms
            ],
        ),
        verdicts=tuple(verdicts),
        notes=(
            "Accuracies are those of the final models. Rounds: of the device that took part longest. Left "
            "early: number of devices. Budget used: share of the sum of all budgets. Most used: largest "
            "share of its own budget that any device spent in any run.",
        ),
    )


def no_violation(measured: Measured) -> Verdict:
    """Judge the claim that budgets hold, in joules and in seconds."""
    return judge_count(
        "No device spends more than its budget",
        [_violations(run) for run in measured.runs],
        noun="violated budget",
    )


def _violations(run: Run) -> int:
    """Count exceeded budgets of all devices, in joules and in seconds."""
    devices = fleet(run.experiment)
    spent = zip(run.devices["joules"], run.devices["air_s"], devices, strict=True)
    return sum(
        (joules > own.budget_j * (1 + ROUNDING)) + (air_s > own.budget_air_s * (1 + ROUNDING))
        for joules, air_s, own in spent
    )


def _budget_used(run: Run) -> float:
    return fsum(run.summary.joules_per_device) / fsum(hardware.budget_j for hardware in fleet(run.experiment))


def _most_used(run: Run) -> float:
    devices = fleet(run.experiment)
    return max(
        joules / own.budget_j for joules, own in zip(run.summary.joules_per_device, devices, strict=True)
    )


def _when_the_first_leaves(run: Run) -> float | None:
    """Return the mean test accuracy after the last round in which all devices took part.

    It is the mean over devices that measured it then; a device that leaves always does. After exact averaging
    all devices have the same model.
    """
    last = min(run.history.ended.rounds) - 1
    rounds = run.rounds[(run.rounds["round"] == last) & run.rounds["device"].isin(run.history.survivors)]
    found = rounds["accuracy"].mean()
    return None if isnan(found) else float(found)


def num_rounds(run: Run) -> float:
    """Return the rounds of the device that took part longest."""
    return float(max(run.history.ended.rounds))


def mean_local_steps(run: Run) -> float | None:
    """Return the local steps per device and round."""
    return None if run.rounds.empty else float(run.rounds["local_steps"].mean())


ENDS: Mapping[str, Quantity] = {
    "each until its own budget is spent": accuracy,
    "all until the first has to leave": _when_the_first_leaves,
}
"""Ways to end a run with fixed local steps, and the accuracy at that time."""
