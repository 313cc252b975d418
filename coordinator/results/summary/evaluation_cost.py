"""The warning of a plan and of a run that evaluation takes most of the time."""

from collections.abc import Sequence

from coordinator.results.history.history import History
from protocol.experiment.checks.traits import MEAN_MODEL, is_possible
from protocol.experiment.experiment import Experiment
from protocol.experiment.workers import with_worker_size, worker_size

FORWARDS_PER_STEP = 3
"""Forward passes that a sample of a local step costs."""
MIN_OPERATIONS = 2e11
"""Evaluations below this take a processor less than about ten seconds in all."""
SAMPLE = 4
"""The number of devices that the warning suggests."""
MIN_WALL_S = 10.0
"""Measured evaluations below this, in all, get no warning."""
EVALUATE_LESS = "raise training.evaluate_every"
"""The advice for a run that mostly evaluates."""
_PREDICTED = "evaluation is about"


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
        f"{_PREDICTED} {evaluated / (evaluated + trained):.0%} of the computing, since each of "
        f"{devices:,} devices evaluates {num_test:,} test samples every "
        f"{'round' if every == 1 else f'{every} rounds'}; {remedy} training.evaluate_every"
    ]


def slow_evaluation_warnings(run: History, experiment: Experiment) -> list[str]:
    """Return a warning if evaluations have taken most of a run, unless its start has already said so."""
    every = experiment.training.evaluate_every
    if not every or any(line.startswith(_PREDICTED) for line in run.started.warnings):
        return []
    devices = run.devices
    experiment = with_worker_size(experiment, run.started.devices_per_process or worker_size(experiment))
    evaluation_s = longest_process_wall_s([one.evaluation_wall_s for one in devices], experiment)
    if evaluation_s < MIN_WALL_S:
        return []
    wall_s = max(evaluation_s, *(one.wall_s + one.evaluation_wall_s for one in devices))
    num_avoidable = (max(one.num_rounds for one in devices) - 1) // every  # the last evaluation stays
    avoidable_s = evaluation_s * num_avoidable / (num_avoidable + 1)
    # A server that does not train evaluates while its clients do.
    train_s = longest_process_wall_s([one.stages_wall_s[0] for one in devices], experiment)
    if avoidable_s <= max(wall_s / 2, train_s):
        return []
    return [f"evaluation took {evaluation_s / wall_s:.0%} of the time; {EVALUATE_LESS}"]


def longest_process_wall_s(wall_s: Sequence[float], experiment: Experiment) -> float:
    """Return how long some work of each device takes at least; the devices of a worker take turns."""
    num_processes = -(-experiment.devices // worker_size(experiment))
    return max(*wall_s, sum(wall_s) / num_processes)
