"""Estimates what a run needs of its machine: memory, file descriptors, threads and disk space.

Parameter vectors, frames, samples and activations are counted. A process without any of them is measured.
`benchmarks/memory.py` compares the estimate with real runs.
"""

import sys
from collections.abc import Sequence
from dataclasses import dataclass

from coordinator.launch.resources.workers import most_descriptors, on_this_host
from coordinator.network.changing import Rounds
from coordinator.network.custom_components import custom_components_of
from coordinator.network.graphs import DeviceGraph
from coordinator.network.network import links_of
from coordinator.network.traces.measured import replay_of
from protocol.experiment.checks.changing import has_link_memories
from protocol.experiment.checks.compression import has_compressed_tree
from protocol.experiment.experiment import Experiment
from protocol.experiment.horizon import keeps_last_checkpoint
from protocol.experiment.sized import method_spec_of, with_method
from protocol.experiment.workers import num_workers, worker_size
from protocol.link.access.server_turns import uplink_layout
from protocol.link.buckets import needs_buckets, uses_buckets
from protocol.link.channel import frame_layout
from protocol.wire.node_calls import Sizes, Survey

MIB = 2**20
# Measured as the sum of proportional set sizes of all processes, in eight runs on x86-64 with Python 3.11 and
# torch 2.13 for CPUs; the estimate is within a third of each measurement.
COORDINATOR_BYTES = 85 * MIB
"""Memory of `hearsay run` and of the helper process of multiprocessing: measured 82 to 85 MiB."""
FORK_SERVER_BYTES = 320 * MIB
"""Memory that all devices share, such as torch and torch._dynamo: measured 290 MiB, 385 with scikit-learn."""
FORKED_BYTES = 25 * MIB
"""Own memory of a forked device before it holds any data: measured 18 MiB, 27 with convolutions."""
TURN_BYTES = MIB // 2
"""Memory of a device in a worker before it holds any data: its objects, sockets and random generators."""
STANDALONE_BYTES = 330 * MIB
"""The same for a device that was not forked, as in a container or under torchrun: measured 280 MiB, plus
mapped files of torch."""
CUDA_BUILD_BYTES = 400 * MIB
"""What torch's build with CUDA adds to that, or to the fork server, even if no GPU is used."""
CUDA_HOST_BYTES = 1024 * MIB
"""Memory of the host for a process on a GPU: driver, context, and kernels of cuBLAS and cuDNN. Assumed."""
TRANSFORMERS_BYTES = 150 * MIB
"""Memory of the modules of transformers and peft."""
HEADROOM = 2
"""Memory limit of a device divided by its estimated memory; a device above its limit is killed."""
MEMORY_STEP = 64 * MIB
ACTIVATIONS = 2
"""Factor on the activations kept for the backward pass: their gradients and work space add as much."""
CPU_ACTIVATIONS = 2.2
"""The same on the CPU, where freed tensors leave holes in the heap: measured 1.4 to 2.9."""
BUCKETS = 10
"""Buffers of a device in units of `transport.bucket_bytes`, those mapped from neighbours included."""

# Counted in the same runs. A process that sends frames without copying them has two ZeroMQ contexts.
DEVICE_THREADS = 7
"""Threads of a device's process with one torch thread: its main thread and those of ZeroMQ."""
REPORT_BYTES, LINK_REPORT_BYTES = 700, 300
"""Bytes of a device's line in `events.jsonl`: without neighbours, and for each neighbour."""
LOG_COMPRESSION = 5
"""Factor by which closed parts of the log shrink, at least."""
FOLDER_BYTES = MIB
"""Bytes of all other files in a run folder: pictures, summary, experiment."""
CHECKPOINT_BYTES = 2**14
"""Bytes of a checkpoint without its vectors, mostly states of random generators."""
FLOAT32_BYTES = 4


@dataclass(frozen=True)
class Footprint:
    """Resources that one run needs; memory and disk space are None if no device could be surveyed."""

    devices: int
    num_processes: int
    """Processes that host the devices."""
    threads_per_process: int
    descriptors: int
    """Open files of the process that has the most."""
    shared_bytes: int
    """Memory that does not grow with the number of devices."""
    forked_bytes: int
    """Memory of each process that hosts devices, before it holds any data."""
    device_bytes: tuple[int, ...] | None
    """Memory of each device's parameter vectors, frames, samples and activations."""
    disk_bytes: int | None
    frozen_bytes: int = 0
    """Memory of frozen tensors, once on a host; part of `shared_bytes`."""
    worker_size: int = 1
    worker_bytes: int = 0
    """Memory that the devices of a worker share: common data, and the activations of one batch."""
    cuda_bytes: int = 0
    """Host memory that CUDA adds to a container or a task with a GPU."""
    peak_bytes: int = 0
    """The result of `device_peak_bytes`; 0 if it is unknown."""

    @property
    def mean_device_bytes(self) -> float:
        """Return the mean memory per device, with its process; 0 if it is unknown."""
        own = sum(self.device_bytes or ()) + self.num_processes * (self.forked_bytes + self.worker_bytes)
        return own / self.devices if self.device_bytes else 0.0

    @property
    def memory_bytes(self) -> int:
        """Return the peak memory of the whole run."""
        return self.shared_bytes + round(self.devices * self.mean_device_bytes)

    @property
    def container_bytes(self) -> tuple[int, ...]:
        """Return the memory of each device, or worker, in a container of its own."""
        own, size = self.device_bytes or (), self.worker_size
        common = STANDALONE_BYTES + self.cuda_bytes + self.frozen_bytes + self.worker_bytes
        return tuple(common + sum(own[first : first + size]) for first in range(0, len(own), size))


def footprint(experiment: Experiment, survey: Sizes | None, *, on_gpus: bool = False) -> Footprint:
    """Estimate what a run needs; survey: the answer of a device, None if no device could be surveyed.

    on_gpus: whether GPUs hold the activations and all kept vectors but the one that the host builds.
    Raises BadInput if the graph cannot be built.
    """
    if survey and on_gpus:
        survey = survey.model_copy(update={"activation_bytes": 0})
    experiment = with_method(experiment, survey.method if isinstance(survey, Survey) else None)
    experiment = on_this_host(experiment)
    degrees, size = _degrees(experiment), worker_size(experiment)
    threads = DEVICE_THREADS + experiment.runtime.torch_threads - 1
    frozen_bytes = survey.frozen_bytes if survey else 0
    frozen_bytes += TRANSFORMERS_BYTES * bool(experiment.pretrained_network)  # also once on a host
    torch_bytes = FORK_SERVER_BYTES + CUDA_BUILD_BYTES * bool(survey and survey.torch_cuda)
    return Footprint(
        devices=experiment.devices,
        num_processes=num_workers(experiment),
        threads_per_process=threads,
        descriptors=most_descriptors(experiment),
        worker_size=size,
        worker_bytes=_process_bytes(experiment, survey, max(survey.num_samples))
        if survey and size > 1
        else 0,
        shared_bytes=COORDINATOR_BYTES + torch_bytes + _mapped_bytes(experiment, survey) + frozen_bytes,
        frozen_bytes=frozen_bytes,
        forked_bytes=FORKED_BYTES + CUDA_HOST_BYTES * on_gpus,
        cuda_bytes=(CUDA_BUILD_BYTES + CUDA_HOST_BYTES) * experiment.resources.requests_gpus,
        device_bytes=_device_bytes(experiment, survey, degrees, size, on_gpus=on_gpus) if survey else None,
        peak_bytes=device_peak_bytes(experiment, survey, degrees) if survey else 0,
        disk_bytes=_disk_bytes(experiment, survey, sum(degrees)) if isinstance(survey, Survey) else None,
    )


def device_peak_bytes(experiment: Experiment, sizes: Sizes, degrees: Sequence[int]) -> int:
    """Return the peak resident memory of the largest device, on the CPU in a process of its own."""
    common = STANDALONE_BYTES + sizes.frozen_bytes + TRANSFORMERS_BYTES * bool(experiment.pretrained_network)
    common += CUDA_BUILD_BYTES * bool(sizes.torch_cuda)
    return common + _mapped_bytes(experiment, sizes) + max(_device_bytes(experiment, sizes, degrees, 1))


def trace_bytes(experiment: Experiment) -> int:
    """Return the memory of a device for the contacts or positions of all, as message and as arrays."""
    replay = replay_of(experiment)
    return 2 * replay.num_bytes if replay else 0


def memory_limit_bytes(container_bytes: int) -> int:
    """Return the memory limit of a device in a container of its own, or of a task on a cluster."""
    return -(-HEADROOM * container_bytes // MEMORY_STEP) * MEMORY_STEP


def task_limit_bytes(experiment: Experiment, run: Footprint, survey: Survey) -> int:
    """Return the memory limit of a device that uses the surveyed torch, as a task of Slurm does."""
    cuda_bytes = CUDA_BUILD_BYTES * bool(survey.torch_cuda) + _cuda_host_bytes(experiment)
    return memory_limit_bytes(max(run.container_bytes) - run.cuda_bytes + cuda_bytes)


def run_limit_bytes(experiment: Experiment, run: Footprint) -> int:
    """Return the memory limit of a whole run on one host."""
    return memory_limit_bytes(run.memory_bytes + run.num_processes * _cuda_host_bytes(experiment))


def _cuda_host_bytes(experiment: Experiment) -> int:
    return CUDA_HOST_BYTES * experiment.resources.requests_gpus


def most_neighbours(experiment: Experiment) -> int:
    """Return the largest number of neighbours of a device; raises BadInput if the graph cannot be built."""
    return max(_degrees(experiment, all_possible=True))


def _degrees(experiment: Experiment, *, all_possible: bool = False) -> list[int]:
    with custom_components_of(experiment, "graph"):
        graph, rounds = links_of(experiment)
    return degrees_for_memory(experiment, graph, None if all_possible else rounds)


def degrees_for_memory(experiment: Experiment, graph: DeviceGraph, rounds: Rounds | None) -> list[int]:
    """Return the neighbours of each device in its fullest round, or for memories of codecs all of them."""
    if rounds is None or experiment.codec.has_memory:
        return [graph.degree[device] for device in range(experiment.devices)]
    return [int(most) for most in rounds.degrees.max(axis=0)]


def _device_bytes(
    experiment: Experiment, survey: Sizes, degrees: Sequence[int], size: int, *, on_gpus: bool = False
) -> tuple[int, ...]:
    """Return the memory of the data of each device, without its process, which has size devices."""
    layout = frame_layout(experiment, survey.num_parameters)
    frame = max(layout.payload_bytes, uplink_layout(experiment, layout).payload_bytes)
    trace, is_alone = trace_bytes(experiment), size == 1
    in_buckets = uses_buckets(experiment) and needs_buckets(experiment, layout)
    most_bytes = BUCKETS * experiment.transport.bucket_bytes if in_buckets else sys.maxsize
    return tuple(
        FLOAT32_BYTES
        * survey.num_parameters
        * _num_vectors(experiment, device, degree, in_buckets=in_buckets)
        - FLOAT32_BYTES * survey.num_parameters * (num_kept_vectors(experiment, degree) - 1) * on_gpus
        + survey.local_bytes * num_kept_vectors(experiment, 0)
        + min(frame * _num_frames(experiment, degree, size), most_bytes)
        + survey.sample_bytes * num_samples
        + (_process_bytes(experiment, survey, num_samples) if is_alone else TURN_BYTES)
        + trace
        for device, (degree, num_samples) in enumerate(
            zip(degrees, survey.num_samples[: experiment.devices], strict=True)
        )
    )


def num_kept_vectors(experiment: Experiment, degree: int) -> int:
    """Return how many parameter vectors a device keeps: model, gradient, optimiser state and copies.

    Copies are kept for analog differences: one for each neighbour, and the sum of the neighbours' own.
    An own mixing rule has three vectors for each neighbour: the received parameters, the row that the
    rule gets, and what the rule makes of it, such as sorted rows. So have robust rules and attackers.
    A codec with a memory has it and a proposal, of the device and of each neighbour. In a tree it has one
    such pair, a residual, the model before the local steps, and at the root the exact new one.
    """
    training, radio = experiment.training, experiment.radio
    specs = method_spec_of(experiment), experiment.correction_spec
    declared = sum(spec.state_vectors[0] + spec.state_vectors[1] * degree for spec in specs)
    state = 2 if training.optimiser == "adamw" else 1 if training.momentum else 0
    state += bool(training.proximal) + 2 * bool(training.sam_radius)  # copies of x, and the first gradient
    state += 2 * training.batch_size * experiment.privacy.is_on  # a gradient for each sample, and its copy
    if experiment.overlap_steps:  # the guess, the model that trains from it, and any bias
        state += 2 + (experiment.correction == "exact_diffusion")
    differs = radio.kind == "analog" and radio.analog.payload == "differences"
    reads_each = experiment.aggregation.rule != "weighted_mean" or any(one.lies for one in experiment.attack)
    rows = 3 * degree if reads_each else 0
    length = specs[0].num_vectors
    if has_compressed_tree(experiment):
        rows += 5
    else:
        common, per_neighbour = experiment.codec.spec.state_vectors
        rows += length * (common + per_neighbour * degree)
    rows += 2 * length * degree if has_link_memories(experiment) else 0
    return 2 + state + declared + rows + (1 + degree if differs else 0)


def _num_vectors(experiment: Experiment, device: int, degree: int, *, in_buckets: bool) -> int:
    """Return how many parameter vectors a device holds: kept ones, and the sum of received ones.

    Each neighbour adds a decoded vector, which waits until the frames before it have arrived. With float32
    the frame itself is that vector, and with a memory its proposal. Buckets need neither these nor the sum.
    """
    aggregation, codec = experiment.aggregation, experiment.codec
    decoded = 0 if codec.kind == "float32" or codec.compresses or in_buckets else degree
    is_plain = aggregation.method in ("mixing", "sparseloco") and aggregation.rule == "weighted_mean"
    is_lossless = experiment.radio.kind == "ideal" and aggregation.kind == "gossip"
    in_pieces = is_plain and codec.has_memory and is_lossless and not experiment.links_change
    sums = int(device < aggregation.num_servers or not (in_pieces or (is_plain and in_buckets)))
    # Corrections declare a copy of the trained model, which these do not take.
    spared = experiment.correction == "outer" or (in_pieces and experiment.correction == "exact_diffusion")
    updates = int(aggregation.kind == "server")  # the model before the update
    if updates and experiment.aggregation.staleness_rounds:  # a server queues an update of each device
        updates += degree + 2
    if updates and experiment.radio.kind == "analog":  # the sum as received, before it is added
        updates += 1
    updates += experiment.aggregation.num_servers > 1  # the sum of other edge servers' models
    updates += 2 * experiment.has_decisions  # the model before its update, and the rounded one
    if aggregation.kind == "server" and experiment.correction == "outer":  # only a server has its state
        updates += aggregation.outer_adam - 1 if device < aggregation.num_servers else -2
    updates += experiment.has_final_average
    updates += aggregation.is_secure * (
        1 + experiment.has_final_average
    )  # the common model, and its successor
    updates += 2 * experiment.validation.is_on  # the best model, and the next one
    updates += 6 * experiment.has_verdict  # the models that are compared, and a second optimiser
    if aggregation.is_scheduled and not (in_buckets or codec.has_memory):
        updates += 2  # the send buffers of the second direction
    return num_kept_vectors(experiment, degree) - spared + sums + decoded + updates


def _num_frames(experiment: Experiment, degree: int, size: int) -> int:
    """Return how many frames a device holds at most: two that it sends, and early ones of each neighbour.

    Refreshes add two. If all devices share a process, received frames are those that were sent.
    """
    radio, staleness_rounds = experiment.radio, experiment.aggregation.staleness_rounds
    if experiment.aggregation.kind == "server":  # its stale updates are vectors
        staleness_rounds = 0
    differs = radio.kind == "analog" and radio.analog.payload == "differences"
    received = 0 if size == experiment.devices > 1 else degree * (2 + 2 * staleness_rounds)
    if staleness_rounds:  # retransmissions wait with their frame
        received *= radio.attempts
    sent = 2 * degree if differs else 2
    return sent + (2 if radio.refresh else 0) + received


def _process_bytes(experiment: Experiment, survey: Sizes, num_samples: int) -> int:
    """Return the memory of a batch and of the common data, which a process needs once; files are mapped."""
    whole = 0 if experiment.data.is_files else sum(survey.num_samples) + survey.num_test
    batch = min(experiment.training.batch_size, num_samples)
    return survey.sample_bytes * whole + round(CPU_ACTIVATIONS * survey.activation_bytes * batch)


def _mapped_bytes(experiment: Experiment, survey: Sizes | None) -> int:
    """Return the memory of shared data: for data from files the pixels, a byte each, and the test set."""
    if survey is None or not experiment.data.is_files:
        return 0
    return (
        survey.sample_bytes * survey.num_test + survey.sample_bytes * sum(survey.num_samples) // FLOAT32_BYTES
    )


def _disk_bytes(experiment: Experiment, survey: Survey, links: int) -> int:
    parameters = experiment.devices * (FLOAT32_BYTES * survey.num_parameters + survey.local_bytes)
    frozen = experiment.devices * survey.frozen_bytes * survey.saves_frozen
    reports = experiment.rounds * (experiment.devices * REPORT_BYTES + links * LINK_REPORT_BYTES)
    plain = min(reports, 2 * experiment.log.roll_bytes)  # the newest part, and one that is being compressed
    vectors = num_kept_vectors(experiment, links // experiment.devices) - 1  # without the gradient
    saved = (
        vectors * parameters + experiment.devices * CHECKPOINT_BYTES
        if keeps_last_checkpoint(experiment)
        else 0
    )
    return FOLDER_BYTES + parameters + frozen + saved + plain + (reports - plain) // LOG_COMPRESSION
