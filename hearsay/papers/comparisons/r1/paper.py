"""The page of DeepSeek-R1: its comparisons, with their sizes and seeds."""

from hearsay.papers.comparison import EXPERIMENTS, Comparison, fresh_seeds
from hearsay.papers.comparisons.r1.arms import HARD
from hearsay.papers.comparisons.r1.radio import chain_over_radio
from hearsay.papers.comparisons.r1.stages import stages_on_sums
from hearsay.papers.comparisons.r1.zero import reinforcement_from_zero
from hearsay.papers.paper import Paper

ZERO, STAGES = (EXPERIMENTS.parents[1] / name for name in ("r1-zero.toml", "deepseek-r1.toml"))


def _quick() -> tuple[Comparison, ...]:
    short = {"rounds": 4, "data.max_test_samples": 32}
    three_terms = {"data.terms": 3, "data.max_test_samples": 100}
    return (
        reinforcement_from_zero(ZERO, short, learning_rates=(0.002,), seeds=fresh_seeds(2)),
        stages_on_sums(STAGES, three_terms, scale=0.2, has_pilot=False, seeds=fresh_seeds(2)),
        stages_on_sums(
            STAGES, three_terms, scale=0.2, has_pilot=False, seeds=fresh_seeds(2), difficulty=HARD
        ),
        chain_over_radio(STAGES, three_terms, scale=0.2, seeds=fresh_seeds(1)),
    )


def _full() -> tuple[Comparison, ...]:
    return (
        reinforcement_from_zero(ZERO, {}, learning_rates=(0.001, 0.002), seeds=fresh_seeds(3)),
        stages_on_sums(STAGES, {}, scale=1, has_pilot=True, seeds=fresh_seeds(8)),
        stages_on_sums(STAGES, {}, scale=1, has_pilot=True, seeds=fresh_seeds(8), difficulty=HARD),
        chain_over_radio(STAGES, {}, scale=1, seeds=fresh_seeds(1)),
    )


PAPER = Paper(
    title="DeepSeek-R1: Incentivizing Reasoning Capability in LLMs via Reinforcement Learning",
    source="DeepSeek-AI, arXiv 2501.12948",
    facts=(
        "DeepSeek-R1-Zero learns to reason by reinforcement learning alone, without supervised fine-tuning.",
        "Its completions grow longer during that training.",
        "DeepSeek-R1 adds cold-start data and further stages, and is distilled into smaller dense models.",
        "A distilled model beats the same model trained by reinforcement learning.",
    ),
    derived="The first claim is tested with a base model of 135 million parameters, on a task that needs no "
    "chain of reasoning. The others are tested with the stages of the example deepseek-r1, whose models are "
    "trained from scratch on sums. Tasks, settings and limits are this project's.",
    scale="Reduced to what two cores can run: 264 training problems and 20 rounds for the base model, and "
    "models of 133,000 and 62,000 parameters for sums.",
    quick=_quick,
    full=_full,
    extra="pretrained",
    packages=("transformers", "peft"),
)
