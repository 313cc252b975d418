"""Computes once on a GPU. A card may be listed and still be too old for torch, busy, or without a driver."""

import subprocess
import sys
import warnings
from contextlib import suppress
from functools import cache
from tempfile import TemporaryFile

import torch
from torch.nn.functional import conv2d

from protocol.errors import RunError
from protocol.wire.node_calls import GpuTrial

TRIAL_WALL_S = 60.0
END_WALL_S = 0.5
TOLERANCE = 1e-2
"""Relative; above the rounding of TF32, and far below what a faulty card gives."""


def why_no_gpus() -> str:
    """Return why torch can use no GPU, and after a semicolon the remedy; empty if it can use one."""
    try:
        with warnings.catch_warnings(action="ignore"):  # torch would also warn of the same cause
            if not torch.cuda.is_available():
                torch.cuda.init()  # type: ignore[no-untyped-call]
    except (AssertionError, RuntimeError) as error:
        if not torch.version.cuda:
            return f"torch {torch.__version__} is built without CUDA; install a build with CUDA"
        build = f"torch {torch.__version__} (CUDA {torch.version.cuda})"
        if "too old" in str(error):
            remedy = "update the driver, or install a torch for an older CUDA (`hearsay docs gpus`)"
            return f"the NVIDIA driver is too old for {build}; {remedy}"
        reason = str(error).partition("\n")[0].partition(". ")[0]
        return f"{build} cannot start CUDA: {reason}; check the driver and CUDA_VISIBLE_DEVICES"
    return ""


def try_gpu(number: int) -> GpuTrial:
    """Describe a GPU after computing a gradient on it; raises RunError unless that equals the CPU's."""
    if why := why_no_gpus():
        raise RunError(why)
    try:
        torch.cuda.set_device(number)
        free_bytes, total_bytes = torch.cuda.mem_get_info(number)
        gpu = torch.cuda.get_device_properties(number)
        found = _gradient(torch.device("cuda", number))
    except Exception as error:  # torch raises several kinds, of which some are no RuntimeError
        raise RunError(str(error).strip().partition("\n")[0] or type(error).__name__) from error
    if not torch.allclose(found, _gradient(torch.device("cpu")), rtol=TOLERANCE):
        raise RunError("its gradient differs from that of the CPU")
    return GpuTrial(
        name=gpu.name,
        uuid=f"GPU-{gpu.uuid}",
        free_bytes=free_bytes,
        total_bytes=total_bytes,
        shares_memory=bool(gpu.is_integrated),
    )


@cache
def fault_of(number: int) -> str:
    """Return why a GPU cannot compute; empty if it can.

    The trial has a process of its own: after a failure of CUDA, torch cannot be trusted on the CPU either.
    """
    command = [sys.executable, "-P", "-m", "node", "--try-gpu", str(number)]
    with TemporaryFile() as errors:
        trial = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=errors, stderr=errors)  # noqa: S603
        try:
            code = trial.wait(TRIAL_WALL_S)
        except subprocess.TimeoutExpired:
            return "timed out"
        finally:
            trial.kill()
            with suppress(
                subprocess.TimeoutExpired
            ):  # one that waits for a broken driver is left to the system
                trial.wait(END_WALL_S)
        errors.seek(0)
        last = errors.read().decode(errors="replace").strip().rpartition("\n")[2]
    return (last.removeprefix("node: ") or f"exit code {code}") if code else ""


def _gradient(processor: torch.device) -> torch.Tensor:
    """Use kernels of torch itself, of cuDNN and of cuBLAS; each may lack those for a card."""
    images = torch.linspace(1, 2, 2 * 3 * 8 * 8).view(2, 3, 8, 8).to(processor)
    weights = torch.linspace(1, 2, 4 * 3 * 3 * 3).view(4, 3, 3, 3).to(processor).requires_grad_()
    features = conv2d(images, weights).relu().flatten(1)
    [gradient] = torch.autograd.grad((features @ features.T).mean(), weights)
    return gradient.cpu()
