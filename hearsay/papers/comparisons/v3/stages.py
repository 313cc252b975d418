"""V3: pre-training, supervised fine-tuning and GRPO as one chain, and what each stage adds."""

from collections.abc import Sequence
from pathlib import Path

import hearsay
from hearsay.papers.comparison import Arm, Comparison, Measured, Quantity, Run, Shown, accuracy
from hearsay.papers.curves import bars, dress, mark, panels
from hearsay.papers.verdicts import LEAST_GAIN, Case, Verdict, judge
from hearsay.settings import Settings

PRETRAINING, BASE, TUNED, GRPO = "pre-training", "pre-trained", "fine-tuned", "GRPO"
CHANCE = 0.1
"""Accuracy of naming any digit."""


def stages(file: Path, settings: Settings, *, seeds: Sequence[int]) -> Comparison:
    """Compare the model after each stage of a chain with that before it."""
    first, second, third = (
        {**settings, "stage": name} for name in ("pre-training", "fine-tuning", "reinforcement")
    )
    pretraining, tuning, grpo = (hearsay.load_experiment(file, one) for one in (first, second, third))
    return Comparison(
        name="stages",
        title="Pre-training, supervised fine-tuning and reinforcement learning",
        text=f"{tuning.devices} devices gossip over a lossy radio. For {pretraining.rounds} rounds they "
        f"predict each byte of worked sums with {pretraining.data.terms} terms. Then they learn sums of "
        f"{tuning.data.terms} terms: for {tuning.rounds} rounds from solutions, of which "
        f"{tuning.data.shown:.0%} show their work, and for {grpo.rounds} rounds by GRPO. The learning "
        "rates are those of the example deepseek-r1.",
        file=file,
        arms=(
            Arm(PRETRAINING, first),
            # Without steps, this run only scores the pre-trained model on the later task.
            Arm(BASE, {**second, "rounds": 1, "training.local_steps": 0}).after(PRETRAINING),
            Arm(TUNED, second).after(PRETRAINING),
            Arm(GRPO, third).after(TUNED),
        ),
        seeds=tuple(seeds),
        show=_show,
    )


def _show(measured: Measured) -> Shown:
    def more_accurate(claim: str, arm: str, other: str) -> Verdict:
        gains = measured.differences(arm, other, accuracy)
        return judge(claim, [Case("accuracy gained", gains, low=LEAST_GAIN)])

    arms = (BASE, TUNED, GRPO)
    figure, [left, right] = panels(2, height=2.4)
    dress(left, "accuracy on test problems", "mean over devices, and 95 % interval", "")
    dress(right, "completion length", "bytes", "")
    bars(left, arms, measured.estimates(arms, accuracy))
    bars(right, arms, measured.estimates(arms, _length))
    left.set(xlim=(0, 1), ylim=(-0.5, len(arms) - 0.3))  # with room for the label of the mark
    mark(left, CHANCE, "chance")
    right.set_ylim(left.get_ylim())
    columns: dict[str, Quantity] = {
        "accuracy": accuracy,
        "right form": lambda run: run.last("form"),
        "completion length [bytes]": _length,
    }
    return Shown(
        figure=figure,
        caption="Greedy completions at the end of each stage.",
        table=measured.table(arms, columns),
        verdicts=(
            more_accurate("Supervised fine-tuning raises the accuracy of the pre-trained model", TUNED, BASE),
            more_accurate("GRPO raises it further", GRPO, TUNED),
        ),
    )


def _length(run: Run) -> float | None:
    return run.last("length_bytes")
