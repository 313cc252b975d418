"""P2: number of local steps between two exchanges, at equal energy: more steps mean fewer exchanges."""

from collections.abc import Sequence
from functools import partial
from math import fsum
from pathlib import Path

import hearsay
from hearsay.papers.comparison import Arm, Comparison, Measured, Run, Shown, Table, accuracy, total_j
from hearsay.papers.comparisons.links import equal_weights
from hearsay.papers.curves import RED, Curve, draw_curves, dress, mark, panels, ticks_at
from hearsay.papers.verdicts import Case, Verdict, judge
from protocol.radio.hardware import fleet
from protocol.theory.gossip.contraction import contraction
from protocol.theory.gossip.split import Split, SplitCosts, best_split


def local_steps_at_equal_joules(
    file: Path, *, local_steps: Sequence[int], practical_rate: float, seeds: Sequence[int]
) -> Comparison:
    """Compare fixed numbers of local steps, each until the budget is spent, at two learning rates."""
    base = hearsay.load_experiment(file)
    rates = {"bound": base.training.learning_rate, "practice": practical_rate}
    return Comparison(
        name=f"split-{base.name.removeprefix('p2-')}",
        title="Local steps against the cost of exchanges, at equal energy",
        text=f"Every device has the same budget of {base.budget.joules:g} J, and continues until it is "
        "spent. With more local steps between two exchanges there are fewer exchanges. tau* is the best "
        "number for this budget according to bound B2, at the learning rate at which the bound holds, and "
        "with the measured energy of an exchange.",
        file=file,
        arms=tuple(
            Arm(_name(line, tau), {"training.learning_rate": rate, "training.local_steps": tau})
            for line, rate in rates.items()
            for tau in local_steps
        ),
        seeds=tuple(seeds),
        show=partial(_show, base, rates, tuple(local_steps)),
    )


def _show(
    base: hearsay.Experiment, rates: dict[str, float], local_steps: Sequence[int], measured: Measured
) -> Shown:
    figure, [left, right] = panels(2)
    dress(
        left,
        "test accuracy at equal energy",
        "tau, local steps between two exchanges",
        "accuracy",
        aside="mean and 95 % interval",
    )
    dress(right, "energy for computing", "tau, local steps between two exchanges", "share of all energy")
    labels = {line: f"eta = {rate:g}" for line, rate in rates.items()}
    at = {(line, tau): measured.estimate(_name(line, tau), accuracy) for line in rates for tau in local_steps}
    draw_curves(
        left, [Curve(labels[line], local_steps, [at[line, tau] for tau in local_steps]) for line in rates]
    )
    computing = [measured.estimate(_name("bound", tau), _computing_share) for tau in local_steps]
    draw_curves(right, [Curve("computing", local_steps, computing)])
    for axes in (left, right):
        ticks_at(axes, local_steps, log=True)
        axes.set_ylim(0, 1)
        axes.legend(loc="lower right")
    split = _best(base, measured, local_steps)
    if split is not None:
        mark(left, split.num_local_steps, f"tau* = {split.num_local_steps} at {labels['bound']}", colour=RED)
    return Shown(
        figure=figure,
        caption="Right: the share of energy spent on computing; the rest is spent on sending, receiving and "
        "waiting.",
        table=_table(rates, labels, local_steps, measured),
        verdicts=tuple(_verdicts(split, rates, local_steps, measured)),
        notes=(_note(base, rates, split),),
    )


def _table(
    rates: dict[str, float], labels: dict[str, str], local_steps: Sequence[int], measured: Measured
) -> Table:
    return Table(
        head=("learning rate", "tau", "accuracy", "rounds", "energy [J]", "seeds"),
        rows=[
            (
                labels[line],
                f"{tau}",
                *measured.cells(_name(line, tau), accuracy, _rounds, total_j, form=".4g"),
            )
            for line in rates
            for tau in local_steps
        ],
    )


def _verdicts(
    split: Split | None, rates: dict[str, float], local_steps: Sequence[int], measured: Measured
) -> list[Verdict]:
    """Judge tau* at the learning rate of the bound, and many local steps at the practical one."""
    claims = []
    if split is not None:
        near = min(local_steps, key=lambda tau: abs(tau - split.num_local_steps))
        others = [tau for tau in local_steps if tau != near]
        at = {
            tau: measured.differences(_name("bound", near), _name("bound", tau), accuracy) for tau in others
        }
        claims += [
            judge(
                f"tau* (here {near}) is more accurate than one local step, at equal energy",
                [Case("accuracy gained", at.get(1, []), low=0.0)],
            ),
            judge(
                f"tau* (here {near}) is the best of all numbers tried",
                [Case(f"against tau = {tau}", gains, low=0.0) for tau, gains in at.items()],
            ),
        ]
    most = max(local_steps)
    fewer = {
        tau: found.mean
        for tau in local_steps
        if tau < most and (found := measured.estimate(_name("practice", tau), accuracy))
    }
    if fewer:
        best = max(fewer, key=lambda tau: fewer[tau])
        lost = measured.differences(_name("practice", best), _name("practice", most), accuracy)
        claims.append(
            judge(
                f"At eta = {rates['practice']:g} there can be too many local steps: {most} are less accurate "
                f"than {best}, the best smaller number",
                [Case("accuracy lost", lost, low=0.0)],
            )
        )
    return claims


def _best(base: hearsay.Experiment, measured: Measured, local_steps: Sequence[int]) -> Split | None:
    """Return tau* for the measured energy of an exchange."""
    constants = base.theory.constants
    prices = [
        price
        for run in measured.of(_name("bound", min(local_steps))).values()
        for price in [_exchange_j(run)]
    ]
    if constants is None or not prices:
        return None
    own = fleet(base)[0]
    return best_split(
        constants,
        SplitCosts(
            budget=own.budget_j,
            local_step=own.local_step_j + own.idle_power_w * own.local_step_air_s,
            gossip_step=fsum(prices) / len(prices),
        ),
        learning_rate=base.training.learning_rate,
        contraction=contraction(equal_weights(base.devices), 1.0),
        max_gossip_steps=1,
    )


def _note(base: hearsay.Experiment, rates: dict[str, float], split: Split | None) -> str:
    if split is None:
        return "The bound gives no tau* here."
    return (
        f"tau* = {split.num_local_steps} with {split.num_rounds} rounds at eta = {rates['bound']:g}. The "
        "bound holds only for eta <= delta / (4 sqrt(10) L tau), which limits tau*. At "
        f"eta = {rates['practice']:g} it holds for no tau, so there is no tau*."
    )


def _exchange_j(run: Run) -> float:
    """Return the energy of an exchange per device: all energy except computing and idling meanwhile."""
    own = fleet(run.experiment)[0]
    computing = fsum(
        device.compute_j + own.idle_power_w * device.compute_air_s for device in run.history.devices
    )
    return ((run.summary.joules or 0.0) - computing) / run.history.num_reports


def _computing_share(run: Run) -> float | None:
    joules, computing = run.summary.joules, run.summary.joules_compute
    return None if not joules or computing is None else computing / joules


def _rounds(run: Run) -> float:
    return float(run.summary.rounds)


def _name(line: str, tau: int) -> str:
    return f"{line}, tau = {tau}"
