"""The two papers: their content, the parts derived here, and the comparisons on each page."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import hearsay
from hearsay.papers.comparison import EXPERIMENTS, Comparison
from hearsay.papers.comparisons.adaptive import adaptive_against_fixed, adaptive_over_schemes
from hearsay.papers.comparisons.analog import analog_over_snr
from hearsay.papers.comparisons.bounds import gradients_against_bounds
from hearsay.papers.comparisons.contraction import measured_contraction
from hearsay.papers.comparisons.energy import aggregation_energy
from hearsay.papers.comparisons.loss_threshold import loss_threshold
from hearsay.papers.comparisons.split import local_steps_at_equal_joules
from hearsay.papers.comparisons.success import SUCCESSES, accuracy_over_success
from hearsay.settings import Settings

SEEDS = (1, 2, 3, 4, 5)
TEN = tuple(range(1, 11))
"""For comparisons in which the interval over five seeds is as wide as the effect."""
FEW_SUCCESSES = (1.0, 0.9, 0.7, 0.5, 0.1)
FEWER_SUCCESSES = (1.0, 0.7, 0.1)
DROPS = tuple(range(1, 21))
REGRESSION: Settings = {"model.kind": "mlp", "model.hidden": [], "codec.packet_bytes": 56}
"""Softmax regression, with packets that it fills completely, so that all have the same loss probability."""
FIXED = (1, 2, 5, 10, 20)
FEW_FIXED = (2, 10, 40)
UNLIKE_DATA: Settings = {"name": "p1-digits-unlike", "data.dirichlet_alpha": 0.1, "rounds": 15}
"""Most devices have two or three labels."""
TUNED = "This number of rounds was the best of 8, 10, 15 and 20 with seeds 11 to 13, not used on this page."
BOUND = (
    "Bound B1 would suggest one local step per round at this learning rate, at which it does not hold "
    "(`hearsay plan --calibrate 5`); that is the arm `fixed 1`."
)
NOT_TUNED = "The budgets were designed for this number of rounds; no other one was tried."
SCHEMES: Mapping[str, Settings] = {
    "tree": {"aggregation.kind": "tree"},
    "ring": {"aggregation.kind": "ring"},
    "all broadcast": {"aggregation.kind": "gossip", "radio.cast": "broadcast"},
    "full mesh": {"aggregation.kind": "gossip", "radio.cast": "unicast"},
}

CUT = (
    "Reduced to what two cores can run in 45 minutes: 40 rounds, 2,000 test images, few arms, and three to "
    "five seeds in comparisons of accuracy; for CIFAR-10 a vision transformer of 114,122 parameters, with "
    "patches of 8, width 64 and depth 2. Accuracies are those of early training, below what these data sets "
    "allow; the result is how the arms compare."
)
"""Note on the size of a full page."""


@dataclass(frozen=True)
class Paper:
    """One paper, and the comparisons on its page."""

    title: str
    source: str
    facts: tuple[str, ...]
    """Content of the paper, according to its abstract and public summaries."""
    derived: str
    """Parts of the page that come from this project."""
    quick: Callable[[], tuple[Comparison, ...]]
    full: Callable[[], tuple[Comparison, ...]]


def find_paper(name: str) -> Paper:
    """Return a paper by its short name; raises BadInput."""
    if name not in PAPERS:
        raise hearsay.BadInput(f"reproduce {name}: no such paper; expected {' or '.join(PAPERS)}")
    return PAPERS[name]


def _p1_quick() -> tuple[Comparison, ...]:
    digits = _file("p1-digits")
    return (
        adaptive_against_fixed(digits, local_steps=FIXED, seeds=TEN, note=f"{TUNED} {BOUND}"),
        adaptive_against_fixed(digits, UNLIKE_DATA, local_steps=FIXED, seeds=SEEDS, note=TUNED),
        aggregation_energy(_file("p1-energy"), seeds=DROPS),
        adaptive_over_schemes(digits, SCHEMES, seeds=SEEDS),
    )


def _p1_full() -> tuple[Comparison, ...]:
    cnn, vit = _file("p1-fashion-mnist"), _file("p1-cifar10")
    sizes = [
        aggregation_energy(_file("p1-energy"), {"devices": n}, seeds=DROPS, name=f"energy-{n}")
        for n in (10, 20, 30)
    ]
    three = SEEDS[:3]
    schemes = {name: changes for name, changes in SCHEMES.items() if name != "all broadcast"}
    return (
        adaptive_against_fixed(cnn, local_steps=FEW_FIXED, seeds=SEEDS, note=NOT_TUNED),
        adaptive_against_fixed(vit, local_steps=FEW_FIXED, seeds=three, note=NOT_TUNED),
        *sizes,
        adaptive_over_schemes(cnn, schemes, seeds=three),
    )


def _p2_theory(
    successes: Sequence[float], bounded: Sequence[float], snrs_db: Sequence[float]
) -> tuple[Comparison, ...]:
    """Return the comparisons with theory, on a task whose smoothness L is known."""
    softmax = _file("p2-digits-softmax")
    return (
        measured_contraction(softmax, successes=SUCCESSES, seeds=tuple(range(1, 9))),
        accuracy_over_success(softmax, successes=successes, seeds=SEEDS),
        gradients_against_bounds(softmax, successes=bounded, snrs_db=snrs_db, seeds=SEEDS),
    )


def _p2_quick() -> tuple[Comparison, ...]:
    digits = _file("p2-digits")
    return (
        *_p2_theory(FEW_SUCCESSES, (1.0, 0.5), (0, 20)),
        loss_threshold(digits, {"CNN": {}}, successes=FEW_SUCCESSES, seeds=SEEDS),
        analog_over_snr(digits, {**REGRESSION, "rounds": 40}, snrs_db=(10, 15, 20), seeds=SEEDS),
        local_steps_at_equal_joules(
            _file("p2-digits-joules"), local_steps=(1, 5, 20, 60, 200), practical_rate=0.5, seeds=SEEDS
        ),
    )


def _p2_full() -> tuple[Comparison, ...]:
    cnn, vit = _file("p2-fashion-mnist"), _file("p2-cifar10")
    three = SEEDS[:3]
    return (
        *_p2_theory(SUCCESSES, (1.0, 0.7, 0.5), (0, 10, 20)),
        loss_threshold(cnn, {"CNN": {}}, successes=FEW_SUCCESSES, seeds=SEEDS),
        loss_threshold(vit, {"ViT": {}}, successes=FEWER_SUCCESSES, seeds=three),
        analog_over_snr(cnn, {}, snrs_db=(10, 15, 25), seeds=three),
        analog_over_snr(vit, {"codec.packet_bytes": 1024}, snrs_db=(10, 25), seeds=three),
        local_steps_at_equal_joules(
            _file("p2-digits-joules"),
            local_steps=(1, 2, 5, 10, 20, 60, 200),
            practical_rate=0.5,
            seeds=SEEDS,
        ),
    )


def _file(name: str) -> Path:
    return EXPERIMENTS / f"{name}.toml"


PAPERS = {
    "p1": Paper(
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
        derived="Cost model, bound, rules for local steps, multicast tree, normalised updates and all "
        "settings on this page were derived or chosen for this project (docs/theory.md, "
        "docs/aggregation.md); they are not the authors' theorems or settings. No number on this page comes "
        "from the paper or is compared with one from it: the limits in the claims are this project's.",
        quick=_p1_quick,
        full=_p1_full,
    ),
    "p2": Paper(
        title="Performance Analysis for Resource Constrained Decentralized Federated Learning Over Wireless "
        "Networks",
        source="Zhigang Yan and Dong Li, arXiv 2308.06496",
        facts=(
            "Devices exchange parameters over a wireless network without a server, by digital or analog "
            "transmission.",
            "The paper bounds the convergence of both. For digital transmission it also gives the division "
            "of resources between computing and communicating, the communication complexity, and the least "
            "probability of correct communication that guarantees convergence.",
            "For analog transmission it gives the effect of fading and noise, and the largest tolerable "
            "accumulated error.",
            "The experiments use CNNs and a vision transformer on Fashion-MNIST and CIFAR-10.",
        ),
        derived="Model, bounds, p_min, tau* and all settings on this page were derived or chosen for this "
        "project (docs/theory.md); they are not the authors' theorems or settings. No number on this page "
        "comes from the paper or is compared with one from it.",
        quick=_p2_quick,
        full=_p2_full,
    ),
}
