"""Finds the runs that the CPU finishes in the time that a GPU needs to start."""
# See docs/decisions/processes.md#placement-on-gpus

from statistics import fmean

from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import learners, num_training
from protocol.wire.node_calls import Sizes

GPU_START_WALL_S = 7.0
"""The time to try a GPU and to start CUDA in the devices, as measured with an H200."""
CORE_FLOPS_PER_S = 2e10
"""What one core achieves with small convolutional networks."""
FORWARDS_PER_STEP = 3
PREDICTABLE_TASKS = ("classification", "multilabel", "regression")
"""Other tasks may pass a model much more often than once for each sample."""
FASTER_ON_CPU = 'this short run is faster on the CPU; to use GPUs, set resources.gpus = "all"'


def is_faster_on_cpu(experiment: Experiment, sizes: Sizes | None, cores: float) -> bool:
    """Return whether `resources.gpus = "auto"` chooses the CPU, although torch sees a GPU."""
    is_open = experiment.resources.gpus == "auto" and experiment.transport.kind != "nccl"
    if not (is_open and sizes and sizes.forward_flops and experiment.task.kind in PREDICTABLE_TASKS):
        return False
    training = experiment.training
    trained = [n for n in sizes.num_samples if n] or [1]
    per_round = fmean(training.steps_per_round(n) * min(training.batch_size, n) for n in trained)
    num_trained = experiment.rounds * num_training(experiment) * per_round * training.gradients_per_step
    num_evaluations = experiment.rounds // training.evaluate_every if training.evaluate_every else 0
    num_tested = (num_evaluations + len(learners(experiment))) * sizes.num_test
    flops = sizes.forward_flops * (FORWARDS_PER_STEP * num_trained + num_tested)
    busy_cores = min(cores, num_training(experiment) * experiment.runtime.torch_threads)
    return flops / (busy_cores * CORE_FLOPS_PER_S) < GPU_START_WALL_S
