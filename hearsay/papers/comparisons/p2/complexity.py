"""P2: communication complexity: how the rounds to a target grow with packet loss and with a sparser graph."""

from collections.abc import Mapping, Sequence
from functools import partial
from itertools import product
from math import ceil
from pathlib import Path

import hearsay
from hearsay.papers.comparison import Arm, Comparison, Measured, Quantity, Run, Shown
from hearsay.papers.comparisons.links import mixing_weights, snr_db_for
from hearsay.papers.comparisons.p2.scaling import SCORE, SLACK, proportional
from hearsay.papers.comparisons.p2.success import arm_name
from hearsay.papers.curves import PALE, Curve, draw_curves, dress, legend, panels
from hearsay.papers.verdicts import judge
from hearsay.settings import Settings
from protocol.theory.gossip.contraction import consensus_rate, contraction

DECAY_ROUNDS = 8
DECAYING: Settings = {
    "training.learning_rate": 0.5,
    "training.schedule": "inverse_time",
    "training.decay_rounds": DECAY_ROUNDS,
}
ROUNDS: Mapping[str, float] = {"ring": 14, "torus": 8, "complete": 6}
"""Rounds of each graph that suffice at p = 1 for a target of 1; they grow as 1 / (p sqrt(target))."""


def complexity(file: Path, *, successes: Sequence[float], target: float, seeds: Sequence[int]) -> Comparison:
    """Compare the rounds to a target with (20) of docs/theory.md, over graphs and over p."""
    base = hearsay.load_experiment(file)
    arms = tuple(
        Arm(
            arm_name(graph, p),
            {
                **DECAYING,
                "graph.kind": graph,
                "radio.snr_db": snr_db_for(base, p),
                "rounds": ceil(ROUNDS[graph] / (p * target**0.5)),
            },
        )
        for graph, p in product(ROUNDS, successes)
    )
    return Comparison(
        name="complexity",
        title="Communication complexity against packet loss and graph",
        text=f"{base.devices} devices have quadratic losses with different minima, and exact gradients. The "
        f"target is a squared gradient norm of {target:g} at the devices' own models. According to (20) and "
        "(21) of docs/theory.md, the learning rate must be proportional to the consensus rate delta, so that "
        "rounds and bits per link grow as 1 / delta. Here the learning rate is proportional to 1 / "
        f"({DECAY_ROUNDS} + round), which passes through all rates without tuning. The prediction is then "
        f"that {DECAY_ROUNDS} + rounds is proportional to 1 / delta. Only the exponent is tested, not the "
        "constant.",
        file=file,
        arms=arms,
        seeds=tuple(seeds),
        show=partial(_show, tuple(successes), target),
    )


def _show(successes: Sequence[float], target: float, measured: Measured) -> Shown:
    slowness = {  # 1 / delta
        arm_name(graph, p): 1 / consensus_rate(contraction(mixing_weights(run), p))
        for graph, p in product(ROUNDS, successes)
        for run in list(measured.of(arm_name(graph, p)).values())[:1]
    }

    def among(arms: Sequence[str]) -> dict[str, float]:
        return {arm: slowness.get(arm, float("nan")) for arm in arms}

    def shifted(run: Run) -> float | None:
        found = _rounds_to(target, run)
        return None if found is None else DECAY_ROUNDS + found

    by_graph = {graph: among([arm_name(graph, p) for p in successes]) for graph in ROUNDS}
    by_success = {p: among([arm_name(graph, p) for graph in ROUNDS]) for p in successes}
    figure, [axes] = panels(1)
    figure.set_size_inches(7.2, 4.2)
    dress(
        axes, "rounds to the target", "1 / delta", f"{DECAY_ROUNDS} + rounds", aside="mean and 95 % interval"
    )
    draw_curves(
        axes,
        [Curve(graph, list(x.values()), measured.estimates(x, shifted)) for graph, x in by_graph.items()],
    )
    slowest = max(slowness, key=lambda arm: slowness[arm])
    if anchor := measured.estimate(slowest, shifted):
        ends = (anchor.mean / slowness[slowest], anchor.mean)
        axes.plot((1, slowness[slowest]), ends, color=PALE, linewidth=4, alpha=0.4, label="predicted slope")
    axes.set(xscale="log", yscale="log")
    legend(axes, place="upper left")
    columns: dict[str, Quantity] = {
        "1 / delta": lambda run: slowness[run.arm],
        "rounds": partial(_rounds_to, target),
        "kB sent": partial(_kilobytes_to, target),
    }
    within = f"with an exponent within {SLACK:g} of 1"
    return Shown(
        figure=figure,
        caption=f"Each graph has a point for p = {', '.join(f'{p:g}' for p in successes)}, from left to "
        "right. The pale line has the predicted slope, and passes through the last point.",
        table=measured.table(slowness, columns),
        notes=(
            "B2 is stated for the mean model, which here does not depend on the links. Its term in delta "
            "comes from the distance of the devices from that mean, and this distance decides when their own "
            "models meet the target.",
        ),
        verdicts=(
            *(
                judge(
                    f"With packet loss, the rounds on the {graph} graph grow as 1 / delta, {within}",
                    [proportional("exponent", measured, x, shifted)],
                )
                for graph, x in by_graph.items()
            ),
            judge(
                f"With a sparser graph, the rounds grow as 1 / delta, {within}",
                [proportional(f"exponent at p = {p:g}", measured, x, shifted) for p, x in by_success.items()],
            ),
        ),
    )


def _rounds_to(target: float, run: Run) -> int | None:
    """Return the rounds until the mean over devices first meets the target; None if it never does."""
    scores = run.rounds.groupby("round")[SCORE].mean()
    reached = scores.index[scores <= target]
    return int(reached[0]) + 1 if len(reached) else None


def _kilobytes_to(target: float, run: Run) -> float | None:
    rounds = _rounds_to(target, run)
    return (
        None if rounds is None else float(run.rounds["bytes_sent"][run.rounds["round"] < rounds].sum()) / 1e3
    )
