"""The stages of DeepSeek-R1 on sums as arms of a comparison, at two difficulties."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from math import ceil

from hearsay.papers.comparison import Arm
from hearsay.settings import Settings

SHORT = "short answers only"
BASE = "pre-training"
COLD = "cold start"
GRPO = "GRPO"
COLD_GRPO = "cold start and GRPO"
SMALL = "small, pre-training"
DISTILLED = "small, distilled"
SMALL_GRPO = "small, GRPO"
ARMS = (SHORT, BASE, COLD, GRPO, COLD_GRPO, SMALL, DISTILLED, SMALL_GRPO)

ONE_DEVICE: Settings = {"devices": 1, "aggregation.kind": "none"}
COMMON: Settings = {
    "transport.kind": "memory",
    "task.reward": "number",  # unlike `sums`, it gives nothing for the format
    "training.evaluate_every": 0,
}
LARGE_BATCHES: Settings = {"training.batch_size": 64}
"""With batches of 24, as on each of the example's devices, a single device often fails to learn the steps."""


@dataclass(frozen=True)
class Difficulty:
    """How often pre-training shows the steps of a solution, and how much the later stages train."""

    name: str
    title: str
    text: str
    note: str
    """What the page says below the results about the origin of the written steps."""
    shown: float
    """The share of the solutions in pre-training that show their steps."""
    rounds: Mapping[str, int]
    """The rounds of each arm that runs. A method and its control compute equally much."""
    cold_start: Settings
    distillation: Settings
    num_teacher_problems: int
    grpo_rates: tuple[float, ...]
    distillation_rates: tuple[float, ...]
    """The learning rates that a pilot tries. Without a pilot, the first of each list is used."""
    evaluate_every: int
    """The rounds between the points on the curves of GRPO."""


EASY = Difficulty(
    name="stages",
    title="Growing reasoning, cold start and distillation",
    text="In pre-training, 40 % of the solutions show the running totals. The cold start fine-tunes that "
    "model on 200 of its problems, all with running totals.",
    note="The model has seen written steps in pre-training. GRPO selects them, and does not invent them.",
    shown=0.4,
    rounds={
        SHORT: 163,
        BASE: 160,
        COLD: 7,
        GRPO: 40,
        COLD_GRPO: 35,
        SMALL: 160,
        DISTILLED: 50,
        SMALL_GRPO: 40,
    },
    cold_start={"data.max_samples": 200, "training.learning_rate": 5e-4, "training.warmup_steps": 0},
    distillation={},
    num_teacher_problems=1500,
    grpo_rates=(1e-4, 3e-5, 3e-4),
    distillation_rates=(1.5e-3, 5e-4, 5e-3),
    evaluate_every=5,
)
HARD = Difficulty(
    name="hard",
    title="Cold start and distillation when pre-training seldom shows the steps",
    text="In pre-training, only 5 % of the solutions show the running totals. The cold start has to teach "
    "them, so it fine-tunes that model on all of its problems, with running totals.",
    note="The model has seldom seen written steps in pre-training. The cold start and distillation teach "
    "them by supervision, which their controls do not get.",
    shown=0.05,
    rounds={BASE: 160, COLD: 60, GRPO: 133, COLD_GRPO: 20, SMALL: 160, DISTILLED: 70, SMALL_GRPO: 141},
    cold_start=LARGE_BATCHES,
    distillation=LARGE_BATCHES,
    num_teacher_problems=3000,
    grpo_rates=(3e-5, 1e-5, 1e-4),
    distillation_rates=(5e-3, 1.5e-3, 1.5e-2),
    evaluate_every=10,
)


def stage_arms(
    difficulty: Difficulty, settings: Settings, *, scale: float, has_pilot: bool
) -> tuple[Arm, ...]:
    """Return the arms of a difficulty, each after those that it starts from.

    Args:
        difficulty: The data and the lengths of the stages.
        settings: Further settings of all arms.
        scale: A factor on all rounds, and on the teacher's problems.
        has_pilot: Whether GRPO and distillation try several learning rates.
    """

    def scaled(number: int) -> int:
        return ceil(scale * number)

    def arm(name: str, stage: str, changes: Settings, rates: Sequence[float] = ()) -> Arm:
        own = {**common, "stage": stage, "rounds": scaled(difficulty.rounds[name]), **changes}
        tried = sorted(rates) if has_pilot else rates[:1]
        return Arm.tuned(name, own, [{"training.learning_rate": rate} for rate in tried])

    common = {**COMMON, "data.shown": difficulty.shown, **settings}
    small = {"model.size": "pocket"}
    watched = {"training.evaluate_every": scaled(difficulty.evaluate_every)}
    warm = {"training.warmup_steps": scaled(20)}
    first = {**warm, **LARGE_BATCHES}
    worked = {**warm, "data.shown": 1.0, **difficulty.cold_start}
    taught = {**warm, "data.max_samples": scaled(difficulty.num_teacher_problems), **difficulty.distillation}
    student = arm(DISTILLED, "student", taught, difficulty.distillation_rates)
    arms = (
        arm(BASE, "cold-start", first),
        arm(COLD, "cold-start", worked).after(BASE),
        arm(GRPO, "reinforcement", watched, difficulty.grpo_rates).after(BASE),
        arm(COLD_GRPO, "reinforcement", watched, difficulty.grpo_rates).after(COLD),
        arm(SMALL, "cold-start", {**first, **small}),
        student.after(SMALL).after(COLD_GRPO, "task.teacher"),
        arm(SMALL_GRPO, "reinforcement", small, difficulty.grpo_rates).after(SMALL),
    )
    if SHORT not in difficulty.rounds:
        return arms
    return (arm(SHORT, "cold-start", {**first, "data.shown": 0.0}), *arms)
