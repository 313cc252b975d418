"""The warning of a run whose evaluations have taken most of its time."""

from collections.abc import Sequence

from coordinator.results.history.history import History
from protocol.experiment.evaluation import evaluates_mean
from protocol.experiment.experiment import Experiment
from protocol.experiment.workers import with_worker_size, worker_size

MIN_WALL_S = 10.0
"""Measured evaluations below this, in all, get no warning."""
EVALUATE_LESS = "raise training.evaluate_every"
"""The advice for a run that mostly evaluates."""


def slow_evaluation_warnings(run: History, experiment: Experiment) -> list[str]:
    """Return a warning if evaluations have taken most of a run."""
    every = experiment.training.evaluate_every
    if not every:
        return []
    devices = run.devices
    experiment = with_worker_size(experiment, run.started.devices_per_process or worker_size(experiment))
    if evaluates_mean(experiment) and worker_size(experiment) > 1:
        return []  # while a device hands its model over, the others take their turns, which its time includes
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
