"""The page of DeepSeek-V3: its comparison, with its sizes and seeds."""

from hearsay.papers.comparison import Comparison, experiment_file, fresh_seeds
from hearsay.papers.comparisons.v3.architecture import architecture
from hearsay.papers.paper import Paper

TEXT = experiment_file("v3-text")


def _quick() -> tuple[Comparison, ...]:
    short = {"rounds": 4, "training.warmup_steps": 10, "data.max_test_samples": 50}
    return (architecture(TEXT, short, learning_rates=(0.01,), seeds=fresh_seeds(3)),)


def _full() -> tuple[Comparison, ...]:
    # The differences of a pilot had a standard deviation of 0.028 bits per byte. With it, 9 seeds detect a
    # difference of 0.03 with a probability of 0.8.
    return (architecture(TEXT, {}, learning_rates=(0.005, 0.01, 0.02), seeds=fresh_seeds(9)),)


PAPER = Paper(
    title="DeepSeek-V3 Technical Report",
    source="DeepSeek-AI, arXiv 2412.19437",
    facts=(
        "Multi-head latent attention makes inference efficient, and a mixture of experts makes training "
        "cost-effective.",
        "The load of the experts is balanced without an auxiliary loss.",
        "A multi-token prediction objective improves performance.",
    ),
    derived="The paper trains 671 billion parameters in a data centre. This page asks whether its parts help "
    "a model of 133,000 parameters under gossip. Sizes, settings and limits are this project's, and no "
    "verdict carries over to the paper's scale.",
    scale="Reduced to what two cores can run: two layers, and about 1.3 MB of text seen by all devices "
    "together. The result is how the arms compare early in training.",
    quick=_quick,
    full=_full,
)
