"""What the tests with the marker `gpu` need from their host, whose GPUs are real or those of host CUDA."""

import os

import pytest
import torch
import torch.distributed as dist

BACKEND = "nccl" if dist.is_nccl_available() else "gloo"
"""The backend for the process group of a job on GPUs."""


def needs_gpus(number):
    """Return a mark that skips a test on a host with fewer GPUs, unless HEARSAY_TEST_GPUS requires them."""
    is_required = os.environ.get("HEARSAY_TEST_GPUS") == "required"
    return pytest.mark.skipif(
        torch.cuda.device_count() < number and not is_required,
        reason=f"torch can use fewer than {number} GPUs here",
    )
