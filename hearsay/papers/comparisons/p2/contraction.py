"""P2: contraction of the distance from consensus by one exchange over lossy links, against theory.

All devices start with the same model, and differ after their first local steps. A run of one round without an
exchange has this distance, and a run with one exchange what remains of it. Both draw the same minibatches, so
the ratio of the squared distances is the contraction, without any approximation.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from statistics import fmean

import numpy as np

import hearsay
from hearsay.papers.comparison import (
    Arm,
    Comparison,
    Measured,
    Shown,
    Table,
    consensus_distance,
    packet_success,
    written,
)
from hearsay.papers.comparisons.links import P_AXIS, arm_name, equal_weights, with_success
from hearsay.papers.curves import Curve, Floats, draw_curves, dress, panels, ticks_at
from hearsay.papers.verdicts import Case, judge
from hearsay.settings import Settings
from protocol.theory.gossip.contraction import contraction

GRAPHS = ("complete", "ring")
NUM_DEVICES = 10
SLACK = 0.1
"""Share by which the measured contraction on a complete graph may differ from the predicted one, interval
included."""
APART = "no exchange"


def measured_contraction(file: Path, *, successes: Sequence[float], seeds: Sequence[int]) -> Comparison:
    """Compare one exchange on a complete graph and on a ring, over p, with rho(p)."""
    once: Settings = {
        "devices": NUM_DEVICES,
        "rounds": 1,
        "training.local_steps": 5,
        "training.learning_rate": 0.1,
    }
    arms = [Arm(APART, {**once, "aggregation.kind": "none"})]
    for graph in GRAPHS:
        on = {**once, "graph.kind": graph}
        base = hearsay.load_experiment(file, on)
        arms += [Arm(arm_name(graph, p), {**on, **with_success(base, p)}) for p in successes]
    return Comparison(
        name="contraction",
        title="Contraction of one exchange over lossy links",
        text="Ten devices do five local steps each from the same model, exchange once, and stop. Their "
        "squared distance from consensus is divided by the one without the exchange. In theory "
        "(`hearsay docs theory`, (12) to (14)) this is rho(p), the largest eigenvalue of E[W~'W~] - J. On a "
        "complete graph all directions shrink equally, so rho is the mean itself. On a ring rho is that of "
        "the slowest direction, and therefore an upper limit.",
        file=file,
        arms=tuple(arms),
        seeds=tuple(seeds),
        show=partial(_show, tuple(successes)),
    )


def _show(successes: Sequence[float], measured: Measured) -> Shown:
    weights = dict(zip(GRAPHS, (equal_weights(NUM_DEVICES), ring_weights(NUM_DEVICES)), strict=True))
    ratios = {
        (graph, p): measured.paired(
            arm_name(graph, p), APART, consensus_distance, lambda after, before: (after / before) ** 2
        )
        for graph in GRAPHS
        for p in successes
    }
    predicted = {(graph, p): contraction(weights[graph], p) for graph, p in ratios}
    figure, [axes] = panels(1, height=4.2)
    dress(axes, "squared distance from consensus after one exchange", P_AXIS, "remaining share")
    draw_curves(
        axes,
        [
            Curve(f"measured, {graph}", successes, [hearsay.estimate(ratios[graph, p]) for p in successes])
            for graph in GRAPHS
        ],
    )
    fine = np.linspace(min(successes), 1, 60)
    for number, graph in enumerate(GRAPHS):
        rho = [contraction(weights[graph], float(p)) for p in fine]
        axes.plot(fine, rho, color=f"C{number}", linewidth=4, alpha=0.25, label=f"rho(p), {graph}", zorder=1)
    ticks_at(axes, successes)
    axes.set_ylim(-0.02, 1.02)
    axes.legend(loc="lower left")
    lossy = [p for p in successes if p < 1]
    return Shown(
        figure=figure,
        caption="Markers: mean and 95 % interval over seeds; wide pale lines: predicted rho(p), nothing is "
        "fitted.",
        table=_table(measured, successes, ratios, predicted),
        verdicts=(
            judge(
                f"On a complete graph the contraction is rho(p) within {100 * SLACK:g} %, on average over p",
                [Case("measured / rho(p)", _over_predicted(ratios, predicted, lossy), 1 - SLACK, 1 + SLACK)],
            ),
            judge(
                "On a ring the measured contraction stays below rho(p) at each p",
                [Case(f"p = {p:g}", ratios["ring", p], high=predicted["ring", p]) for p in successes],
            ),
        ),
    )


def ring_weights(num_devices: int) -> Floats:
    """Return the mixing matrix of a ring: each device takes the mean of itself and its neighbours."""
    own = np.eye(num_devices)
    heard: Floats = own + np.roll(own, 1, axis=0) + np.roll(own, -1, axis=0)
    return heard / 3


def _over_predicted(
    ratios: Mapping[tuple[str, float], list[float]],
    predicted: Mapping[tuple[str, float], float],
    successes: Sequence[float],
) -> list[float]:
    """Return measured over predicted contraction on the complete graph, mean over p, for each seed."""
    relative = [[ratio / predicted["complete", p] for ratio in ratios["complete", p]] for p in successes]
    # If runs are missing, the seeds of different p do not match, and there is no result.
    return [fmean(of_seed) for of_seed in zip(*relative, strict=True)] if _are_even(relative) else []


def _are_even(lists: Sequence[Sequence[float]]) -> bool:
    return len({len(one) for one in lists}) == 1


def _table(
    measured: Measured,
    successes: Sequence[float],
    ratios: Mapping[tuple[str, float], list[float]],
    predicted: Mapping[tuple[str, float], float],
) -> Table:
    return Table(
        head=("graph", "p", "p measured", "contraction measured", "rho(p) predicted", "seeds"),
        rows=[
            (
                graph,
                f"{p:g}",
                written(measured.estimate(arm_name(graph, p), packet_success)),
                written(hearsay.estimate(ratios[graph, p])),
                f"{predicted[graph, p]:.3g}",
                f"{len(ratios[graph, p])}",
            )
            for graph in GRAPHS
            for p in successes
        ],
    )
