"""Which devices share a process. Worker k runs the k-th block of consecutive devices."""

from protocol.experiment.base.trait import Trait
from protocol.experiment.checks.traits import breaking
from protocol.experiment.unchecked import UncheckedExperiment

DEVICES_PER_TASK = 32
"""What `auto` means where the hosts are unknown. Torch then takes about as much memory as small devices."""


def can_share_processes(experiment: UncheckedExperiment) -> bool:
    """Say whether devices can take turns in a process."""
    return not any(breaking(experiment, Trait.SHARED_PROCESS))


def worker_size(experiment: UncheckedExperiment) -> int:
    """Return the number of devices in each process; the last one may have fewer."""
    if experiment.transport.kind == "memory":
        return experiment.devices
    return min(full_worker_size(experiment), experiment.devices)


def full_worker_size(experiment: UncheckedExperiment) -> int:
    """Return `resources.devices_per_process` as a number, for hosts that are unknown."""
    size = experiment.resources.devices_per_process
    if size == "auto":
        return DEVICES_PER_TASK if can_share_processes(experiment) else 1
    return size


def num_workers(experiment: UncheckedExperiment) -> int:
    """Return the number of processes that run devices."""
    return -(-experiment.devices // worker_size(experiment))


def worker_of(experiment: UncheckedExperiment, device: int) -> range:
    """Return the devices in the process of a device."""
    size = worker_size(experiment)
    first = device - device % size
    return range(first, min(first + size, experiment.devices))


def workers(experiment: UncheckedExperiment) -> list[range]:
    """Return the devices of each process."""
    return [worker_of(experiment, first) for first in range(0, experiment.devices, worker_size(experiment))]


def with_worker_size[ExperimentT: UncheckedExperiment](experiment: ExperimentT, size: int) -> ExperimentT:
    """Return an experiment with a number for `resources.devices_per_process`, unless it has no effect."""
    if experiment.transport.kind == "memory":
        return experiment
    resources = experiment.resources.model_copy(update={"devices_per_process": size})
    return experiment.model_copy(update={"resources": resources})
