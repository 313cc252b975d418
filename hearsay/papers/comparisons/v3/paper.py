"""The page of DeepSeek-V3: its comparisons, with their sizes and seeds."""

from hearsay.papers.comparison import Comparison, experiment_file, fresh_seeds
from hearsay.papers.comparisons.v3.architecture import architecture
from hearsay.papers.comparisons.v3.stability import stability
from hearsay.papers.comparisons.v3.stages import stages
from hearsay.papers.paper import Paper

TEXT, STAGES = experiment_file("v3-text"), experiment_file("v3-stages")
SHORT_ROUNDS = {
    "rounds": 30,
    "training.local_steps": 3,
    "training.warmup_steps": 10,
    "data.context": 64,
    "data.max_test_samples": 16,
}
"""Settings under which devices can afford a test after every round."""


def _quick() -> tuple[Comparison, ...]:
    short = {"rounds": 4, "training.warmup_steps": 10, "data.max_test_samples": 50}
    return (
        architecture(TEXT, short, learning_rates=(0.01,), seeds=fresh_seeds(3)),
        stability(TEXT, {**SHORT_ROUNDS, "rounds": 15}, packet_losses=(0.5,), seeds=fresh_seeds(1)),
        stages(STAGES, {"rounds": 4, "data.max_test_samples": 50}, seeds=fresh_seeds(2)),
    )


def _full() -> tuple[Comparison, ...]:
    return (
        # The differences of a pilot had a standard deviation of 0.028 bits per byte. With it, 9 seeds detect
        # a difference of 0.03 with a probability of 0.8.
        architecture(TEXT, {}, learning_rates=(0.005, 0.01, 0.02), seeds=fresh_seeds(9)),
        # In a pilot, the largest rise of the loss was 0.014 bits per byte over the ideal radio, and 0.036 and
        # 0.040 at 80 % packet loss. The threshold of a spike and the 4 seeds were fixed after it.
        stability(TEXT, SHORT_ROUNDS, packet_losses=(0.2, 0.5, 0.8), seeds=fresh_seeds(4)),
        # In a pilot, GRPO gained 0.35 with a standard deviation of 0.22, which 5 seeds detect with a
        # probability of about 0.8.
        stages(STAGES, {}, seeds=fresh_seeds(5)),
    )


PAPER = Paper(
    title="DeepSeek-V3 Technical Report",
    source="DeepSeek-AI, arXiv 2412.19437",
    facts=(
        "Multi-head latent attention makes inference efficient, and a mixture of experts makes training "
        "cost-effective.",
        "The load of the experts is balanced without an auxiliary loss.",
        "A multi-token prediction objective improves performance.",
        "Pre-training is followed by supervised fine-tuning and reinforcement learning.",
        "Training had no irrecoverable loss spikes, and needed no rollbacks.",
    ),
    derived="The paper trains 671 billion parameters in a data centre. This page asks whether its parts help "
    "a model of 133,000 parameters under gossip. Sizes, settings and limits are this project's, and no "
    "verdict carries over to the paper's scale.",
    scale="Reduced to what two cores can run: two layers, and at most about 1.3 MB of text seen by all "
    "devices together. The result is how the arms compare early in training.",
    quick=_quick,
    full=_full,
)
