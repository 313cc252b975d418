"""P2: the loss threshold: up to which packet loss devices learn as well as without losses."""

from collections.abc import Mapping, Sequence
from functools import partial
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
)
from hearsay.papers.comparisons.links import P_AXIS, arm_name, with_success
from hearsay.papers.curves import INK, Curve, draw_curves, dress, mark, panels, ticks_at
from hearsay.papers.verdicts import Case, Verdict, judge
from hearsay.settings import Settings

TOLERANCE = 0.02
"""Loss of accuracy that counts as none."""


def loss_threshold(
    file: Path,
    lines: Mapping[str, Settings],
    *,
    successes: Sequence[float],
    seeds: Sequence[int],
    task: str = "",
) -> Comparison:
    """Compare accuracy over p at practical learning rates; lines: name -> settings.

    task: the end of the comparison's name, if the lines replace the file's data; by default the file's name.
    """
    base = hearsay.load_experiment(file)
    task = task or base.name.removeprefix("p2-")
    return Comparison(
        name=f"loss-threshold-{task}",
        title=f"Loss threshold: accuracy against p at practical learning rates (p2-{task})",
        text=f"{base.devices} devices in a {base.graph.kind}, non-IID data, {base.rounds} rounds of "
        f"{base.training.nominal_local_steps} local steps. **For a neural network the bound gives no "
        "p_min.** Its smoothness L changes during training: for a small CNN on digits it falls from 51 to "
        "12, and B2 would require a learning rate below 4e-4 even without losses (`hearsay docs theory`). "
        "The limit is therefore measured. The loss threshold is the least p, of those tried, from which on "
        f"mean accuracy is within {TOLERANCE:g} of that without losses.",
        file=file,
        arms=tuple(
            Arm(
                arm_name(line, p),
                {**settings, **with_success(hearsay.load_experiment(file, settings), p)},
            )
            for line, settings in lines.items()
            for p in successes
        ),
        seeds=tuple(seeds),
        show=partial(_show_threshold, tuple(lines), tuple(successes)),
    )


def _show_threshold(lines: Sequence[str], successes: Sequence[float], measured: Measured) -> Shown:
    arms = {line: [arm_name(line, p) for p in successes] for line in lines}
    figure, [left, right] = accuracy_and_consensus(measured, P_AXIS, successes, arms)
    left.legend(loc="lower left")
    right.legend(loc="upper right")
    thresholds = {line: _threshold(measured, line, successes) for line in lines}
    left.set_ylim(0, 1.08)  # space for the threshold's label above the curves
    for found in {at for at in thresholds.values() if at is not None}:
        of = [line for line in lines if thresholds[line] == found]
        colour = f"C{lines.index(of[0])}" if len(of) == 1 else INK
        mark(left, found, f"threshold of {' and '.join(of)}: {found:g}", colour=colour)
    return Shown(
        figure=figure,
        caption="Loss threshold: the least p from which on the measured mean accuracy is within "
        f"{TOLERANCE:g} of that at p = 1; it depends on graph, data and rounds.",
        table=Table(
            head=("model", "p", "p measured", "accuracy", "consensus distance", "seeds"),
            rows=[
                (
                    line,
                    f"{p:g}",
                    *measured.cells(arm_name(line, p), packet_success, accuracy, consensus_distance),
                )
                for line in lines
                for p in successes
            ],
        ),
        verdicts=tuple(
            verdict for line in lines for verdict in _threshold_verdicts(measured, line, successes)
        ),
        notes=tuple(
            f"{line}: " + ("no loss threshold." if found is None else f"the loss threshold is p = {found:g}.")
            for line, found in thresholds.items()
        ),
    )


def _threshold_verdicts(measured: Measured, line: str, successes: Sequence[float]) -> tuple[Verdict, Verdict]:
    """Judge both sides of the loss threshold: few lost packets do no harm, many do."""
    most = max(p for p in successes if p < 1)
    least = min(successes)
    return (
        judge(
            f"{line}: at p = {most:g} accuracy is within {TOLERANCE:g} of that without losses",
            [Case(f"p = {most:g}", _accuracy_lost(measured, line, most), high=TOLERANCE)],
        ),
        judge(
            f"{line}: at p = {least:g} accuracy is lower by more than {TOLERANCE:g}",
            [Case(f"p = {least:g}", _accuracy_lost(measured, line, least), low=TOLERANCE)],
        ),
    )


def _threshold(measured: Measured, line: str, successes: Sequence[float]) -> float | None:
    """Return the loss threshold: the least p from which on mean accuracy is as good as without losses.

    None if it was not measured.
    """
    found = None
    for p in sorted(successes, reverse=True):
        mean = hearsay.estimate(_accuracy_lost(measured, line, p))
        if mean is None or not mean.mean <= TOLERANCE:
            break
        found = p
    return found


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


def _accuracy_lost(measured: Measured, line: str, p: float) -> list[float]:
    return measured.differences(arm_name(line, 1.0), arm_name(line, p), accuracy)
