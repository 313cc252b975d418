"""`hearsay doctor --gpus`: a short run on each GPU, and one over nccl, compared with the run on the CPU."""

from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
from safetensors.numpy import load_file

from coordinator.control.interrupt import Interrupt
from coordinator.launch.resources.gpus import Seen
from hearsay.cli.doctor.finding import Finding
from hearsay.cli.doctor.trial import run_once
from protocol.arrays import Float32s
from protocol.errors import RunError
from protocol.host.storage.run_files import parameters_file

SETTINGS = """\
devices = 2
rounds = 6
data.kind = "digits"
model = {{ kind = "mlp", hidden = [] }}
training.local_steps = 5
aggregation.correction = "none"
runtime.restarts = 0
resources.gpus = {gpus}
transport.kind = "{transport}"
"""
"""Frames of this model are too large for an envelope, so nccl carries them."""
TOLERANCE = 1e-4
"""Above the largest difference that rounding can cause between these runs, 4e-5.

Softmax regression is convex, and its Hessian at most half of the largest |x|^2 + 1, 24.1 for digits. Steps of
0.1 are below 2 / 12.05, so neither steps nor mixing, which averages, amplify differences: the rounding errors
of 30 steps only add up. A gradient, the mean of 32 products below 1, has an error of at most 32 half-ulps of
1, or 2e-6. Logits, sums of 65 products whose magnitudes add up to about 5, have one of 65 x 5 x 6e-8 = 2e-5,
and probabilities at most half of that. In total these are 30 x 0.1 x 1.2e-5 = 4e-5."""
GPU_REMEDY = "check driver and build of torch; `--set resources.gpus=none` runs without GPUs"
NCCL_REMEDY = "use zmq; NCCL_DEBUG=INFO writes the diagnostics of NCCL to the logs of a run"


def compare_with_cpu(seen: Seen, interrupt: Interrupt) -> Iterator[Finding]:
    """Yield a finding for each run; raises Interrupted after a signal."""
    if not seen.gpus:
        remedy = "install or load the NVIDIA driver, so that nvidia-smi lists a GPU"
        yield Finding(check="gpus", status="red", found=f"none ({seen.why})", remedy=remedy)
        return
    try:
        expected = _train('"none"', "zmq", interrupt)
    except RunError as error:
        yield Finding(check="cpu", status="red", found=str(error), remedy="run hearsay doctor without --gpus")
        return

    def compare(check: str, what: str, gpus: list[int], transport: str) -> Finding:
        remedy = NCCL_REMEDY if transport == "nccl" else GPU_REMEDY
        try:
            distance = float(np.abs(_train(str(gpus), transport, interrupt) - expected).max())
        except RunError as error:
            return Finding(check=check, status="red", found=f"{what}: {error}", remedy=remedy)
        found = f"{what}: parameters differ from the CPU's by {distance:.1g}, of {TOLERANCE:g} allowed"
        if distance <= TOLERANCE:
            return Finding(check=check, status="green", found=found)
        return Finding(check=check, status="red", found=found, remedy=remedy)

    working = []
    for gpu in seen.gpus:
        transport = "memory" if gpu.is_exclusive else "zmq"  # then both devices are one process
        finding = compare(f"gpu {gpu.index}", gpu.name, [gpu.index], transport)
        if finding.status == "green":
            working.append(gpu.index)
        yield finding
    if len(working) < 2:
        yield Finding(check="nccl", status="yellow", found="not run", remedy="it needs two GPUs that work")
    else:
        yield compare("nccl", f"GPUs {working[0]} and {working[1]}", working[:2], "nccl")


def _train(gpus: str, transport: str, interrupt: Interrupt) -> Float32s:
    """Return the final parameters of both devices; raises RunError. GPUs that are listed are required."""
    with TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        if fault := run_once(SETTINGS.format(gpus=gpus, transport=transport), Path(folder), interrupt):
            raise RunError(fault)
        models = [load_file(Path(folder, "run", parameters_file(device))) for device in range(2)]
    return np.concatenate([model[name].ravel() for model in models for name in sorted(model)])
