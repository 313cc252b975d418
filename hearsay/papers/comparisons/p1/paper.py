"""The page of P1: its comparisons, with their sizes and seeds."""

from collections.abc import Mapping
from functools import partial

import hearsay
from hearsay.papers.comparison import PILOT_SEEDS, Comparison, experiment_file, fresh_seeds
from hearsay.papers.comparisons.p1.adaptive import adaptive_against_fixed, adaptive_over_schemes
from hearsay.papers.comparisons.p1.budgets import KINDS, Candidates, over_budgets, scaled_budget
from hearsay.papers.comparisons.p1.closed_form import closed_form
from hearsay.papers.comparisons.p1.energy import ALL_COSTS, STABLE, UNSTABLE, aggregation_energy
from hearsay.papers.comparisons.p1.equal_energy import at_equal_energy
from hearsay.papers.comparisons.p1.fitted import Scenario, fitted_against_fixed
from hearsay.papers.paper import Paper
from hearsay.settings import Settings

DROPS = tuple(range(1, 21))
FEW_LABELS: Settings = {"name": "p1-digits-unlike", "data.dirichlet_alpha": 0.1}
"""Most devices have two or three labels."""
BUDGETS = {
    0.25: Candidates(rounds=(1, 2, 3, 5, 8), local_steps=(2, 4, 8, 16, 32)),
    0.5: Candidates(rounds=(2, 3, 5, 8, 15), local_steps=(2, 5, 10, 20, 40)),
    1.0: Candidates(rounds=(3, 5, 8, 15, 25), local_steps=(1, 3, 7, 15, 30)),
}
# Of `hearsay plan FILE --calibrate 3 --set seed=11`.
DIGITS_CONSTANTS = {"smoothness": 9.44, "gradient_variance": 0.991, "heterogeneity": 7.0, "initial_gap": 2.42}
CNN_CONSTANTS = {"smoothness": 32.4, "gradient_variance": 72.0, "heterogeneity": 363.0, "initial_gap": 2.39}
SCHEMES: Mapping[str, Settings] = {
    "tree": {"aggregation.kind": "tree"},
    "ring": {"aggregation.kind": "ring"},
    "all broadcast": {"aggregation.kind": "gossip", "radio.cast": "broadcast"},
    "full mesh": {"aggregation.kind": "gossip", "radio.cast": "unicast"},
}
DIRICHLET: Settings = {"data.partition": "dirichlet", "data.dirichlet_alpha": 0.3}
SHARDS: Settings = {"data.partition": "shards", "training.learning_rate": 0.2}
IID: Settings = {"data.partition": "iid", "training.learning_rate": 0.02}
UNEQUAL_CPUS: Settings = {"device.cpu_hz": [1e9, 0.8e9, 1.3e9, 1.6e9, 0.9e9]}
LOW_BATTERY: Settings = {"budget.joules": [4, 4, 4, 4, 0.6]}
SCENARIOS = {
    "Dirichlet": Scenario(DIRICHLET, 21),
    "IID, unequal CPUs": Scenario({**IID, **UNEQUAL_CPUS}, 17),
    "shards, unequal CPUs": Scenario({**SHARDS, **UNEQUAL_CPUS}, 17),
    "Dirichlet, one low battery": Scenario({**DIRICHLET, **LOW_BATTERY}, 18, has_unequal_budgets=True),
    "shards, one low battery": Scenario({**SHARDS, **LOW_BATTERY}, 18, has_unequal_budgets=True),
    "Dirichlet, one large battery": Scenario(
        {**DIRICHLET, "budget.joules": [4, 4, 4, 4, 20]}, 25, has_unequal_budgets=True
    ),
}
DIGITS_ROUNDS = {"energy": 11, "time": 32, "energy and time": 11}
"""The rounds with which the fitted rule begins on digits, for each kind of budget."""


def _quick() -> tuple[Comparison, ...]:
    digits = experiment_file("p1-digits")
    return (
        adaptive_against_fixed(digits, rounds=(8,), local_steps=(15,), seeds=fresh_seeds(8)),
        over_budgets(digits, {0.5: Candidates((5,), (10,))}, seeds=fresh_seeds(5)),
        closed_form(
            digits, DIGITS_CONSTANTS, Candidates((25,), (15,)), budgets=("energy",), seeds=fresh_seeds(3)
        ),
        at_equal_energy(experiment_file("p1-ble"), local_steps=(45,), seeds=fresh_seeds(3)),
        aggregation_energy(experiment_file("p1-energy"), seeds=DROPS[:5]),
        adaptive_over_schemes(digits, SCHEMES, seeds=fresh_seeds(3)),
    )


def _full() -> tuple[Comparison, ...]:
    cnn, vit, digits = (experiment_file(f"p1-{data}") for data in ("fashion-mnist", "cifar10", "digits"))
    one = PILOT_SEEDS[:1]
    sizes = [
        aggregation_energy(
            experiment_file("p1-energy"),
            {"devices": n},
            seeds=seeds,
            name=f"{name}-{n}",
            assumptions=assumptions,
        )
        for name, assumptions, seeds in (
            ("energy", ALL_COSTS, DROPS),
            ("energy-stable", STABLE, DROPS[:10]),
            ("energy-unstable", UNSTABLE, DROPS[:10]),
        )
        for n in (10, 20, 30)
    ]
    schemes = {name: changes for name, changes in SCHEMES.items() if name != "all broadcast"}
    budgets = {
        kind: Scenario(scaled_budget(hearsay.load_experiment(digits), kind, 1.0), rounds)
        for kind, rounds in DIGITS_ROUNDS.items()
    }
    on_digits = partial(
        adaptive_against_fixed, rounds=(3, 5, 8, 15, 22), local_steps=(1, 3, 7, 15, 30), seeds=fresh_seeds(12)
    )
    return (
        # The gains of a pilot had standard deviations of 0.010 and 0.013. With these, 10 and 16 seeds detect
        # a gain of 0.01 with a probability of 0.8.
        adaptive_against_fixed(
            cnn, rounds=(25, 40, 55), local_steps=(6, 12, 24), seeds=fresh_seeds(10), pilot_seeds=one
        ),
        adaptive_against_fixed(
            vit, rounds=(30, 40, 50), local_steps=(2, 5, 10), seeds=fresh_seeds(16), pilot_seeds=one
        ),
        # On digits they were 0.021, 0.027 and 0.016, so these seeds detect gains of 0.02, 0.03 and 0.02.
        on_digits(digits),
        on_digits(digits, FEW_LABELS),
        over_budgets(digits, BUDGETS, seeds=fresh_seeds(12)),
        closed_form(
            digits,
            DIGITS_CONSTANTS,
            Candidates(rounds=(8, 12, 18, 25, 35), local_steps=BUDGETS[1.0].local_steps),
            budgets=tuple(KINDS),
            seeds=fresh_seeds(12),
        ),
        # With a standard deviation of 0.010, five seeds tell a gain of 0.01 from a loss of 0.01.
        closed_form(
            cnn,
            CNN_CONSTANTS,
            Candidates(rounds=(50, 80, 110), local_steps=(3, 6, 12)),
            budgets=("energy",),
            seeds=fresh_seeds(5),
            pilot_seeds=one,
        ),
        fitted_against_fixed(
            experiment_file("p1-pooled"), SCENARIOS, local_steps=(3, 7, 20, 50, 100), seeds=fresh_seeds(12)
        ),
        fitted_against_fixed(digits, budgets, local_steps=BUDGETS[1.0].local_steps, seeds=fresh_seeds(12)),
        at_equal_energy(experiment_file("p1-ble"), local_steps=(15, 45, 135), seeds=fresh_seeds(8)),
        *sizes,
        adaptive_over_schemes(cnn, schemes, seeds=(1, 2, 3)),
    )


PAPER = Paper(
    title="Adaptive Decentralized Federated Learning in Energy and Latency Constrained Wireless Networks",
    source="Zhigang Yan and Dong Li, arXiv 2403.20075",
    facts=(
        "Heterogeneous devices in a graph without a server minimise a common loss, each under its own "
        "energy and latency budgets.",
        "The number of local training rounds is chosen for each device and iteration, from a convergence "
        "bound that allows different numbers.",
        "Aggregation saves energy with a minimum spanning tree if channels are known, and with "
        "Ring-AllReduce otherwise; the saved energy is used for local steps.",
        "The paper compares accuracy with that of fixed numbers of local steps, and energy with that of "
        "traditional and gossip aggregation.",
    ),
    derived="Only the abstract and public summaries of the paper were available. "
    "Cost model, bound, rules for local steps, multicast tree, normalised updates and all "
    "settings on this page were derived or chosen for this project (`hearsay docs theory`, "
    "`hearsay docs methods`); they are not the authors' theorems or settings. No number here comes "
    "from the paper or is compared with one from it: the limits in the claims are this project's.",
    scale="Reduced to what two cores can run: 2,000 test images, and for CIFAR-10 a vision transformer of "
    "114,122 parameters. Accuracies are those of early training, below what these data sets allow; the "
    "result is how the arms compare.",
    quick=_quick,
    full=_full,
)
