"""`hearsay doctor --gpus`: short runs on each GPU, and over nccl between all, compared with the CPU."""

import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import numpy as np
from safetensors.numpy import load_file

from coordinator.control.interrupt import Interrupt
from coordinator.launch.resources.gpus import Gpu, Seen
from coordinator.results.folder.machine import describe_machine, describe_versions
from coordinator.results.log.event_log import read_events
from hearsay.doctor import software
from hearsay.doctor.finding import Finding, green, red, yellow
from hearsay.doctor.trial import run_once
from protocol.arrays import Float32s
from protocol.errors import RunError
from protocol.host.storage.run_files import parameters_file
from protocol.wire.node_calls import Survey
from protocol.wording import duration

SETTINGS = """\
devices = {devices}
rounds = 6
data.kind = "digits"
model = {model}
graph.kind = "complete"
training.local_steps = 5
aggregation.correction = "none"
runtime.restarts = 0
resources.gpus = {gpus}
transport.kind = "{transport}"
"""
LINEAR = '{ kind = "mlp", hidden = [] }'
"""Frames of this model are too large for an envelope, so nccl carries them."""
RUN_WALL_S = 300.0
"""Above the deadlines of a run itself, whose errors name the cause."""
TOLERANCE = 1e-4
"""Above the largest difference that rounding can cause between these runs, 4e-5.

Softmax regression is convex, and its Hessian at most half of the largest |x|^2 + 1, 24.1 for digits. Steps of
0.1 are below 2 / 12.05, so neither steps nor mixing, which averages, amplify differences: the rounding errors
of 30 steps only add up. A gradient, the mean of 32 products below 1, has an error of at most 32 half-ulps of
1, or 2e-6. Logits, sums of 65 products whose magnitudes add up to about 5, have one of 65 x 5 x 6e-8 = 2e-5,
and probabilities at most half of that. In total these are 30 x 0.1 x 1.2e-5 = 4e-5."""
GPU_REMEDY = "check driver and build of torch; `--set resources.gpus=none` runs without GPUs"
NCCL_REMEDY = "use zmq; NCCL_DEBUG=INFO writes the diagnostics of NCCL to the logs of a run"
P2P_REMEDY = "export NCCL_P2P_DISABLE=1 for runs over nccl, or turn off ACS or the IOMMU of this host"
CNN_REMEDY = "do not expect runs on this GPU to repeat bit for bit; try another build of torch"


@dataclass(frozen=True)
class GpuCheck:
    """The settings of a short run. It requires the GPUs that it lists, and uses the CPU without any."""

    gpus: tuple[int, ...] = ()
    transport: str = "zmq"
    devices: int = 2
    model: str = LINEAR
    disables_p2p: bool = False


def check_gpus(seen: Seen, survey: Survey | None, fault: str, interrupt: Interrupt) -> Iterator[Finding]:
    """Yield the versions, and a finding for each run; fault: why there is no survey. Raises Interrupted."""
    versions = [describe_versions(), describe_machine()]
    if survey:
        versions.insert(
            1, f"CUDA {survey.torch_cuda or 'none'}, NCCL {survey.torch_nccl or 'none'}, driver {seen.driver}"
        )
    versions += [f"{name}={value}" for name, value in os.environ.items() if name.startswith("NCCL_")]
    yield green("versions", "; ".join(versions))
    if not seen.gpus:
        remedy = "install or load the NVIDIA driver"
        remedy += ", and install a build of torch with CUDA" if survey and not survey.torch_cuda else ""
        yield red("gpus", f"none ({seen.why})", remedy)
    elif survey is None:
        yield software.device(survey, fault)
    elif survey.why_no_gpus:
        found, _, remedy = survey.why_no_gpus.rpartition("; ")
        yield red("gpus", found, remedy)
    else:
        try:
            yield from _compare_runs(seen.gpus, interrupt)
        except RunError as error:
            yield red("cpu", str(error), "run hearsay doctor without --gpus")


def _compare_runs(gpus: Sequence[Gpu], interrupt: Interrupt) -> Iterator[Finding]:
    """Yield a finding for each run; raises RunError if one on the CPU fails."""

    def compare(check: str, what: str, run: GpuCheck, remedy: str, expected: Float32s | None) -> Finding:
        """Compare a run with the parameters of the CPU, or without them with its own repetition."""
        try:
            parameters, round_wall_s = _train(run, interrupt)
            other = _train(run, interrupt)[0] if expected is None else expected
        except RunError as error:
            return red(check, f"{what}: {error}", remedy)
        distance = float(np.abs(parameters - other).max())
        whose, allowed = ("a second run's", 0) if expected is None else ("the CPU's", TOLERANCE)
        found = f"{what}: {duration(round_wall_s)} per round; "
        found += f"parameters differ from {whose} by {distance:.1g}, of {allowed:g} allowed"
        if distance <= allowed:
            return green(check, found)
        return red(check, found, remedy)

    on_cpu, round_wall_s = _train(GpuCheck(), interrupt)
    yield green("cpu", f"{duration(round_wall_s)} per round")
    working: dict[int, GpuCheck] = {}
    for gpu in gpus:
        run = GpuCheck((gpu.index,), "memory" if gpu.is_exclusive else "zmq")  # with memory, in one process
        yield (finding := compare(f"gpu {gpu.index}", gpu.name, run, GPU_REMEDY, on_cpu))
        if finding.status == "green":
            working[gpu.index] = run
    if working:
        run = replace(working[min(working)], model='{ kind = "cnn" }')
        yield compare("cnn", f"GPU {min(working)}", run, CNN_REMEDY, None)
    if len(working) < 2:
        yield yellow("nccl", "not run", "it needs two GPUs that work")
        return
    run = GpuCheck(tuple(working), "nccl", len(working))
    if run.devices > 2:
        on_cpu, _ = _train(GpuCheck(devices=run.devices), interrupt)
    finding = compare("nccl", f"all pairs of GPUs {list(working)}", run, NCCL_REMEDY, on_cpu)
    if finding.status == "green":
        yield finding
        return
    retry = compare(
        "nccl, no p2p", "with NCCL_P2P_DISABLE=1", replace(run, disables_p2p=True), NCCL_REMEDY, on_cpu
    )
    yield finding.model_copy(update={"remedy": P2P_REMEDY}) if retry.status == "green" else finding
    yield retry


def _train(run: GpuCheck, interrupt: Interrupt) -> tuple[Float32s, float]:
    """Return the final parameters of all devices, and the seconds of the median round; raises RunError."""
    settings = SETTINGS.format_map(vars(run) | {"gpus": list(run.gpus) or '"none"'})
    variables = {"NCCL_P2P_DISABLE": "1"} if run.disables_p2p else {}
    with TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        if fault := run_once(settings, Path(folder), interrupt, RUN_WALL_S, **variables):
            raise RunError(fault)
        out = Path(folder, "run")
        models = [load_file(out / parameters_file(device)) for device in range(run.devices)]
        round_wall_s = median(event.wall_s for event in read_events(out) if event.kind == "report")
    return np.concatenate([model[name].ravel() for model in models for name in sorted(model)]), round_wall_s
