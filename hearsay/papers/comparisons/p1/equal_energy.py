"""P1: energy-saving aggregation against sparse gossip and FedAvg, at equal joules over a real radio."""

from collections.abc import Mapping, Sequence
from functools import partial
from math import ceil
from pathlib import Path

import numpy as np

import hearsay
from hearsay.papers.comparison import PILOT_SEEDS, Arm, Comparison, Measured, Pilot, Quantity, Run, Shown
from hearsay.papers.curves import Curve, draw_curves, dress, panels, ticks_at
from hearsay.papers.verdicts import Case, judge
from hearsay.settings import Settings

TREE = "tree"
ARMS: Mapping[str, Settings] = {
    TREE: {"aggregation.kind": "tree", "aggregation.chunks": 1, "graph.kind": "complete"},
    "ring all-reduce": {"aggregation.kind": "ring", "graph.kind": "complete", "radio.cast": "unicast"},
    "FedAvg": {"aggregation.kind": "server"},
    "gossip on a ring": {"graph.kind": "ring"},
    "gossip in random pairs": {"graph.kind": "random_pairs"},
    "full mesh": {"graph.kind": "complete", "radio.cast": "unicast"},
}
JOULES = 0.3
"""Energy of all devices at which the arms are tuned and judged."""
SHOWN_JOULES = (0.1, 0.15, 0.2, 0.25, JOULES)
LEAST_EXCHANGE_J, LEAST_STEP_J = 0.018, 0.0002
"""Less than an exchange and a local step cost all devices in any arm, so that every run spends JOULES."""


def at_equal_energy(file: Path, *, local_steps: Sequence[int], seeds: Sequence[int]) -> Comparison:
    """Compare kinds of aggregation by the accuracy that they reach with the same energy."""
    base = hearsay.load_experiment(file)
    candidates: list[Settings] = [
        {"training.local_steps": tau, "rounds": ceil(JOULES / (LEAST_EXCHANGE_J + tau * LEAST_STEP_J))}
        for tau in local_steps
    ]
    return Comparison(
        name="equal-energy",
        title="A tree against sparse gossip and FedAvg, at equal energy",
        text=f"{base.devices} microcontrollers in a square of {base.graph.area_m:g} m learn non-IID digits "
        "over Bluetooth LE. Each arm is read off where all devices together have spent "
        f"{JOULES:g} J on computing, sending, receiving and idling, so no device leaves early. The server of "
        "FedAvg is one of the devices, and its energy counts.",
        file=file,
        arms=tuple(Arm.tuned(arm, settings, candidates) for arm, settings in ARMS.items()),
        seeds=tuple(seeds),
        show=_show,
        pilot=Pilot(PILOT_SEEDS, f"accuracy at {JOULES:g} J", partial(accuracy_at, JOULES)),
    )


def accuracy_at(joules: float, run: Run) -> float | None:
    """Return the mean accuracy at an energy of all devices, interpolated between rounds.

    It is None before the end of the first round and after that of the last.
    """
    rounds = run.rounds.groupby("round").agg({"joules": "sum", "accuracy": "mean"})
    if not rounds["joules"].min() <= joules <= rounds["joules"].max():
        return None
    return float(np.interp(joules, rounds["joules"], rounds["accuracy"]))


def _show(measured: Measured) -> Shown:
    judged = partial(accuracy_at, JOULES)
    figure, [axes] = panels(1, height=4.2)
    dress(
        axes, "accuracy at equal energy", "J of all devices", "test accuracy", aside="mean and 95 % interval"
    )
    draw_curves(
        axes,
        [
            Curve(arm, SHOWN_JOULES, [measured.estimate(arm, partial(accuracy_at, j)) for j in SHOWN_JOULES])
            for arm in ARMS
        ],
    )
    ticks_at(axes, SHOWN_JOULES)
    axes.legend(loc="lower right")
    axes.set_ylim(0, 1)
    columns: dict[str, Quantity] = {
        f"accuracy at {JOULES:g} J": judged,
        "local steps": lambda run: run.experiment.training.nominal_local_steps,
        "energy per round [mJ]": lambda run: 1000 * (run.summary.joules or 0.0) / run.summary.rounds,
    }
    return Shown(
        figure=figure,
        caption="A curve begins after the first round of its arm.",
        table=measured.table(ARMS, columns),
        verdicts=tuple(
            judge(
                f"At {JOULES:g} J the tree is at least as accurate as {arm}",
                [Case("accuracy gained", measured.differences(TREE, arm, judged), low=0.0)],
            )
            for arm in ARMS
            if arm != TREE
        ),
    )
