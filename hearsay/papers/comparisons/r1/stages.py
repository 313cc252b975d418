"""The stages of DeepSeek-R1 on sums: GRPO on the result alone, a cold start before it, and distillation."""

from collections.abc import Sequence
from functools import partial
from math import ceil
from pathlib import Path

from matplotlib.axes import Axes
from matplotlib.figure import Figure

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
    accuracy,
)
from hearsay.papers.curves import Curve, draw_curves, dress, legend, panels
from hearsay.papers.verdicts import LEAST_GAIN, Case, Verdict, judge
from hearsay.settings import Settings

SHORT, BASE, COLD = "short answers only", "pre-training", "cold start"
GRPO, COLD_GRPO = "GRPO", "cold start and GRPO"
SMALL, DISTILLED, SMALL_GRPO = "small, pre-training", "small, distilled", "small, GRPO"
ARMS = (SHORT, BASE, COLD, GRPO, COLD_GRPO, SMALL, DISTILLED, SMALL_GRPO)
EQUAL_COMPUTING = (
    ((BASE, COLD), (SHORT,)),
    ((COLD, COLD_GRPO), (GRPO,)),
    ((DISTILLED,), (SMALL_GRPO,)),
)
"""The stages of a method, and those of its control, whose rounds are chosen to compute as much."""
COMMON: Settings = {
    "devices": 1,  # the claims are not about communication
    "aggregation.kind": "none",
    "transport.kind": "memory",
    "task.reward": "number",  # unlike `sums`, it gives nothing for the format
    "training.evaluate_every": 0,
}
FORWARDS_PER_STEP = 3
GRPO_RATES, DISTILLATION_RATES = (1e-4, 3e-5, 3e-4), (1.5e-3, 5e-4, 5e-3)
"""The first of each is used without a pilot."""


def stages_on_sums(
    file: Path, settings: Settings, *, scale: float, has_pilot: bool, seeds: Sequence[int]
) -> Comparison:
    """Compare chains of the stages in a file; scale: factor on all rounds, and on the teacher's problems."""

    def scaled(number: int) -> int:
        return ceil(scale * number)

    def arm(name: str, stage: str, rounds: int, changes: Settings, rates: Sequence[float] = ()) -> Arm:
        own = {**common, "stage": stage, "rounds": scaled(rounds), **changes}
        tried = sorted(rates) if has_pilot else rates[:1]
        return Arm.tuned(name, own, [{"training.learning_rate": rate} for rate in tried])

    common = {**COMMON, **settings}
    small, watched = {"model.size": "pocket"}, {"training.evaluate_every": scaled(5)}
    warm = {"training.warmup_steps": scaled(20)}
    # With batches of 24, as on each of the example's devices, a single device often fails to learn the steps.
    first = {**warm, "training.batch_size": 64}
    worked = {
        "data.shown": 1.0,
        "data.max_samples": 200,
        "training.learning_rate": 5e-4,
        "training.warmup_steps": 0,
    }
    taught = {**warm, "data.max_samples": scaled(1500)}
    return Comparison(
        name="stages",
        title="Growing reasoning, cold start and distillation",
        text="One device trains a small DeepSeek-V3 on sums such as `4+1+4-9+5=`. In "
        "pre-training, 40 % of the solutions show the running totals. The cold start fine-tunes that model "
        "on 200 of its problems, all with running totals. The reward of GRPO is 1 if the last number of a "
        "completion is the answer, whatever its format. A pre-trained dense model of half the size then "
        "learns either from the correct completions of the model with cold start and GRPO, or by GRPO.",
        file=file,
        arms=(
            arm(SHORT, "cold-start", 163, {**first, "data.shown": 0.0}),
            arm(BASE, "cold-start", 160, first),
            arm(COLD, "cold-start", 7, worked).after(BASE),
            arm(GRPO, "reinforcement", 40, watched, GRPO_RATES).after(BASE),
            arm(COLD_GRPO, "reinforcement", 35, watched, GRPO_RATES).after(COLD),
            arm(SMALL, "cold-start", 160, {**first, **small}),
            arm(DISTILLED, "student", 50, taught, DISTILLATION_RATES)
            .after(SMALL)
            .after(COLD_GRPO, "task.teacher"),
            arm(SMALL_GRPO, "reinforcement", 40, small, GRPO_RATES).after(SMALL),
        ),
        seeds=tuple(seeds),
        show=_show,
        pilot=Pilot(PILOT_SEEDS, "accuracy", accuracy),
    )


def gflop(measured: Measured, run: Run) -> float | None:
    """Return the operations of a stage on all devices [GFLOP], with those of drawing completions."""
    experiment, summary = run.experiment, run.summary
    cycles_per_sample, cpu_hz = experiment.device.cycles_per_sample, experiment.device.cpu_hz
    assert isinstance(cycles_per_sample, float)
    assert isinstance(cpu_hz, float)
    assert summary.compute_air_s is not None
    samples = summary.devices * summary.compute_air_s * cpu_hz / cycles_per_sample
    flops = samples * run.history.started.flops_per_sample
    if run.arm == DISTILLED:  # the teacher completes each problem once, before the run counts anything
        if (teacher := measured.of(COLD_GRPO).get(run.seed)) is None:
            return None
        flops += experiment.data.max_samples * teacher.history.started.flops_per_sample / FORWARDS_PER_STEP
    return flops / 1e9


def computing_ratios(measured: Measured) -> list[float]:
    """Return the operations of each control over those of its method, if all their stages have runs."""
    found = {arm: measured.estimate(arm, partial(gflop, measured)) for arm in ARMS}
    means = {arm: one.mean for arm, one in found.items() if one}
    return [
        sum(means[arm] for arm in control) / sum(means[arm] for arm in method)
        for method, control in EQUAL_COMPUTING
        if means.keys() >= {*method, *control}
    ]


def _show(measured: Measured) -> Shown:
    def gains(claim: str, arm: str, other: str, quantity: Quantity = accuracy) -> Verdict:
        label = "accuracy gained" if quantity is accuracy else "bytes gained"
        return judge(claim, [Case(label, measured.differences(arm, other, quantity), low=LEAST_GAIN)])

    columns: dict[str, Quantity] = {
        "accuracy": accuracy,
        "completion length [bytes]": _length,
        "computing of this stage [GFLOP]": partial(gflop, measured),
    }
    ratios = ", ".join(f"{ratio:.2f}" for ratio in computing_ratios(measured))
    return Shown(
        figure=_figure(measured),
        caption="Greedy completions of the test problems, with 95 % intervals over seeds.",
        table=measured.table(ARMS, columns),
        verdicts=(
            gains("Written steps are more accurate than training on short answers only", COLD, SHORT),
            gains("A reward for the result alone makes completions longer", GRPO, BASE, _length),
            gains("It makes them more accurate", GRPO, BASE),
            gains("GRPO ends more accurate after a cold start than after pre-training", COLD_GRPO, GRPO),
            gains("Distillation beats GRPO on the small model", DISTILLED, SMALL_GRPO),
        ),
        notes=(
            "Computing is the number of samples of a run times the operations that PyTorch counts for one. A "
            "forward pass, as for drawing a completion, counts a third. Distillation includes the "
            "teacher's completions, but not the three stages that trained the teacher. The controls for "
            f"written steps, cold start and distillation compute {ratios} times as much as these methods.",
            "The model has seen written steps in pre-training. GRPO selects them, and does not invent them.",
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
    legend(axes, place="lower right")


def _length(run: Run) -> float | None:
    return run.last("length_bytes")
