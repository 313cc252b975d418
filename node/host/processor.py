"""Selects the processor for a device's model: the host's CPU, or one of its GPUs.

This module does not touch CUDA before the device has been assigned a GPU, or may choose one. By then its
process has been forked.
"""
# See docs/decisions/processes.md#tests-without-a-gpu

import os
from collections.abc import Iterable

import numpy as np
import numpy.typing as npt
import torch

from node.host import gpu_trial
from node.host.process_info import TorchrunEnv
from node.host.turns import current_turn
from protocol.errors import BadInput
from protocol.experiment.sections.resources import FASTER_PRECISIONS, ONLY_LISTED_GPUS
from protocol.experiment.workers import worker_size
from protocol.host.notes import say, warn
from protocol.wire.messages.from_coordinator import Welcome
from protocol.wording import first_few

CPU = torch.device("cpu")


def bring(array: npt.NDArray[np.generic], device: torch.device) -> torch.Tensor:
    """Copy an array to a torch device; on the CPU it is a view, not a copy."""
    return torch.from_numpy(array).to(device)


def name_processors(processors: Iterable[torch.device]) -> str:
    """Return `cpu`, or the names of the GPUs among some torch devices."""
    return first_few(sorted(map(_name, set(processors) - {CPU})), separator=" + ") or "cpu"


def _name(processor: torch.device) -> str:
    if processor.type != "cuda" or not torch.cuda.is_available():
        return str(processor)
    gpu = torch.cuda.get_device_properties(processor)
    # A script or a container may see its GPU as number 0, so only the UUID tells GPUs apart.
    return f"{processor} ({gpu.name}, GPU-{str(gpu.uuid)[:8]})"


def warn_of_unused_gpus(welcome: Welcome, processor: str) -> None:
    """Warn if a model is on the CPU although GPUs are requested, unless the launcher has placed it there."""
    if processor == "cpu" and welcome.experiment.resources.requests_gpus and welcome.gpu is not None:
        why = gpu_trial.why_no_gpus() or 'move it to "cuda" before hearsay.join'
        warn(f"resources.gpus asks for GPUs, but the model is on the CPU: {why}")


def prepare_cuda(welcome: Welcome) -> None:
    """Set the variables that CUDA reads when it initialises, which the import of a user's file may cause."""
    if isinstance(welcome.gpu, int):
        os.environ["CUDA_DEVICE_ORDER"] = "PCI_BUS_ID"  # the coordinator's numbering, and nvidia-smi's
    os.environ["CUBLAS_WORKSPACE_CONFIG"] = ":4096:8"  # otherwise the order of cuBLAS's sums varies


def select_processor(welcome: Welcome, among: TorchrunEnv | None) -> torch.device:
    """Select the device's processor; a GPU becomes the current one.

    The GPU is the one that the coordinator has tried and assigned, or a visible one that passes the trial.
    Returns the CPU if the device uses no GPU. Raises BadInput if a GPU is required but missing or faulty.
    """
    experiment = welcome.experiment
    if welcome.gpu is None or not experiment.may_use_gpus:
        return CPU
    gpu = choose_gpu(welcome, among, torch.cuda.device_count())
    if gpu is None:
        return CPU
    if welcome.gpu == "seen" and (fault := gpu_trial.fault_of(gpu)):
        problem = f"device {welcome.device} cannot compute on GPU {gpu} ({fault})"
        if experiment.resources.gpus != "auto" or experiment.transport.kind == "nccl":
            raise BadInput(f"{problem}; fix that, or set resources.gpus to none")
        warn(f"{problem}: it computes on the CPU")
        os.environ["CUDA_VISIBLE_DEVICES"] = ""  # or torch and custom components would still turn to it
        return CPU
    if experiment.training.precision == "float32":
        _compute_as_on_a_cpu()
        if welcome.gpu == "seen" and welcome.device == 0:  # otherwise the launcher has said it
            say(FASTER_PRECISIONS)
    else:
        _use_fastest_kernels()
    torch.cuda.set_device(gpu)
    return torch.device("cuda", gpu)


def choose_gpu(welcome: Welcome, among: TorchrunEnv | None, num_seen: int) -> int | None:
    """Return the number of the GPU that a device uses: the assigned one, or one of the visible GPUs in turn.

    The turn is the process's rank on its host if torchrun started it, else the number of the worker or of
    the device. None: no GPU is visible, and none is required.
    """
    experiment = welcome.experiment
    nccl, wanted = experiment.transport.kind == "nccl", experiment.resources.gpus
    if isinstance(welcome.gpu, int):
        candidates = [welcome.gpu]
    elif ONLY_LISTED_GPUS in os.environ and isinstance(wanted, tuple) and len(wanted) == num_seen:
        candidates = [sorted(wanted).index(gpu) for gpu in wanted]
    else:
        candidates = list(wanted) if isinstance(wanted, tuple) else list(range(num_seen))
    for gpu in candidates:
        if gpu >= num_seen:
            raise BadInput(
                f"device {welcome.device} needs GPU {gpu}, but the number of visible GPUs is {num_seen}; "
                "list others in resources.gpus, or set it to auto"
            )
    has_one_gpu = current_turn() is not None and experiment.transport.kind != "memory"
    process = welcome.device // worker_size(experiment) if has_one_gpu else welcome.device
    turn = among.local_rank if among else process
    if nccl and (not candidates or (among and turn >= len(candidates) and welcome.gpu == "seen")):
        raise BadInput(
            f"transport.kind = nccl: each device needs a GPU of its own, and device {welcome.device}, number "
            f"{turn} on its host, sees {len(candidates)}; use zmq or gloo"
        )
    return candidates[turn % len(candidates)] if candidates else None


def _use_fastest_kernels() -> None:
    """Allow TensorFloat-32, and let cuDNN time its kernels. Fused attention is torch's default."""
    torch.backends.cudnn.allow_tf32 = True
    torch.backends.cuda.matmul.allow_tf32 = True
    torch.backends.cudnn.benchmark = True


def _compute_as_on_a_cpu() -> None:
    """Make GPUs compute in full float32, and deterministically where torch can.

    Sums in convolutions and products are taken in a fixed order if torch has such an algorithm; if not, a
    warning in the device's log names the operation. Attention is deterministic only without its fused
    kernels.
    """
    torch.backends.cudnn.allow_tf32 = False
    torch.backends.cuda.matmul.allow_tf32 = False
    torch.backends.cudnn.benchmark = False
    torch.backends.cuda.enable_flash_sdp(False)
    torch.backends.cuda.enable_mem_efficient_sdp(False)
    torch.backends.cuda.enable_cudnn_sdp(False)
    torch.use_deterministic_algorithms(True, warn_only=True)
    # Filling new memory only helps to find reads of uninitialised memory, and costs a pass each time.
    torch.utils.deterministic.fill_uninitialized_memory = False  # type: ignore[attr-defined]
