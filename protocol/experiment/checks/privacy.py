"""Settings that would void the guarantee of DP-SGD."""

from collections.abc import Iterator

from protocol.experiment.base.custom_component import is_own
from protocol.experiment.unchecked import UncheckedExperiment
from protocol.host.own_code import short


def check_privacy(experiment: UncheckedExperiment) -> Iterator[str]:
    """Yield an error message for each setting through which samples would get past the noise."""
    if experiment.privacy.is_on:
        yield from (f"{reason}, or leave out [privacy]" for reason in _leaks(experiment))


def _leaks(experiment: UncheckedExperiment) -> Iterator[str]:
    training = experiment.training
    if training.sam_radius:
        yield f"training.sam_radius = {training.sam_radius:g}: needs a gradient without noise; set 0"
    if rounds := training.calibration_rounds:
        yield f"training.calibration_rounds = {rounds}: reports gradients without noise; set 0"
    if training.is_adaptive:
        yield "training.local_steps = adaptive: depends on losses without noise; set a number"
    if is_own(training.optimiser):
        yield f"training.optimiser = {short(training.optimiser)}: may use a batch twice; use sgd or adamw"
    if experiment.has_language_model:
        yield (
            f"task.kind = {short(experiment.task.kind)}: the loss of a language model is a mean over tokens, "
            f"not over samples; train a classifier"
        )
