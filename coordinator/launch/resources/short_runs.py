"""Finds the runs that the CPU finishes in the time that a GPU needs to start."""
# See docs/decisions/processes.md#placement-on-gpus

from coordinator.launch.resources.host_share import WHOLE_HOST
from coordinator.launch.resources.workers import is_open
from protocol.experiment.evaluation import devices_with_parts, evaluates_mean
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import learners, num_training
from protocol.experiment.workers import num_workers
from protocol.wire.node_calls import Sizes

GPU_START_WALL_S = 7.0
"""The time to try a GPU and to start CUDA in the devices, as measured with an H200."""
CORE_FLOPS_PER_S = 2e10
"""What one core achieves with small convolutional networks."""
FORWARDS_PER_STEP = 3
PREDICTABLE_TASKS = ("classification", "multilabel", "regression")
"""Other tasks may pass a model much more often than once for each sample."""
FASTER_ON_CPU = 'this short run is faster on the CPU; to use GPUs, set resources.gpus = "all"'


def is_faster_on_cpu(experiment: Experiment, sizes: Sizes | None) -> bool:
    """Return whether `resources.gpus = "auto"` picks the CPU, as the run would end before a GPU has started.

    The estimate uses all cores of the host, so the choice does not depend on the number of parallel runs.
    """
    may_choose = experiment.resources.gpus == "auto" and experiment.transport.kind != "nccl"
    has_known_steps = not (experiment.training.is_adaptive or experiment.privacy.is_on)
    is_predictable = has_known_steps and experiment.task.kind in PREDICTABLE_TASKS
    if not (may_choose and is_predictable and sizes and sizes.forward_flops):
        return False
    num_processes = experiment.devices if is_open(experiment) else num_workers(experiment)
    num_threads = min(num_processes, num_training(experiment)) * experiment.runtime.torch_threads
    flops_per_s = min(WHOLE_HOST.cores(), num_threads) * CORE_FLOPS_PER_S
    return sizes.forward_flops * _num_passes(experiment, sizes) / flops_per_s < GPU_START_WALL_S


def _num_passes(experiment: Experiment, sizes: Sizes) -> int:
    """Estimate the run's total compute in single-sample forward passes; a backward pass counts as two."""
    training, num_learners = experiment.training, len(learners(experiment))
    largest = max(1, *sizes.num_samples)
    per_round = training.steps_per_round(largest) * min(training.batch_size, largest)
    num_trained = experiment.rounds * num_training(experiment) * per_round * training.gradients_per_step
    num_evaluations = experiment.rounds // training.evaluate_every if training.evaluate_every else 0
    if experiment.evaluates_many_models and not (
        devices_with_parts(experiment) or evaluates_mean(experiment)
    ):
        num_evaluations *= num_learners
    return FORWARDS_PER_STEP * num_trained + (num_evaluations + num_learners) * sizes.num_test
