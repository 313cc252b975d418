"""P2: accuracy and consensus over links on which packets arrive with a probability p.

p is the probability of arriving in both directions, since only such packets are used on a link. Every arm
sets the bit error rate that gives this p.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from math import sqrt
from pathlib import Path

from matplotlib.axes import Axes
from matplotlib.figure import Figure

import hearsay
from hearsay.papers.comparison import (
    Arm,
    Comparison,
    Measured,
    Shown,
    Table,
    accuracy,
    consensus_distance,
    packet_success,
    written,
)
from hearsay.papers.comparisons.links import equal_weights, with_success
from hearsay.papers.curves import (
    RED,
    Curve,
    Floats,
    columns,
    draw_curves,
    dress,
    legend,
    log_scale,
    mark,
    panels,
    ticks_at,
)
from hearsay.papers.verdicts import Case, judge
from protocol.theory.bounds import GOSSIP_STEP_LIMIT, drift_power
from protocol.theory.constants import Constants, Training
from protocol.theory.gossip.communication import communication_complexity
from protocol.theory.gossip.contraction import consensus_rate, contraction
from protocol.theory.gossip.minimum import minimum_success, minimum_success_probability

SUCCESSES = (1.0, 0.9, 0.7, 0.5, 0.3, 0.1)
P_AXIS = "p, probability that a packet arrives in both directions"
TOLERANCE = 0.02
"""Loss of accuracy that counts as none."""


def accuracy_over_success(file: Path, *, successes: Sequence[float], seeds: Sequence[int]) -> Comparison:
    """Compare accuracy and consensus over p with p_min and with the limit from bound B2."""
    base = hearsay.load_experiment(file)
    constants = base.theory.constants
    assert constants is not None, "p_min needs a task with known constants"
    return Comparison(
        name="success",
        title="Accuracy and consensus against p, for a task with known constants",
        text=f"Softmax regression on digits, {base.devices} devices in a complete graph, one local step, "
        f"{base.rounds} rounds at the learning rate {base.training.learning_rate:g}. The smoothness L of "
        "this task is known, so the condition of bound B2 (eta <= delta(p) / (4 sqrt(10) L tau)) can be "
        "met, and p_min is the least p that meets it. Below p_min the bound guarantees nothing, but it does "
        "not predict harm either.",
        file=file,
        arms=tuple(Arm(arm_name("", p), with_success(base, p)) for p in successes),
        seeds=tuple(seeds),
        show=partial(_show_success, base, constants, tuple(successes)),
    )


def _show_success(
    base: hearsay.Experiment, constants: Constants, successes: Sequence[float], measured: Measured
) -> Shown:
    weights = equal_weights(base.devices)
    training = training_of(base)
    condition = GOSSIP_STEP_LIMIT * training.learning_rate * constants.smoothness * training.num_local_steps
    p_min = minimum_success_probability(weights, condition)
    allowed = {p: _allowed_distance(constants, training, contraction(weights, p)) for p in successes}
    arms = [arm_name("", p) for p in successes]
    figure, [left, right] = accuracy_and_consensus(measured, P_AXIS, successes, {"measured": arms})
    promised = [p for p in successes if p_min is not None and p >= p_min]
    right.plot(promised, [allowed[p] for p in promised], color=RED, label="bound")
    # Without losses a complete graph agrees exactly: rounding must not stretch the axis by decades.
    drawn, _ = columns([measured.estimate(arm_name("", p), consensus_distance) for p in successes if p < 1])
    if (drawn > 0).any():
        log_scale((right,), low=drawn[drawn > 0].min() / 5, high=5 * max(drawn.max(), *allowed.values()))
    left.set_ylim(0, 1)
    if p_min is not None:
        for axes in (left, right):
            mark(axes, p_min, f"p_min = {p_min:.2f}", colour=RED)
    legend(right, place="upper right")
    quantities = (packet_success, accuracy, consensus_distance)
    return Shown(
        figure=figure,
        caption="At p = 1 devices agree except for rounding, below the range of the right axis. p_min "
        "follows from the bound's condition on the learning rate. Accuracy is shown from 0 to 1, since "
        f"training has only begun after {base.rounds} rounds at such a small learning rate.",
        table=Table(
            head=("p", "p measured", "accuracy", "consensus distance", "bound", "delta(p)"),
            rows=[
                (
                    f"{p:g}",
                    *(written(measured.estimate(arm_name("", p), one)) for one in quantities),
                    f"{allowed[p]:.3g}" if p in promised else "no bound: below p_min",
                    f"{consensus_rate(contraction(weights, p)):.3g}",
                )
                for p in successes
            ],
        ),
        verdicts=(
            judge(
                "From p_min on, the consensus distance is within the bound",
                [
                    Case(f"p = {p:g}", measured.values(arm_name("", p), consensus_distance), high=allowed[p])
                    for p in promised
                ],
            ),
            judge(
                f"From p_min on, accuracy is within {TOLERANCE:g} of that without losses",
                losses_of_accuracy(measured, "", [p for p in promised if p < 1]),
            ),
            judge(
                "With more losses the consensus distance is larger: at p = "
                f"{min(successes):g} at least twice that at p = {most_with_losses(successes):g}",
                [
                    Case(
                        "",
                        measured.ratios(
                            arm_name("", min(successes)),
                            arm_name("", most_with_losses(successes)),
                            consensus_distance,
                        ),
                        low=2.0,
                    )
                ],
            ),
        ),
        notes=(
            *(
                f"Tightness: below p_min, at {case.label}, accuracy is lower than without losses by "
                f"{written(hearsay.estimate(case.values))}. The condition is sufficient, not necessary."
                for case in losses_of_accuracy(measured, "", [p for p in successes if p not in promised])
            ),
            _target_note(base, constants, training, weights),
        ),
    )


def accuracy_and_consensus(
    measured: Measured, x_label: str, x: Sequence[float], lines: Mapping[str, Sequence[str]]
) -> tuple[Figure, list[Axes]]:
    """Draw accuracy and consensus distance side by side; lines: label -> its arm at each x."""
    figure, [left, right] = panels(2)
    dress(left, "test accuracy", x_label, "accuracy", aside="mean and 95 % interval")
    dress(right, "consensus distance", x_label, "L2 distance to the mean parameters")
    for axes, quantity in ((left, accuracy), (right, consensus_distance)):
        curves = [Curve(label, x, measured.estimates(arms, quantity)) for label, arms in lines.items()]
        draw_curves(axes, curves)
        ticks_at(axes, x)
    return figure, [left, right]


def training_of(base: hearsay.Experiment) -> Training:
    """Return the training settings in the bounds, the same for all devices; without momentum."""
    return Training(
        learning_rate=base.training.learning_rate,
        num_devices=base.devices,
        num_local_steps=base.training.nominal_local_steps,
        num_rounds=base.rounds,
    )


def losses_of_accuracy(measured: Measured, line: str, successes: Sequence[float]) -> list[Case]:
    """Return the loss of accuracy at each p, for each seed."""
    return [
        Case(
            f"p = {p:g}",
            measured.differences(arm_name(line, 1.0), arm_name(line, p), accuracy),
            high=TOLERANCE,
        )
        for p in successes
    ]


def _allowed_distance(constants: Constants, training: Training, rho: float) -> float:
    """Return the largest distance from consensus within a round in the proof of B2, root mean square.

    sqrt(eta^2 (80 tau^2 zeta^2 + 40 tau sigma^2)) / delta
    """
    drift = drift_power(constants, training.num_local_steps)
    return training.learning_rate * sqrt(drift) / consensus_rate(rho)


def _target_note(base: hearsay.Experiment, constants: Constants, training: Training, weights: Floats) -> str:
    """Return a note on a target for the gradient, which needs more than the learning rate's condition."""
    target = base.theory.target
    assert target is not None
    eta, k_eps = communication_complexity(
        constants,
        num_devices=training.num_devices,
        num_local_steps=training.num_local_steps,
        consensus_rate=consensus_rate(contraction(weights, 1.0)),
        target=target,
    )
    wanted = minimum_success(
        constants,
        replace(training, learning_rate=eta, num_rounds=k_eps),
        weights,
        target=target,
    ).probability
    return (
        f"A target requires more. To reduce the mean squared gradient norm to {target:g} (it is below 0.5 at "
        f"the start), the bound requires {k_eps:,} rounds at the learning rate {eta:.2g}, even without losses"
        + ("" if wanted is None else f"; with these rounds p_min = {wanted:.2f}")
        + ". The bound is loose: it ranks choices, and does not predict losses."
    )


def most_with_losses(successes: Sequence[float]) -> float:
    """Return the largest p below 1, with which some packets are lost."""
    return max(p for p in successes if p < 1)


def arm_name(line: str, p: float) -> str:
    """Return the name of a line's arm at p."""
    return f"{line}, p = {p:g}" if line else f"p = {p:g}"
