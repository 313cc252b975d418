"""R1-Zero: GRPO with a rule-based reward, directly on a pretrained base model."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path

import hearsay
from hearsay.papers.comparison import (
    EXPERIMENTS,
    PILOT_SEEDS,
    Arm,
    Comparison,
    Measured,
    Pilot,
    Quantity,
    Run,
    Shown,
    accuracy,
    worst_score,
)
from hearsay.papers.curves import bars, dress, mark, panels
from hearsay.papers.verdicts import Case, Verdict, judge
from hearsay.settings import Settings

BASE, GRPO, FORMAT, ISOLATED = "base model", "GRPO", "format-only reward", "isolated devices"
CHANCE = 0.5
"""Accuracy of naming either of the two digits."""
UNTRAINED: Settings = {
    "devices": 1,
    "rounds": 1,
    "training.local_steps": 0,
    "aggregation.kind": "none",
}
"""All devices start from the same model, so one evaluates it."""


def reinforcement_from_zero(
    file: Path, settings: Settings, *, learning_rates: Sequence[float], seeds: Sequence[int]
) -> Comparison:
    """Compare GRPO with the base model, with a reward for the format alone, and with isolated devices."""
    # In one process the devices share the frozen weights.
    common = {**settings, "transport.kind": "memory", "training.evaluate_every": 0}
    base = hearsay.load_experiment(file, common)
    control = EXPERIMENTS / "format_only.py"
    format_only: Settings = {
        "data.kind": f"{control}:problems",
        "data.train_path": base.data.file,
        "data.test_path": base.data.test_file,
        "task.reward": f"{control}:reward",
    }
    trained: dict[str, Settings] = {GRPO: {}, FORMAT: format_only, ISOLATED: {"aggregation.kind": "none"}}
    candidates: list[Settings] = [{"training.learning_rate": rate} for rate in learning_rates]
    return Comparison(
        name="zero",
        title="Reinforcement learning without supervised fine-tuning",
        text=f"{base.devices} devices train LoRA adapters of the base model {base.model.name} for "
        f"{base.rounds} rounds, and gossip over a lossy radio. They learn to name the larger of two digits, "
        "each from its own wording, and are tested on held-out pairs of digits in all wordings. The reward "
        "is 1 if the last number of a completion is the answer. The format-only reward is 1 for either digit "
        "of the prompt; it shows how much of the gain comes from answering in the expected form.",
        file=file,
        arms=(
            Arm(BASE, {**common, **UNTRAINED}),
            *(Arm.tuned(arm, {**common, **changes}, candidates) for arm, changes in trained.items()),
        ),
        seeds=tuple(seeds),
        show=partial(_show, base.task.max_tokens),
        pilot=Pilot(PILOT_SEEDS[:1], "accuracy", accuracy),
    )


def _show(max_tokens: int, measured: Measured) -> Shown:
    def more_accurate(claim: str, other: str) -> Verdict:
        return judge(claim, [Case("accuracy gained", measured.differences(GRPO, other, accuracy), low=0)])

    arms = (BASE, FORMAT, ISOLATED, GRPO)
    figure, [left, right] = panels(2, height=3.0)
    dress(left, "accuracy on held-out problems", "mean over devices, and 95 % interval", "")
    dress(right, "completion length", "tokens", "")
    bars(left, arms, measured.estimates(arms, accuracy))
    bars(right, arms, measured.estimates(arms, _length))
    left.set_xlim(0, 1)
    right.set_xlim(0, 1.2 * max_tokens)
    mark(left, CHANCE, "chance")
    mark(right, max_tokens, "limit")
    columns: dict[str, Quantity] = {
        "accuracy": accuracy,
        "worst device": worst_score,
        "completion length [tokens]": _length,
        "packet loss": lambda run: run.summary.packets_lost / max(1, run.summary.packets_sent),
    }
    return Shown(
        figure=figure,
        caption="Greedy completions after the last round. Chance is the accuracy of naming either digit.",
        table=measured.table(arms, columns),
        verdicts=(
            judge("GRPO ends above chance", [Case("accuracy", measured.values(GRPO, accuracy), low=CHANCE)]),
            more_accurate("It is more accurate than with a format-only reward", FORMAT),
            more_accurate("Devices that gossip are more accurate than isolated ones", ISOLATED),
        ),
        notes=(
            "The base model does not answer in the expected form, so the form alone gains up to the level of "
            "chance. Only the accuracy beyond chance and beyond that control shows a learned comparison.",
            f"Completions are cut off after {max_tokens} tokens, which leaves no room for reasoning. Their "
            "length is therefore no test of the paper's claim that completions grow longer.",
        ),
    )


def _length(run: Run) -> float | None:
    return run.last("length_tokens")
