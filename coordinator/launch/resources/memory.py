"""Whether the devices, the graph and the trace of a run fit into the memory of this host."""

from collections.abc import Sequence
from math import pi

from coordinator.launch.describe import fetch, measure_for_workers, survey
from coordinator.launch.resources.footprint import (
    CUDA_HOST_BYTES,
    FORKED_BYTES,
    footprint,
    run_limit_bytes,
    trace_bytes,
)
from coordinator.launch.resources.gpus import Gpu
from coordinator.launch.resources.host_share import usable_cores
from coordinator.launch.resources.placement import WORKERS_PER_GPU, capacity, expects_graphs, fits_in_workers
from coordinator.launch.resources.workers import (
    IN_WORKERS,
    clients_remedy,
    coordinator_descriptors,
    why_own_processes,
)
from coordinator.launch.trials import Trials
from coordinator.network.graphs import require_memory_for_links
from protocol.components.loader import short
from protocol.experiment.checks.trace import trace_key
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import device_parts
from protocol.experiment.workers import with_worker_size, worker_size
from protocol.host.cgroup import free_memory_bytes
from protocol.host.memory import memory_shortage, require_free_memory
from protocol.host.notes import note
from protocol.host.system import raise_descriptor_limit
from protocol.wire.node_calls import Sizes, Survey

LARGE_FLEET = 100
"""Devices from which the memory of their processes matters."""
MANY_DEVICES = 20
"""Devices from which a run suggests workers, if they outnumber the cores."""


def why_no_processes(experiment: Experiment, sizes: Sizes | None, gpus: Sequence[Gpu] = ()) -> str:
    """Return why this host should not run one process per device, or an empty string if it can.

    The reason is a lack of memory or file descriptors, or slow sharing of GPUs. `gpus` are considered only if
    the devices fit on them, in separate processes or in workers (processes that run several devices).
    """
    subject = f"{experiment.devices} devices with a process each would"
    if (
        gpus
        and isinstance(sizes, Survey)
        and not sizes.why_no_gpus
        and fits_in_workers(experiment, gpus, sizes)
    ):
        if problem := capacity(experiment, gpus, sizes, free_memory_bytes()).problem:
            return f"with a process each, {problem}"
        has_many = experiment.devices > WORKERS_PER_GPU * len(gpus)
        if has_many and expects_graphs(experiment, sizes) and not why_own_processes(experiment):
            return "processes take turns on a GPU, while the devices of a worker compute side by side"
    else:
        run = footprint(experiment, sizes)
        needed_bytes = run.memory_bytes if sizes else run.shared_bytes + run.num_processes * run.forked_bytes
        if shortage := memory_shortage(needed_bytes):
            return f"{subject} {shortage}"
    if coordinator_descriptors(experiment) > (limit := raise_descriptor_limit()):
        return f"{subject} exceed the limit of {limit} open files"
    return ""


def require_memory(
    experiment: Experiment, sizes: Sizes, wanted_files: int = 0, *, on_gpus: bool = False
) -> None:
    """Raise BadInput if the devices cannot fit; warn if they may not.

    wanted_files: the open files of larger workers, if only their limit has prevented these.
    """
    model = experiment.model
    where = f"model.kind = {short(model.kind)}, with {sizes.num_parameters:,} parameters"
    lighter = "a smaller model or data set"
    if model.is_pretrained:
        where = f"model.name = {model.name}"
        lighter = {"all": "model.train = lora", "lora": "model.train = head"}.get(model.train, lighter)
    elif worker_size(experiment) == 1 and (on_gpus or experiment.devices >= LARGE_FLEET):
        lighter = IN_WORKERS
    if wanted_files:
        lighter = f"workers, which need {wanted_files} open files (ulimit -Hn is {raise_descriptor_limit()})"
    require_free_memory(
        footprint(experiment, sizes, on_gpus=on_gpus).memory_bytes,
        f"{where}: {experiment.devices} devices",
        f"use fewer devices, a smaller training.batch_size, or {lighter}{clients_remedy(experiment)}",
    )


def study_limit_bytes(experiment: Experiment, trials: Trials, *, chooses_workers: bool) -> int:
    """Return the memory limit for one run of a study on a cluster; raises BadInput or RunError."""
    found = trials.ask(survey, experiment)
    uses_workers = chooses_workers and not why_own_processes(experiment)
    if uses_workers and device_parts(experiment):
        trials.ask(fetch, experiment)
        uses_workers = not trials.ask(measure_for_workers, experiment).shared
    if uses_workers:
        experiment = with_worker_size(experiment, experiment.devices)
    return run_limit_bytes(experiment, footprint(experiment, found))


def suggest_workers(experiment: Experiment, *, on_gpus: bool = False) -> None:
    """Name the setting that saves the processes of a large fleet, if the experiment can use it."""
    is_large = experiment.devices >= min(LARGE_FLEET, max(MANY_DEVICES, 2 * usable_cores()))
    if is_large and worker_size(experiment) == 1 and not why_own_processes(experiment):
        taken_bytes = experiment.devices * (FORKED_BYTES + CUDA_HOST_BYTES * on_gpus)
        note(
            f"{experiment.devices} processes take about {taken_bytes / 1e9:.1f} GB "
            f"without their data; set {IN_WORKERS} for the same results with less memory and CPU time"
        )


def require_memory_for_trace(experiment: Experiment) -> None:
    """Raise BadInput if the devices' copies of a trace cannot fit; warn if they may not.

    This also holds for devices on other hosts, since their start messages wait here together.
    """
    if needed := experiment.devices * trace_bytes(experiment):
        require_free_memory(
            needed,
            f"{trace_key(experiment) or 'mobility.kind'}: each of the {experiment.devices} devices "
            "receives the whole trace, and the copies",
            "use fewer rounds, fewer devices (trace.devices), or a trace with fewer rows",
        )


def require_memory_for_graph(experiment: Experiment) -> None:
    """Raise BadInput if the graph cannot fit; warn if it may not. Changing graphs count their own links."""
    require_memory_for_links(experiment, _expected_links(experiment))


def _expected_links(experiment: Experiment) -> int:
    """Estimate the number of links without building the graph; a lower bound for other kinds than these."""
    n, graph = experiment.devices, experiment.graph
    pairs = n * (n - 1) // 2
    match "star" if experiment.aggregation.kind == "server" else graph.kind:
        case "complete":
            return pairs
        case "erdos_renyi":
            return round(graph.probability * pairs)
        case "geometric":  # the probability that two uniform points of a unit square are within r
            r = min(graph.radius_m / graph.area_m, 1.0)
            return round((pi * r**2 - 8 / 3 * r**3 + r**4 / 2) * pairs)
        case "watts_strogatz" | "expander":
            return n * graph.degree // 2
        case _:
            return n - 1
