"""The page of P2: its comparisons, with their sizes and seeds."""

from hearsay.papers.comparison import Comparison, experiment_file, fresh_seeds
from hearsay.papers.comparisons.p2.accumulation import accumulation
from hearsay.papers.comparisons.p2.analog import analog_over_snr
from hearsay.papers.comparisons.p2.bounds import gradients_against_bounds
from hearsay.papers.comparisons.p2.complexity import complexity
from hearsay.papers.comparisons.p2.contraction import measured_contraction
from hearsay.papers.comparisons.p2.loss_threshold import loss_threshold
from hearsay.papers.comparisons.p2.schemes import STRONG, WEAK, digital_against_analog
from hearsay.papers.comparisons.p2.split import local_steps_at_equal_joules
from hearsay.papers.comparisons.p2.success import target_over_success
from hearsay.papers.paper import Paper
from hearsay.settings import Settings

QUADRATIC = experiment_file("p2-quadratic")
SOFTMAX = experiment_file("p2-digits-softmax")
JOULES = experiment_file("p2-digits-joules")
SEEDS = (1, 2, 3, 4, 5)
THREE = SEEDS[:3]
SUCCESSES = (1.0, 0.9, 0.7, 0.5, 0.3, 0.1)
FEW_SUCCESSES = (1.0, 0.9, 0.7, 0.5, 0.1)
FEWER_SUCCESSES = (1.0, 0.7, 0.1)
REGRESSION: Settings = {"model.kind": "mlp", "model.hidden": [], "codec.packet_bytes": 56}
"""Softmax regression, with packets that it fills completely, so that all have the same loss probability."""
FOUR_DEVICES: Settings = {
    "devices": 4,
    "rounds": 24,
    "data.dirichlet_alpha": 0.3,
    "training.local_steps": 4,
    "training.schedule": "linear",  # so that the last steps add little noise to the accuracy
}
"""The size at which both schemes are tuned for each channel."""
FEW_IMAGES: Settings = {**FOUR_DEVICES, "data.max_samples": 4000, "data.max_test_samples": 1000}
SMALL_CNN: Settings = {**FEW_IMAGES, "model.channels": [4, 8], "training.batch_size": 16}
SMALL_VIT: Settings = {
    **FEW_IMAGES,
    "model.width": 32,
    "model.depth": 1,
    "data.dirichlet_alpha": 1.0,
    "training.local_steps": 6,
    "training.learning_rate": 0.003,
}
CNN_ON_CIFAR10: Settings = {"name": "p2-cifar10-cnn", "data.kind": "cifar10"}
VIT_ON_FASHION_MNIST: Settings = {
    "name": "p2-fashion-mnist-vit",
    "data.kind": "fashion_mnist",
    "model.patch_size": 7,  # 16 patches, as on CIFAR-10
}


def _quick() -> tuple[Comparison, ...]:
    digits = experiment_file("p2-digits")
    return (
        complexity(QUADRATIC, successes=(0.8, 0.4), promised_at=0.8, target=0.04, seeds=fresh_seeds(3)),
        accumulation(QUADRATIC, rounds=100, seeds=fresh_seeds(3)),
        measured_contraction(SOFTMAX, successes=FEWER_SUCCESSES, seeds=SEEDS),
        target_over_success(QUADRATIC, successes=FEWER_SUCCESSES, promised_at=0.8, seeds=fresh_seeds(3)),
        gradients_against_bounds(
            QUADRATIC, successes=(1.0, 0.5), snrs_db=(0, 20), promised_at=0.8, seeds=fresh_seeds(3)
        ),
        loss_threshold(digits, {"CNN": {}}, successes=FEWER_SUCCESSES, seeds=THREE),
        analog_over_snr(digits, {**REGRESSION, "rounds": 40}, snrs_db=(10, 20), seeds=THREE),
        digital_against_analog(
            digits,
            FOUR_DEVICES,
            num_parameters=3866,
            channels=(WEAK, STRONG),
            seeds=fresh_seeds(3),
            has_pilot=False,
        ),
        local_steps_at_equal_joules(JOULES, local_steps=(1, 5, 20, 200), practical_rate=0.5, seeds=THREE),
    )


def _full() -> tuple[Comparison, ...]:
    cnn, vit = experiment_file("p2-fashion-mnist"), experiment_file("p2-cifar10")
    return (
        complexity(QUADRATIC, successes=(0.8, 0.4, 0.2), promised_at=0.8, target=0.01, seeds=fresh_seeds(5)),
        accumulation(QUADRATIC, rounds=300, seeds=fresh_seeds(5)),
        measured_contraction(SOFTMAX, successes=SUCCESSES, seeds=tuple(range(1, 9))),
        target_over_success(QUADRATIC, successes=SUCCESSES, promised_at=0.8, seeds=fresh_seeds(5)),
        gradients_against_bounds(
            QUADRATIC, successes=(1.0, 0.7, 0.5), snrs_db=(0, 10, 20), promised_at=0.8, seeds=fresh_seeds(5)
        ),
        loss_threshold(cnn, {"CNN": {}}, successes=FEW_SUCCESSES, seeds=SEEDS),
        loss_threshold(vit, {"ViT": {}}, successes=FEWER_SUCCESSES, seeds=THREE),
        loss_threshold(
            cnn, {"CNN": CNN_ON_CIFAR10}, successes=FEWER_SUCCESSES, seeds=THREE, task="cifar10-cnn"
        ),
        loss_threshold(
            vit,
            {"ViT": VIT_ON_FASHION_MNIST},
            successes=FEWER_SUCCESSES,
            seeds=THREE,
            task="fashion-mnist-vit",
        ),
        analog_over_snr(cnn, {}, snrs_db=(10, 15, 25), seeds=THREE),
        analog_over_snr(vit, {"codec.packet_bytes": 1024}, snrs_db=(10, 25), seeds=THREE),
        digital_against_analog(cnn, SMALL_CNN, num_parameters=16_050, num_models=2, seeds=fresh_seeds(10)),
        digital_against_analog(vit, SMALL_VIT, num_parameters=19_786, num_models=2, seeds=fresh_seeds(10)),
        local_steps_at_equal_joules(
            JOULES,
            local_steps=(1, 2, 5, 10, 20, 60, 200),
            practical_rate=0.5,
            seeds=SEEDS,
        ),
    )


PAPER = Paper(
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
    derived="Only the abstract and public summaries of the paper were available. "
    "Model, bounds, p_min, tau* and all settings on this page were derived or chosen for this "
    "project (`hearsay docs theory`); they are not the authors' theorems or settings. No number on this "
    "page comes from the paper or is compared with one from it.",
    scale="Reduced to what two cores can run: 40 rounds, 2,000 test images, three to five seeds in "
    "comparisons of accuracy, and vision transformers of at most 114,122 parameters. Digital "
    "against analog has four devices, 24 rounds, smaller models and ten seeds. Accuracies are those of "
    "early training, below what these data sets allow; the result is how the arms compare.",
    quick=_quick,
    full=_full,
)
