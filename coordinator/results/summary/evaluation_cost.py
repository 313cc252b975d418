"""The warning of a plan and of a run that evaluating every device takes most of the host's time."""

from collections.abc import Sequence

from protocol.experiment.checks.traits import MEAN_MODEL, is_possible
from protocol.experiment.experiment import Experiment

FORWARDS_PER_STEP = 3
"""Forward passes that a sample of a local step costs."""
MIN_OPERATIONS = 2e11
"""Evaluations below this take a processor less than about ten seconds in all."""
SAMPLE = 4
"""The number of devices that the warning suggests."""


def evaluation_warnings(
    experiment: Experiment,
    *,
    num_samples: Sequence[int],
    num_test: int,
    num_parameters: int,
    flops_per_sample: float,
) -> list[str]:
    """Return a warning if evaluation costs more than training, by the number of forward passes.

    num_samples: training samples of each device. num_test: those of a test set that all devices share, or 0.
    flops_per_sample: of a local step; 0 if they were not counted.
    """
    training, devices = experiment.training, experiment.devices
    every = training.evaluate_every
    if training.evaluate == "mean" or devices < 2 or not experiment.evaluates_many_models:
        return []
    if training.is_adaptive:  # its steps are not known
        return []
    if isinstance(training.evaluate, int):
        devices = min(devices, training.evaluate)
    evaluated = devices * num_test * ((experiment.rounds - 1) // every)  # the last evaluation stays
    per_round = sum(training.steps_per_round(n) * min(training.batch_size, n) for n in num_samples)
    trained = FORWARDS_PER_STEP * training.gradients_per_step * per_round * experiment.rounds
    operations = evaluated * max(flops_per_sample / FORWARDS_PER_STEP, 2 * num_parameters)
    if evaluated <= trained or operations < MIN_OPERATIONS:
        return []
    remedy = 'set training.evaluate = "mean", or raise'
    if not is_possible(MEAN_MODEL, experiment):
        remedy = (
            f"set training.evaluate = {SAMPLE} to sample devices, or raise" if devices > SAMPLE else "raise"
        )
    return [
        f"evaluation is about {evaluated / (evaluated + trained):.0%} of the computing, since each of "
        f"{devices:,} devices evaluates {num_test:,} test samples every "
        f"{'round' if every == 1 else f'{every} rounds'}; {remedy} training.evaluate_every"
    ]
