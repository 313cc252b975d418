"""P2: whether links on which packets arrive with a probability of at least p_min meet a target.

p is the probability of arriving in both directions, since only such packets are used on a link. Every arm
sets the bit error rate that gives this p.
"""

from collections.abc import Sequence
from functools import partial
from math import ceil
from pathlib import Path

import hearsay
from hearsay.papers.comparison import Arm, Comparison, Measured, Shown, consensus_distance, packet_success
from hearsay.papers.comparisons.links import P_AXIS, arm_name, equal_weights, with_success
from hearsay.papers.comparisons.p2.complexity import (
    CONSTANTS,
    EPS,
    GRADIENT_AXIS,
    mean_gradient,
    promised_settings,
    training_of,
)
from hearsay.papers.curves import RED, Curve, draw_curves, dress, mark, panels
from hearsay.papers.verdicts import Case, judge
from protocol.theory.gossip.minimum import minimum_success


def target_over_success(
    file: Path, *, successes: Sequence[float], promised_at: float, seeds: Sequence[int]
) -> Comparison:
    """Test p_min of docs/theory.md for the learning rate and the rounds of (20) at p = promised_at.

    successes: the values of p besides p_min itself, where a sufficient condition is nearest to failing.
    """
    settings = promised_settings(hearsay.load_experiment(file), "complete", promised_at)
    base = hearsay.load_experiment(file, settings)
    least = minimum_success(CONSTANTS, training_of(base), equal_weights(base.devices), target=EPS)
    assert least.probability is not None, "(20) meets the target at promised_at"
    p_min = ceil(1000 * least.probability) / 1000  # rounded up, so that it still suffices
    tried = sorted({*successes, p_min}, reverse=True)
    return Comparison(
        name="success",
        title="The least probability of correct communication that guarantees a target",
        text=f"{base.devices} devices in a complete graph have quadratic losses with different minima, and "
        f"exact gradients. They take {base.rounds} rounds at the learning rate "
        f"{base.training.learning_rate:.3g}. By (18) of `hearsay docs theory`, the squared gradient norm, "
        f"averaged over these rounds, is then at most {EPS:g} if p is at least p_min = {p_min:g}. It is "
        "measured at the devices' own models, so devices that do not learn or do not mix miss this target.",
        file=file,
        arms=tuple(Arm(arm_name("", p), {**settings, **with_success(base, p)}) for p in tried),
        seeds=tuple(seeds),
        show=partial(_show, tried, p_min),
    )


def _show(successes: Sequence[float], p_min: float, measured: Measured) -> Shown:
    arms = {arm_name("", p): p for p in successes}
    figure, [axes] = panels(1)
    dress(axes, "gradients and their target", P_AXIS, GRADIENT_AXIS, aside="mean and 95 % interval")
    draw_curves(axes, [Curve("measured", successes, measured.estimates(arms, mean_gradient))])
    axes.plot((p_min, 1), (EPS, EPS), color=RED, label="guaranteed")
    axes.set_ylim(0, 1.15 * axes.get_ylim()[1])  # space for the label of p_min
    mark(axes, p_min, f"p_min = {p_min:g}", colour=RED)
    axes.legend(loc="center right")
    columns = {
        "p measured": packet_success,
        "squared gradient norm": mean_gradient,
        "consensus distance": consensus_distance,
    }
    promised = [arm for arm, p in arms.items() if p >= p_min]
    return Shown(
        figure=figure,
        caption="p_min is sufficient, not necessary: below it, the bound neither guarantees the target nor "
        "predicts that it is missed.",
        table=measured.table(arms, columns),
        verdicts=(
            judge(
                "From p_min on, the mean squared gradient norm meets the target",
                [Case(arm, measured.values(arm, mean_gradient), high=EPS) for arm in promised],
            ),
        ),
    )
