"""P2: communication complexity: whether the rounds of (20) suffice, and how the needed rounds grow."""

from collections.abc import Mapping, Sequence
from functools import partial
from itertools import product
from math import ceil
from pathlib import Path

import numpy as np

import hearsay
from hearsay.papers.comparison import Arm, Comparison, Measured, Quantity, Run, Shown, written
from hearsay.papers.comparisons.links import arm_name, equal_weights, with_success
from hearsay.papers.comparisons.p2.contraction import ring_weights
from hearsay.papers.comparisons.p2.scaling import SCORE, proportional
from hearsay.papers.curves import PALE, Curve, Floats, draw_curves, dress, panels
from hearsay.papers.verdicts import Case, judge
from hearsay.settings import Settings
from protocol.theory.constants import Constants, Training
from protocol.theory.gossip.communication import communication_complexity
from protocol.theory.gossip.contraction import consensus_rate, contraction

DECAY_ROUNDS = 8
DECAYING: Settings = {
    "training.learning_rate": 0.5,
    "training.schedule": "inverse_time",
    "training.decay_rounds": DECAY_ROUNDS,
}
ROUNDS: Mapping[str, float] = {"ring": 14, "torus": 8, "complete": 6}
"""Rounds of each graph that suffice at p = 1 for a target of 1; they grow as 1 / (p sqrt(target))."""
WEIGHTS: Mapping[str, Floats] = {
    "ring": ring_weights(8),
    "torus": (np.kron(np.eye(2), 3 * ring_weights(4)) + np.kron(1 - np.eye(2), np.eye(4))) / 4,
    "complete": equal_weights(8),
}
"""Mixing matrices of eight devices; the torus consists of two rings that are joined device by device."""
EPS, GAP = 0.3, 0.78
"""Target of (20), and the distance of the start from the minimum. The start has twice the target, and devices
without links end at three times the target, so both descent and mixing are needed to meet it."""
CONSTANTS = Constants(smoothness=1.5, gradient_variance=0.0, heterogeneity=1.2, initial_gap=0.55 * GAP**2)
"""Upper bounds for the losses of p2-quadratic.toml."""
GRADIENT_AXIS = "mean squared gradient norm"


def complexity(
    file: Path, *, successes: Sequence[float], promised_at: float, target: float, seeds: Sequence[int]
) -> Comparison:
    """Test (20) of docs/theory.md at p = promised_at, and count the rounds to a target over graphs and p."""
    base = hearsay.load_experiment(file)
    arms = tuple(
        Arm(
            arm_name(graph, p),
            {
                **DECAYING,
                "graph.kind": graph,
                **with_success(base, p),
                "rounds": ceil(ROUNDS[graph] / (p * target**0.5)),
            },
        )
        for graph, p in product(ROUNDS, successes)
    )
    promised = tuple(_promised(base, graph, promised_at) for graph in ROUNDS)
    return Comparison(
        name="complexity",
        title="Communication complexity against packet loss and graph",
        text=f"{base.devices} devices have quadratic losses with different minima, and exact gradients. For "
        f"a target of {EPS:g}, (20) of `hearsay docs theory` gives a learning rate and a number of rounds, "
        "proportional to 1 / delta. It promises that the squared gradient norm, averaged over these rounds, "
        "meets the target. One arm for each graph runs exactly that. The other arms show how tight the "
        f"growth with 1 / delta is: they count the rounds to a squared gradient norm of {target:g}, at a "
        f"learning rate proportional to 1 / ({DECAY_ROUNDS} + round), which passes through all rates without "
        f"tuning. If the bound were tight, {DECAY_ROUNDS} + rounds would be proportional to 1 / delta.",
        file=file,
        arms=(*arms, *promised),
        seeds=tuple(seeds),
        show=partial(_show, tuple(successes), target, [arm.name for arm in promised]),
    )


def _rate(graph: str, p: float) -> float:
    return consensus_rate(contraction(WEIGHTS[graph], p))


def promised_settings(base: hearsay.Experiment, graph: str, p: float) -> Settings:
    """Return a graph and a start, with the learning rate and the rounds that (20) gives for EPS at p."""
    eta, rounds = communication_complexity(
        CONSTANTS,
        num_devices=base.devices,
        num_local_steps=1,
        consensus_rate=_rate(graph, p),
        target=EPS,
    )
    return {"graph.kind": graph, "data.gap": GAP, "training.learning_rate": round(eta, 6), "rounds": rounds}


def _promised(base: hearsay.Experiment, graph: str, p: float) -> Arm:
    settings = {**promised_settings(base, graph, p), **with_success(base, p)}
    return Arm(f"{arm_name(graph, p)}, {settings['rounds']} rounds by (20)", settings)


def training_of(base: hearsay.Experiment) -> Training:
    """Return the training settings in the bounds, the same for all devices; without momentum."""
    return Training(
        learning_rate=base.training.learning_rate,
        num_devices=base.devices,
        num_local_steps=base.training.nominal_local_steps,
        num_rounds=base.rounds,
    )


def _show(successes: Sequence[float], target: float, promised: Sequence[str], measured: Measured) -> Shown:
    slowness = {arm_name(graph, p): 1 / _rate(graph, p) for graph, p in product(ROUNDS, successes)}

    def among(arms: Sequence[str]) -> dict[str, float]:
        return {arm: slowness[arm] for arm in arms}

    def shifted(run: Run) -> float | None:
        found = _rounds_to(target, run)
        return None if found is None else DECAY_ROUNDS + found

    by_graph = {graph: among([arm_name(graph, p) for p in successes]) for graph in ROUNDS}
    by_success = {p: among([arm_name(graph, p) for graph in ROUNDS]) for p in successes}
    figure, [axes] = panels(1, height=4.2)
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
    axes.legend(loc="upper left")
    columns: dict[str, Quantity] = {
        "1 / delta": lambda run: slowness[run.arm],
        "rounds": partial(_rounds_to, target),
        "kB sent": partial(_kilobytes_to, target),
    }
    lines = {f"packet loss on the {graph} graph": x for graph, x in by_graph.items()}
    lines |= {f"a sparser graph at p = {p:g}": x for p, x in by_success.items()}
    exponents = (
        f"{written(hearsay.estimate(proportional(name, measured, x, shifted).values))} for {name}"
        for name, x in lines.items()
    )
    return Shown(
        figure=figure,
        caption=f"Each graph has a point for p = {', '.join(f'{p:g}' for p in successes)}, from left to "
        "right. The pale line has the slope of the bound, and passes through the last point.",
        table=measured.table(slowness, columns),
        notes=(
            "B2 is stated for the mean model, which here does not depend on the links. All gradients are "
            "therefore measured at the devices' own models. The proof of B2 bounds their distance from the "
            "mean model, and with exact gradients (20) leaves room for it.",
            f"Tightness: the exponent of 1 / delta is {', '.join(exponents)}. An exponent above 1 does not "
            "violate an upper bound: it means that the bound is looser for good links than for poor ones.",
        ),
        verdicts=(
            judge(
                "The learning rate and the rounds of (20) meet the target on every graph",
                [Case(arm, measured.values(arm, mean_gradient), high=EPS) for arm in promised],
            ),
        ),
    )


def mean_gradient(run: Run) -> float:
    """Return the squared gradient norm at the devices' own models, mean over devices and rounds."""
    return float(run.rounds[SCORE].mean())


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
