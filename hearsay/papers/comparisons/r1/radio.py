"""The whole chain of DeepSeek-R1 on devices that gossip over a lossy radio, beside one device."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import hearsay
from hearsay.papers.comparison import (
    Arm,
    Comparison,
    Measured,
    Quantity,
    Shown,
    accuracy,
    packet_success,
    worst_score,
)
from hearsay.papers.comparisons.r1.arms import (
    BASE,
    COLD,
    COLD_GRPO,
    DISTILLED,
    HARD,
    ONE_DEVICE,
    SMALL,
    stage_arms,
)
from hearsay.papers.curves import bars, dress, panels
from hearsay.settings import Settings

CHAIN = (BASE, COLD, COLD_GRPO, SMALL, DISTILLED)
ALONE = "one device"
TOGETHER = "four devices"
NUM_DEVICES = 4
LOSSY_RADIO: Settings = {
    "devices": NUM_DEVICES,
    "radio.snr": "given",
    "radio.snr_db": 20,
    "radio.coherence_packets": 1,
}
"""The radio of the example r1-zero."""


def chain_over_radio(file: Path, settings: Settings, *, scale: float, seeds: Sequence[int]) -> Comparison:
    """Run all stages of the hard task on one device, and on four that together compute as much."""

    def chain(group: str, network: Settings) -> list[Arm]:
        arms = stage_arms(HARD, {**network, **settings}, scale=scale, has_pilot=False)
        return [_in_group(group, arm) for arm in arms if arm.name in CHAIN]

    together = [_with_divided_batch(file, arm) for arm in chain(TOGETHER, LOSSY_RADIO)]
    return Comparison(
        name="radio",
        title="The whole chain over a lossy radio",
        text="Pre-training, the cold start, GRPO and distillation run on one device, and on four that gossip "
        "over a fading channel. Each of the four has a quarter of the problems and of the batch, so both "
        f"chains train on equally many samples. Both have the same fixed learning rates. {HARD.text}",
        file=file,
        arms=(*chain(ALONE, ONE_DEVICE), *together),
        seeds=tuple(seeds),
        show=_show,
    )


def arm_name(group: str, stage: str) -> str:
    """Return the name of a stage in one of the two chains."""
    return f"{group}: {stage}"


def _in_group(group: str, arm: Arm) -> Arm:
    earlier = {setting: arm_name(group, stage) for setting, stage in arm.earlier.items()}
    return replace(arm, name=arm_name(group, arm.name), earlier=earlier)


def _with_divided_batch(file: Path, arm: Arm) -> Arm:
    experiment = hearsay.load_experiment(file, arm.settings)
    if experiment.task.kind == "grpo":
        share = {"task.prompts": experiment.task.prompts // NUM_DEVICES}
    else:
        share = {"training.batch_size": experiment.training.batch_size // NUM_DEVICES}
    return replace(arm, settings={**arm.settings, **share})


def _show(measured: Measured) -> Shown:
    groups = (ALONE, TOGETHER)
    figure, all_axes = panels(len(groups), height=3.0)
    for axes, group in zip(all_axes, groups, strict=True):
        dress(axes, group, "accuracy, mean over devices", "")
        bars(axes, CHAIN, measured.estimates([arm_name(group, stage) for stage in CHAIN], accuracy))
        axes.set_xlim(0, 1)
    columns: dict[str, Quantity] = {
        "accuracy": accuracy,
        "worst device": worst_score,
        "packets that arrived": packet_success,
    }
    return Shown(
        figure=figure,
        caption="Greedy completions of the test problems at the end of each stage.",
        table=measured.table([arm_name(group, stage) for stage in CHAIN for group in groups], columns),
        verdicts=(),
        notes=("The paper makes no claim about networks, and one seed cannot rank the two chains.",),
    )
