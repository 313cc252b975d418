"""The stages of DeepSeek-R1 on sums: GRPO on the result alone, a cold start before it, and distillation."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path

from matplotlib.axes import Axes
from matplotlib.figure import Figure

import hearsay
from hearsay.papers.comparison import (
    PILOT_SEEDS,
    Comparison,
    Measured,
    Pilot,
    Quantity,
    Run,
    Shown,
    accuracy,
)
from hearsay.papers.comparisons.r1.arms import (
    ARMS,
    BASE,
    COLD,
    COLD_GRPO,
    DISTILLED,
    EASY,
    GRPO,
    ONE_DEVICE,
    SHORT,
    SMALL_GRPO,
    Difficulty,
    stage_arms,
)
from hearsay.papers.curves import Curve, draw_curves, dress, panels
from hearsay.papers.verdicts import LEAST_GAIN, Case, Verdict, judge
from hearsay.settings import Settings

EQUAL_COMPUTING = {
    "written steps": ((BASE, COLD), (SHORT,)),
    "the cold start": ((COLD, COLD_GRPO), (GRPO,)),
    "distillation": ((DISTILLED,), (SMALL_GRPO,)),
}
"""The stages of each method, and those of its control, whose rounds are chosen to compute as much."""
FORWARDS_PER_STEP = 3


def stages_on_sums(
    file: Path,
    settings: Settings,
    *,
    scale: float,
    has_pilot: bool,
    seeds: Sequence[int],
    difficulty: Difficulty = EASY,
) -> Comparison:
    """Compare chains of the stages in a file; scale: factor on all rounds, and on the teacher's problems."""
    arms = stage_arms(difficulty, {**ONE_DEVICE, **settings}, scale=scale, has_pilot=has_pilot)
    return Comparison(
        name=difficulty.name,
        title=difficulty.title,
        text=f"One device trains a small DeepSeek-V3 on sums such as `4+1+4-9+5=`. {difficulty.text} "
        "The reward of GRPO is 1 if the last number of a "
        "completion is the answer, whatever its format. A pre-trained dense model of half the size then "
        "learns either from the correct completions of the model with cold start and GRPO, or by GRPO.",
        file=file,
        arms=arms,
        seeds=tuple(seeds),
        show=partial(_show, [arm.name for arm in arms], difficulty.note),
        pilot=Pilot(PILOT_SEEDS, "accuracy", accuracy),
    )


def gflop(measured: Measured, run: Run) -> float | None:
    """Return the operations of a stage on all devices [GFLOP], with those of drawing completions."""
    experiment, summary = run.experiment, run.summary
    flops_per_sample = run.history.started.flops_per_sample
    device = experiment.device
    is_counted = device.cycles_per_sample == "auto"
    cycles_per_sample = flops_per_sample / device.flops_per_cycle if is_counted else device.cycles_per_sample
    assert isinstance(cycles_per_sample, float)
    assert isinstance(device.cpu_hz, float)
    assert summary.compute_air_s is not None
    samples = summary.devices * summary.compute_air_s * device.cpu_hz / cycles_per_sample
    flops = samples * flops_per_sample
    if run.arm == DISTILLED:  # the teacher completes each problem once, before the run counts anything
        if (teacher := measured.of(COLD_GRPO).get(run.seed)) is None:
            return None
        flops += experiment.data.max_samples * teacher.history.started.flops_per_sample / FORWARDS_PER_STEP
    return flops / 1e9


def computing_ratios(measured: Measured) -> dict[str, float]:
    """Return the operations of each control over those of its method, if all their stages have runs."""
    found = {arm: measured.estimate(arm, partial(gflop, measured)) for arm in ARMS}
    means = {arm: one.mean for arm, one in found.items() if one}
    return {
        name: sum(means[arm] for arm in control) / sum(means[arm] for arm in method)
        for name, (method, control) in EQUAL_COMPUTING.items()
        if means.keys() >= {*method, *control}
    }


def _show(arms: Sequence[str], note: str, measured: Measured) -> Shown:
    def gains(claim: str, arm: str, other: str, quantity: Quantity = accuracy) -> Verdict:
        label = "accuracy gained" if quantity is accuracy else "bytes gained"
        return judge(claim, [Case(label, measured.differences(arm, other, quantity), low=LEAST_GAIN)])

    columns: dict[str, Quantity] = {
        "accuracy": accuracy,
        "completion length [bytes]": _length,
        "computing of this stage [GFLOP]": partial(gflop, measured),
    }
    verdicts = [
        gains("A reward for the result alone makes completions longer", GRPO, BASE, _length),
        gains("It makes them more accurate", GRPO, BASE),
        gains("GRPO ends more accurate after a cold start than after pre-training", COLD_GRPO, GRPO),
        gains("Distillation beats GRPO on the small model", DISTILLED, SMALL_GRPO),
    ]
    if SHORT in arms:
        claim = "Written steps are more accurate than training on short answers only"
        verdicts.insert(0, gains(claim, COLD, SHORT))
    ratios = "".join(
        f" The control for {name} computes {ratio:.2f} times as much as that method."
        for name, ratio in computing_ratios(measured).items()
    )
    return Shown(
        figure=_figure(measured),
        caption="Greedy completions of the test problems, with 95 % intervals over seeds.",
        table=measured.table(arms, columns),
        verdicts=tuple(verdicts),
        notes=(
            "Computing is the number of samples of a run times the operations that PyTorch counts for one. A "
            "forward pass, as for drawing a completion, counts a third. Distillation includes the "
            f"teacher's completions, but not the three stages that trained the teacher.{ratios}",
            note,
        ),
    )


def _figure(measured: Measured) -> Figure:
    figure, [left, right] = panels(2)
    dress(left, "accuracy during GRPO", "round", "accuracy")
    dress(right, "completion length during GRPO", "round", "bytes")
    _draw_course(left, measured, "accuracy")
    _draw_course(right, measured, "length_bytes")
    left.set_ylim(0, 1.02)
    right.set_ylim(bottom=0)
    return figure


def _draw_course(axes: Axes, measured: Measured, metric: str) -> None:
    """Draw a metric over the rounds of GRPO; round 0 is the end of the stage before."""
    curves = []
    for arm, start in ((GRPO, BASE), (COLD_GRPO, COLD)):
        values = {0: measured.values(start, lambda run: run.last(metric))}
        for run in measured.of(arm).values():
            means = run.rounds.groupby("round")[metric].mean().dropna()
            for round_, value in zip(means.index + 1, means, strict=True):
                values.setdefault(round_, []).append(value)
        curves.append(Curve(f"after {start}", list(values), list(map(hearsay.estimate, values.values()))))
    draw_curves(axes, curves)
    axes.legend(loc="lower right")


def _length(run: Run) -> float | None:
    return run.last("length_bytes")
